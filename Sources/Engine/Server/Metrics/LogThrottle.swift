import RoostBase

/// The severity of a log message.
package enum LogSeverity: Sendable { case info, warning, error }

/// A message for the server log.
package struct LogLine: Equatable, Sendable {
  package let severity: LogSeverity
  package let text: String
}

/// Suppresses duplicate log messages.
///
/// The first occurrence is logged immediately. Repeats within ``interval`` are summarized in one
/// line with a count.
struct LogThrottle: Sendable {
  static let interval = Duration.seconds(30)
  /// The maximum number of distinct messages to track.
  ///
  /// Additional messages are logged without throttling.
  static let maxTrackedLines = 256

  private struct SuppressedLine: Sendable {
    let text: String
    let severity: LogSeverity
    let expiresAt: Instant
    var count = 0
  }

  private var recentLines: [SuppressedLine] = []

  /// Returns the line to log, or `nil` if the same text was logged recently.
  mutating func line(_ severity: LogSeverity, _ text: String, now: Instant) -> LogLine? {
    if let index = recentLines.firstIndex(where: { $0.text == text }) {
      recentLines[index].count += 1
      return nil
    }
    if recentLines.count < Self.maxTrackedLines {
      let expiresAt = now.advanced(by: Self.interval)
      recentLines.append(SuppressedLine(text: text, severity: severity, expiresAt: expiresAt))
    }
    return LogLine(severity: severity, text: text)
  }

  /// Removes expired entries and returns a summary for each one that was repeated.
  mutating func takeSummaries(now: Instant) -> [LogLine] {
    guard recentLines.contains(where: { now >= $0.expiresAt }) else { return [] }
    let expiredLines = recentLines.filter { now >= $0.expiresAt }
    recentLines.removeAll { now >= $0.expiresAt }
    return expiredLines.filter { $0.count > 0 }.map { event in
      LogLine(
        severity: event.severity,
        text: "\(event.text) (\(event.count) more times in \(Self.interval.components.seconds) s)"
      )
    }
  }
}

extension Server {
  mutating func log(_ severity: LogSeverity, _ text: String) {
    steps.append(.log(LogLine(severity: severity, text: text)))
  }

  /// Logs a message with duplicate suppression, for events that remote peers can trigger at will.
  mutating func logThrottled(_ severity: LogSeverity, _ text: String) {
    steps.logThrottled(severity, text, now: now)
  }
}

import RoostBase

/// The severity of a log message.
package enum LogSeverity: Sendable { case info, warning, error }

/// A message for the server log.
package struct LogLine: Equatable, Sendable {
  package let severity: LogSeverity
  /// The message, which may quote a peer, so the driver must escape it.
  package let text: String
}

/// Suppresses duplicate log messages.
///
/// The first occurrence is logged immediately. Repeats within ``interval`` are summarized in one
/// line with a count. Peers can vary a message at will, so each source of messages has a limit,
/// beyond which its messages all count as repeats. One source can't crowd out another.
struct LogThrottle: Sendable {
  static let interval = Duration.seconds(30)
  /// The maximum number of distinct messages that one source logs per interval.
  static let maxLinesPerSource = 16
  /// The number of bytes at which a message is truncated.
  static let maxLineLength = 1024

  private struct SuppressedLine: Sendable {
    let source: String
    let text: String
    let severity: LogSeverity
    let expiresAt: Instant
    var count = 0
    /// Whether the count includes other messages from the same source.
    var includesOthers = false
  }

  private var recentLines: [SuppressedLine] = []

  /// Returns the line to log, or `nil` if it counts as a repeat.
  mutating func line(
    _ severity: LogSeverity,
    _ fullText: String,
    from source: String,
    now: Instant
  ) -> LogLine? {
    let text = String(decoding: fullText.utf8.prefix(Self.maxLineLength), as: UTF8.self)
    let related = recentLines.indices.filter { recentLines[$0].source == source }
    let overflow = related.count < Self.maxLinesPerSource ? nil : related.last
    if let index = related.first(where: { recentLines[$0].text == text }) ?? overflow {
      recentLines[index].count += 1
      if recentLines[index].text != text { recentLines[index].includesOthers = true }
      return nil
    }
    let end = now.advanced(by: Self.interval)
    recentLines.append(
      SuppressedLine(source: source, text: text, severity: severity, expiresAt: end)
    )
    return LogLine(severity: severity, text: text)
  }

  /// Removes expired entries and returns a summary for each one that was repeated.
  mutating func takeSummaries(now: Instant) -> [LogLine] {
    guard recentLines.contains(where: { now >= $0.expiresAt }) else { return [] }
    let expiredLines = recentLines.filter { now >= $0.expiresAt }
    recentLines.removeAll { now >= $0.expiresAt }
    return expiredLines.filter { $0.count > 0 }.map { event in
      let repeats = "\(event.count) \(event.includesOthers ? "similar messages" : "more times")"
      return LogLine(
        severity: event.severity,
        text: "\(event.text) (\(repeats) in \(Self.interval.components.seconds) s)"
      )
    }
  }
}

extension Server {
  mutating func log(_ severity: LogSeverity, _ text: String) {
    steps.append(.log(LogLine(severity: severity, text: text)))
  }

  /// Logs a message with duplicate suppression, for events that remote peers can trigger at will.
  mutating func logThrottled(
    _ severity: LogSeverity,
    _ text: String,
    about id: ConnectionID? = nil,
    from source: String = #function
  ) {
    steps.logThrottled(severity, text, about: id.flatMap(address), from: source, now: now)
  }
}

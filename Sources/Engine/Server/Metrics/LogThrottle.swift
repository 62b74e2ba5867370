import RoostBase

/// How much an operator should care.
package enum LogSeverity: Sendable { case info, warning, error }

/// A line for the operator.
package struct LogLine: Equatable, Sendable {
  package let severity: LogSeverity
  package let text: String
}

/// Lets an event be logged once and counts its repetitions.
///
/// What happens again within half a minute becomes one line with a number, so a flood of events is no flood of lines.
struct LogThrottle: Sendable {
  static let interval = Duration.seconds(30)
  /// How many kinds of events are remembered; further ones are logged each time.
  static let limit = 256

  private struct SuppressedLine: Sendable {
    let text: String
    let severity: LogSeverity
    let until: Instant
    var count = 0
  }

  private var known: [SuppressedLine] = []

  /// The line for an event; nil if one like it was logged shortly before.
  mutating func line(_ severity: LogSeverity, _ text: String, now: Instant) -> LogLine? {
    if let place = known.firstIndex(where: { $0.text == text }) {
      known[place].count += 1
      return nil
    }
    if known.count < Self.limit {
      let until = now.advanced(by: Self.interval)
      known.append(SuppressedLine(text: text, severity: severity, until: until))
    }
    return LogLine(severity: severity, text: text)
  }

  /// Lines for what was repeated, once its half minute is over.
  mutating func takeSummaries(now: Instant) -> [LogLine] {
    guard known.contains(where: { now >= $0.until }) else { return [] }
    let over = known.filter { now >= $0.until }
    known.removeAll { now >= $0.until }
    return over.filter { $0.count > 0 }.map { event in
      LogLine(
        severity: event.severity,
        text: "\(event.text) (\(event.count) more times in \(Self.interval.components.seconds) s)"
      )
    }
  }
}

extension Server {
  /// Logs something that happened.
  mutating func log(_ severity: LogSeverity, _ text: String) {
    steps.append(.log(LogLine(severity: severity, text: text)))
  }

  /// Logs something that others can make happen as often as they like.
  mutating func logThrottled(_ severity: LogSeverity, _ text: String) {
    steps.logThrottled(severity, text, now: now)
  }
}

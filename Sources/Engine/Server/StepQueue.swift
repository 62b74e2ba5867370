import RoostBase
import RoostReplica
import RoostStorage

/// The steps waiting for the driver.
///
/// Suppresses repeated log lines and log retention updates.
struct StepQueue: Sendable {
  private var steps = FIFOQueue<Step>()
  private var throttle = LogThrottle()
  /// The retention index that was last sent to storage.
  private var lastRetentionIndex: LogIndex?

  mutating func append(_ step: consuming Step) { steps.append(step) }

  mutating func popFirst() -> Step? { steps.popFirst() }

  /// Logs a line unless ``LogThrottle`` counts it as a repeat.
  mutating func logThrottled(
    _ severity: LogSeverity,
    _ text: String,
    about address: String? = nil,
    from source: String = #function,
    now: Instant
  ) {
    guard let line = throttle.line(severity, text, from: source, now: now) else { return }
    let origin = address.map { " (from \($0))" } ?? ""
    append(.log(LogLine(severity: severity, text: line.text + origin)))
  }

  /// Logs a repeat count for each throttled line whose interval has ended.
  mutating func logSuppressedCounts(now: Instant) {
    for line in throttle.takeSummaries(now: now) { append(.log(line)) }
  }

  /// Asks storage to keep the Raft log from `index`, if that differs from the last request.
  mutating func retainLog(from index: LogIndex?) {
    guard index != lastRetentionIndex else { return }
    lastRetentionIndex = index
    append(.store(.retainLog(from: index)))
  }
}

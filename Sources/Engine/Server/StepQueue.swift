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

  /// Logs a line unless the same text was logged within ``LogThrottle/interval``.
  mutating func logThrottled(_ severity: LogSeverity, _ text: String, now: Instant) {
    if let line = throttle.line(severity, text, now: now) { append(.log(line)) }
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

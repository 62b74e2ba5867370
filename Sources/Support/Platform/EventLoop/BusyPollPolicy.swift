/// Decides whether an idle thread should busy-poll briefly before blocking.
///
/// Waking a blocked thread takes tens of microseconds, especially on a virtual machine with an idle
/// CPU. Busy polling avoids that latency at the cost of CPU time, so it's used only when recent
/// waits have been short.
///
/// The thread yields between polls. If the CPU is contended, a yield can cost an entire time slice,
/// so the policy backs off after a slow yield.
package struct BusyPollPolicy: Sendable {
  /// The yield duration, in nanoseconds, above which the CPU is considered contended.
  private static let slowYieldThreshold: UInt64 = 1_000_000
  private static let initialBackoff: UInt64 = 10_000_000
  private static let maxBackoff: UInt64 = 1_000_000_000

  /// The maximum time to busy-poll per wait, in nanoseconds, or 0 to disable busy polling.
  package let limit: UInt64
  /// An exponentially weighted moving average of recent wait times, in nanoseconds.
  private var averageWait: UInt64
  private var resumesAt: UInt64 = 0
  private var backoff = BusyPollPolicy.initialBackoff

  package init(limit: Duration) {
    let (seconds, attoseconds) = limit.components
    self.limit = UInt64(clamping: seconds * 1_000_000_000 + attoseconds / 1_000_000_000)
    // Start with a high average so that busy polling stays off until there is traffic.
    averageWait = self.limit * 16
  }

  /// Returns whether recent waits have been short and no backoff is in effect.
  package func shouldPoll(at now: UInt64) -> Bool {
    averageWait < limit * 2 && now >= resumesAt
  }

  /// Records the duration of a wait, including any time spent busy polling.
  package mutating func didWait(_ nanoseconds: UInt64) {
    averageWait = (averageWait * 3 + min(nanoseconds, limit * 16)) / 4
  }

  /// Records a yield that ended at `now` and returns whether to keep polling.
  package mutating func didYield(_ nanoseconds: UInt64, at now: UInt64) -> Bool {
    guard nanoseconds > Self.slowYieldThreshold else { return true }
    // Back off exponentially, resetting after a long period without contention.
    backoff =
      now > resumesAt + Self.maxBackoff ? Self.initialBackoff : min(backoff * 2, Self.maxBackoff)
    resumesAt = now + backoff
    return false
  }
}

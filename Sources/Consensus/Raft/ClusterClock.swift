import RoostBase

/// The leader's source of cluster time, which resumes from the previous leader's time and advances
/// with the local monotonic clock.
///
/// Each reading advances the time by at most a given limit, so that a leader resuming from a pause
/// doesn't expire every lease at once.
struct ClusterClock: Hashable, Sendable {
  private(set) var time: ClusterTime
  private var lastReadAt: Instant

  init(time: ClusterTime, now: Instant) {
    self.time = time
    lastReadAt = now
  }

  mutating func read(at now: Instant, limit: Duration) -> ClusterTime {
    let elapsed = min(now.nanoseconds(since: lastReadAt), limit.wholeNanoseconds)
    let (sum, overflow) = time.rawValue.addingReportingOverflow(elapsed)
    time = overflow ? time : ClusterTime(sum)
    lastReadAt = max(now, lastReadAt)
    return time
  }
}

/// The evenly spaced arrival times of an open-loop workload.
///
/// A request that must wait for a free slot keeps its scheduled start time, so the wait counts
/// toward its latency. This avoids coordinated omission.
struct Schedule: Equatable, Sendable {
  private let start: UInt64
  private let perSecond: Double
  private(set) var issuedCount: UInt64 = 0

  /// Creates a schedule whose first arrival is at `start`, in nanoseconds.
  init(perSecond: Double, start: UInt64) {
    precondition(perSecond > 0, "rate must be positive")
    self.perSecond = perSecond
    self.start = start
  }

  /// The time of the next arrival.
  var next: UInt64 { arrivalTime(of: issuedCount) }

  /// Consumes the next arrival and returns its scheduled time, or `nil` if it isn't due by `now`.
  mutating func take(by now: UInt64) -> UInt64? {
    let scheduledTime = next
    guard scheduledTime <= now else { return nil }
    issuedCount += 1
    return scheduledTime
  }

  /// Returns the number of arrivals that are due by `now` but haven't been consumed.
  func backlog(at now: UInt64) -> UInt64 {
    guard now >= start else { return 0 }
    var due = UInt64(Double(now - start) * perSecond / 1e9)
    // Correct for floating-point rounding near an arrival time.
    while arrivalTime(of: due) <= now { due += 1 }
    return due > issuedCount ? due - issuedCount : 0
  }

  /// Returns an arrival's time, computed from `start` so that rounding errors don't accumulate.
  private func arrivalTime(of arrival: UInt64) -> UInt64 {
    start + UInt64(Double(arrival) * 1e9 / perSecond)
  }
}

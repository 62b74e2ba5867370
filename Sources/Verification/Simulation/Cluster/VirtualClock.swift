import RoostBase

/// A host's monotonic clock.
///
/// Each clock has its own origin and rate relative to the simulation's global time. A fault can
/// make the clock jump forward.
struct VirtualClock: Equatable {
  private var globalAnchor: UInt64
  private var localAnchor: UInt64
  /// The drift from global time in parts per million, which is negative if the clock runs slow.
  private(set) var drift: Int64

  init(start: UInt64, drift: Int64, globalTime: UInt64) {
    localAnchor = start
    self.drift = drift
    globalAnchor = globalTime
  }

  func localTime(at globalTime: UInt64) -> Instant {
    let elapsed = Int64(globalTime - globalAnchor)
    let million: Int64 = 1_000_000
    let skew = elapsed / million * drift + elapsed % million * drift / million
    return Instant(nanoseconds: localAnchor + UInt64(elapsed + skew))
  }

  /// Returns the earliest global time at which this clock reads at least `localTime`.
  func globalTime(at localTime: Instant) -> UInt64 {
    guard localTime.nanoseconds > localAnchor else { return globalAnchor }
    let rate = UInt64(1_000_000 + drift)
    let elapsed = localTime.nanoseconds - localAnchor
    guard elapsed < 1 << 60 else { return .max }
    var globalTime = globalAnchor + elapsed / rate * 1_000_000 + elapsed % rate * 1_000_000 / rate
    while self.localTime(at: globalTime) < localTime { globalTime += 1 }
    return globalTime
  }

  mutating func setDrift(_ drift: Int64, at globalTime: UInt64) {
    localAnchor = localTime(at: globalTime).nanoseconds
    globalAnchor = globalTime
    self.drift = drift
  }

  mutating func jump(by nanoseconds: UInt64, at globalTime: UInt64) {
    localAnchor = localTime(at: globalTime).nanoseconds + nanoseconds
    globalAnchor = globalTime
  }
}

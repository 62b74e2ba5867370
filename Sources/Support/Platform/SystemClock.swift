import RoostCSystem
import RoostLibc

/// The operating system's monotonic and wall clocks.
package enum SystemClock {
  #if canImport(Darwin)
  private static var steadyClock: clockid_t { CLOCK_MONOTONIC_RAW }
  #else
  private static var steadyClock: clockid_t { CLOCK_BOOTTIME }
  #endif

  /// Nanoseconds on a clock that never goes back and goes on while the machine is suspended.
  ///
  /// A clock that stood still in a suspend would let a node or a lock holder believe that its time has
  /// not run out.
  package static func monotonicNanoseconds() -> UInt64 {
    var time = timespec()
    // SAFETY: the call fills the struct that it is given.
    let result = unsafe clock_gettime(steadyClock, &time)
    precondition(result == 0, "the system has a clock that goes on in a suspend")
    return UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec)
  }

  /// Seconds and milliseconds of the wall clock: for logs, and for clients that name a time of day.
  package static func wallClock() -> (seconds: Int, milliseconds: Int) {
    var time = timespec()
    // SAFETY: the call fills the struct that it is given.
    let result = unsafe clock_gettime(CLOCK_REALTIME, &time)
    precondition(result == 0, "the system has CLOCK_REALTIME")
    return (time.tv_sec, time.tv_nsec / 1_000_000)
  }
}

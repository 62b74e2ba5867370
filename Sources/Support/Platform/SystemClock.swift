import RoostCSystem
import RoostLibc

/// The operating system's monotonic and wall clocks.
package enum SystemClock {
  #if canImport(Darwin)
  private static var steadyClock: clockid_t { CLOCK_MONOTONIC_RAW }
  #else
  private static var steadyClock: clockid_t { CLOCK_BOOTTIME }
  #endif

  /// Returns the monotonic time in nanoseconds, including time that the system spent suspended.
  ///
  /// If the clock paused during a suspend, a node or lock holder could treat an expired lease as
  /// valid.
  package static func monotonicNanoseconds() -> UInt64 {
    let time = read(steadyClock)
    return UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec)
  }

  /// Returns the current Unix time, for logging and for requests that specify an absolute time.
  package static func wallClock() -> (seconds: Int, milliseconds: Int) {
    let time = read(CLOCK_REALTIME)
    return (time.tv_sec, time.tv_nsec / 1_000_000)
  }

  /// Returns the microseconds since 1970, or 0 if the clock shows an earlier time.
  package static func wallClockMicroseconds() -> UInt64 {
    let time = read(CLOCK_REALTIME)
    return UInt64(clamping: time.tv_sec * 1_000_000 + time.tv_nsec / 1000)
  }

  private static func read(_ clock: clockid_t) -> timespec {
    var time = timespec()
    // SAFETY: `clock_gettime` writes only to `time`.
    let result = unsafe clock_gettime(clock, &time)
    precondition(result == 0, "failed to read a system clock")
    return time
  }
}

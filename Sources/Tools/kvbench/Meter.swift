import Glibc

/// Measures elapsed wall-clock time and process CPU time.
struct Meter {
  private let wallStart: Double
  private let cpuStart: Double

  init() {
    wallStart = Self.seconds(CLOCK_MONOTONIC)
    cpuStart = Self.seconds(CLOCK_PROCESS_CPUTIME_ID)
  }

  var wallSeconds: Double { Self.seconds(CLOCK_MONOTONIC) - wallStart }
  var cpuSeconds: Double { Self.seconds(CLOCK_PROCESS_CPUTIME_ID) - cpuStart }

  private static func seconds(_ clock: clockid_t) -> Double {
    var time = timespec()
    // SAFETY: `clock_gettime` writes only to the local struct.
    guard unsafe clock_gettime(clock, &time) == 0 else { return 0 }
    return Double(time.tv_sec) + Double(time.tv_nsec) / 1e9
  }
}

extension Double {
  /// Formats the number with `count` decimal places.
  func digits(_ count: Int) -> String {
    var scale = 1.0
    for _ in 0..<count { scale *= 10 }
    let scaled = Int((self * scale).rounded())
    guard count > 0 else { return String(scaled) }
    let fraction = String(abs(scaled) % Int(scale))
    let zeros = String(repeating: "0", count: count - fraction.count)
    return (scaled < 0 ? "-" : "") + "\(abs(scaled) / Int(scale)).\(zeros)\(fraction)"
  }
}

import RoostPlatform

/// Measures elapsed wall-clock time and process CPU time.
struct Meter {
  private let wallStart = SystemClock.monotonicNanoseconds()
  private let cpuStart = ResourceUsage.cpuNanoseconds

  var wallSeconds: Double { Double(SystemClock.monotonicNanoseconds() - wallStart) / 1e9 }
  var cpuSeconds: Double { Double(ResourceUsage.cpuNanoseconds - cpuStart) / 1e9 }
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

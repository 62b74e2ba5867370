/// The counters and latency histograms of a run.
struct LoadStatistics: Sendable {
  /// The number of successful requests, including the warm-up.
  var successCount: UInt64 = 0
  var errors: UInt64 = 0
  var lastError = ""
  /// Whether latencies are being recorded, which starts after the warm-up.
  var isMeasuring = false

  private(set) var latencies = Histogram()
  /// The latencies from releasing a lock to the next grant.
  var handovers = Histogram()
  /// The latencies from starting a write to its delivery to a watcher.
  var events = Histogram()

  @inline(__always)
  mutating func record(_ latency: UInt64) {
    successCount += 1
    guard isMeasuring else { return }
    latencies.add(latency)
  }

  /// Resets the histograms and starts recording latencies.
  mutating func beginMeasuring() {
    latencies = Histogram()
    handovers = Histogram()
    events = Histogram()
    isMeasuring = true
  }

  /// Stops recording latencies.
  ///
  /// Requests that are still in flight are left out of the results.
  mutating func endMeasuring() { isMeasuring = false }
}

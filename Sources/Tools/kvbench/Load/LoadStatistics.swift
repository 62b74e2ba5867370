/// What a run has counted.
struct LoadStatistics: Sendable {
  /// Requests that were done since the load began.
  var done: UInt64 = 0
  var errors: UInt64 = 0
  var lastError = ""
  /// Whether latencies are kept: after the warm-up.
  var isMeasuring = false

  private(set) var latencies = Histogram()
  /// Of the reads of a mixed load alone.
  private(set) var reads = Histogram()
  /// From asking for a lock to holding it.
  var acquisitions = Histogram()
  /// From one holder's release to the next one's grant.
  var handovers = Histogram()
  /// From a write to a watcher's knowing it.
  var events = Histogram()
  /// How the worst of the measured seconds was.
  private(set) var worstSecond = WorstSecond()

  @inline(__always)
  mutating func count(_ latency: UInt64, isRead: Bool, now: UInt64) {
    done += 1
    guard isMeasuring else { return }
    latencies.add(latency)
    worstSecond.add(latency, now: now)
    if isRead { reads.add(latency) }
  }

  /// Forgets the warm-up.
  mutating func beginMeasuring(now: UInt64) {
    worstSecond = WorstSecond(start: now)
    latencies.removeAll()
    reads.removeAll()
    acquisitions.removeAll()
    handovers.removeAll()
    events.removeAll()
    isMeasuring = true
  }

  /// Ends the counting: what is answered later was asked too late to count.
  mutating func endMeasuring(now: UInt64) {
    isMeasuring = false
    worstSecond.advance(to: now)
  }
}

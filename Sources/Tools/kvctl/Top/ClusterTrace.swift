import RoostBase
import RoostReports
import RoostWire

/// The latest diagnosis and the last minute of activity of a cluster.
struct ClusterTrace {
  /// A 250 ms interval, with a sample for each node that was running.
  struct Tick {
    let timestamp: UInt64
    /// Each node's sample, and the number of entries that it appended since the previous one.
    var nodes: [NodeID: (sample: NodeSample, entryCount: UInt64)] = [:]

    /// Returns the cluster-wide rate of a count, per second.
    func rate(of count: (NodeSample) -> UInt32) -> Double {
      nodes.values.map { Double(count($0.sample)) }.reduce(0, +) * 1e9 / Double(tickInterval)
    }

    /// The p99 write latency in nanoseconds, or `nil` if there were no writes.
    var p99: UInt64? {
      nodes.values.filter { $0.sample.writes > 0 }.map { UInt64($0.sample.p99Microseconds) * 1000 }
        .max()
    }
  }

  /// The length of the displayed history, in nanoseconds.
  static let historyDuration: UInt64 = 60_000_000_000
  static let tickInterval = NodeSample.intervalNanoseconds
  /// The time without updates after which the data is considered stale, in nanoseconds.
  static let staleThreshold: UInt64 = 2_500_000_000

  private(set) var diagnosis: Diagnosis
  private(set) var lastUpdateTime: UInt64 = 0
  /// The ticks by their index on the clock, which outlive the node that reported them.
  private var ticksByIndex: [UInt64: Tick] = [:]

  /// The ticks of the last minute, oldest first.
  private(set) var ticks: [Tick] = []

  init(_ diagnosis: Diagnosis, at now: UInt64) {
    self.diagnosis = diagnosis
    record(diagnosis, at: now)
  }

  /// Records a diagnosis received at `now`, in nanoseconds on any monotonic clock.
  mutating func record(_ diagnosis: Diagnosis, at now: UInt64) {
    self.diagnosis = diagnosis
    lastUpdateTime = now
    for node in diagnosis.cluster.nodes {
      for (previous, sample) in zip(node.samples.prefix(1) + node.samples, node.samples) {
        let time = now - min(now, UInt64(sample.ageMilliseconds) * 1_000_000)
        let entryCount =
          sample.lastIndex.rawValue - min(previous.lastIndex, sample.lastIndex).rawValue
        // A sample stands until the next one replaces it, so that jitter leaves no gaps.
        let first = time / Self.tickInterval
        for index in first...min(first + 2, now / Self.tickInterval) {
          let empty = Tick(timestamp: index * Self.tickInterval)
          ticksByIndex[index, default: empty].nodes[node.node] = (sample, entryCount)
        }
      }
    }
    ticksByIndex = ticksByIndex.filter { $0.value.timestamp + Self.historyDuration >= now }
    ticks = ticksByIndex.values.sorted { $0.timestamp < $1.timestamp }
  }
}

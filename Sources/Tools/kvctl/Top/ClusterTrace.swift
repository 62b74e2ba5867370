import RoostBase

/// The current status and last minute of activity of a cluster, as reported by `/v1/live`.
struct ClusterTrace {
  /// A node's state at the end of a tick.
  struct NodeSample: Equatable {
    /// The index of the node's last log entry.
    var lastIndex: UInt64
    /// The number of entries appended since the node's previous sample.
    var entriesWritten: UInt64 = 0
    var isLeader = false
  }

  /// A 250 ms interval, with a sample for each node that responded.
  struct Tick {
    let timestamp: UInt64
    var term: UInt64 = 0
    var nodeSamples: [UInt64: NodeSample] = [:]
    var writes = 0.0
    var reads = 0.0
    /// The p99 write latency in nanoseconds, or `nil` if there were no writes.
    var p99: UInt64?
  }

  /// The length of the displayed history, in nanoseconds.
  static let historyDuration: UInt64 = 60_000_000_000
  static let tickInterval: UInt64 = 250_000_000
  /// The time without updates after which the data is considered stale, in nanoseconds.
  static let staleThreshold: UInt64 = 1_200_000_000

  /// The latest status report, or `null` if none has arrived.
  private(set) var status = JSON.null
  private(set) var lastUpdateTime: UInt64 = 0
  private(set) var ticks: [Tick] = []

  /// Records a status report received at `now`, in nanoseconds on any monotonic clock.
  mutating func record(_ report: JSON, at now: UInt64) {
    status = report
    lastUpdateTime = now
    var tick = Tick(timestamp: now, term: report["term"]?.unsigned ?? 0)
    for node in report["nodes"]?.elements ?? [] {
      guard let id = node["id"]?.unsigned, let lastIndex = node["last"]?.unsigned else { continue }
      tick.nodeSamples[id] = NodeSample(
        lastIndex: lastIndex,
        isLeader: report["leader"]?.unsigned == id
      )
    }
    if let rates = report["pace"] {
      tick.writes = Double(rates["writes"]?.unsigned ?? 0)
      tick.reads = Double(rates["reads"]?.unsigned ?? 0)
      tick.p99 = rates["write99"]?.nanoseconds
    }
    appendTick(tick)
  }

  /// Replaces the recorded ticks with each node's samples from the last minute.
  mutating func record(past nodes: JSON, at now: UInt64) {
    let histories = nodes.elements.compactMap { node -> (UInt64, [[UInt64]])? in
      guard let id = node["id"]?.unsigned else { return nil }
      let samples = node["samples"]?.elements.map { $0.elements.map { $0.unsigned ?? 0 } } ?? []
      return (id, samples.filter { $0.count >= 8 })
    }
    ticks = []
    for age in stride(
      from: Self.historyDuration / 1_000_000,
      to: 0,
      by: -Int(Self.tickInterval / 1_000_000)
    ) {
      var tick = Tick(timestamp: now - min(now, age * 1_000_000))
      for (id, samples) in histories { Self.add(samples, of: id, age: age, to: &tick) }
      if !tick.nodeSamples.isEmpty { appendTick(tick) }
    }
  }

  private static func add(_ samples: [[UInt64]], of id: UInt64, age: UInt64, to tick: inout Tick) {
    let length = tickInterval / 1_000_000
    let exactSample = samples.first { $0[0] <= age && $0[0] + length > age }
    // Sample times jitter, so a sample in an adjacent interval also shows that the node was up.
    let adjacentSample = samples.first { $0[0] <= age + length && $0[0] + 2 * length > age }
    guard let sample = exactSample ?? adjacentSample else { return }
    tick.nodeSamples[id] = NodeSample(lastIndex: sample[3], isLeader: sample[1] == 1)
    tick.term = max(tick.term, sample[2])
    guard exactSample != nil else { return }
    tick.writes += Double(sample[4]) * 1000 / Double(length)
    tick.reads += Double(sample[5]) * 1000 / Double(length)
    if sample[4] > 0 { tick.p99 = max(tick.p99 ?? 0, sample[7] * 1000) }
  }

  private mutating func appendTick(_ tick: Tick) {
    var tick = tick
    for (id, sample) in tick.nodeSamples {
      guard let previous = ticks.last(where: { $0.nodeSamples[id] != nil })?.nodeSamples[id] else {
        continue
      }
      tick.nodeSamples[id]?.entriesWritten =
        sample.lastIndex - min(sample.lastIndex, previous.lastIndex)
    }
    ticks.append(tick)
    let cutoff = tick.timestamp - min(tick.timestamp, Self.historyDuration + 2 * Self.tickInterval)
    ticks.removeAll { $0.timestamp < cutoff }
  }
}

extension JSON {
  /// The array's elements, or an empty array if this value isn't an array.
  var elements: [JSON] { if case .array(let elements) = self { elements } else { [] } }

  var string: String? { if case .string(let text) = self { text } else { nil } }

  /// The value converted from seconds to nanoseconds, or `nil` if it isn't a nonnegative number.
  var nanoseconds: UInt64? {
    guard case .number(let text) = self, let seconds = Double(text), seconds >= 0 else {
      return nil
    }
    return UInt64(min(seconds * 1e9, 9e18))
  }
}

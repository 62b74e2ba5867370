import RoostBase

/// A cluster as `/v1/live` tells of it: how it is, and what it did in the last minute.
struct ClusterTrace {
  /// What a node had done by the end of a quarter of a second.
  struct Mark: Equatable {
    /// The last entry of its log.
    var last: UInt64
    /// Entries that it wrote since the tick before.
    var wrote: UInt64 = 0
    var isLeader = false
  }

  /// A quarter of a second; a node that said nothing has no mark.
  struct Tick {
    let at: UInt64
    var term: UInt64 = 0
    var marks: [UInt64: Mark] = [:]
    var writes = 0.0
    var reads = 0.0
    /// Within what time 99 of 100 writes were done, nanoseconds; nil if there was none.
    var p99: UInt64?
  }

  /// How much of the past is shown, and how long a tick lasts, nanoseconds.
  static let span: UInt64 = 60_000_000_000
  static let step: UInt64 = 250_000_000
  /// After which silence what is shown is old, nanoseconds.
  static let staleThreshold: UInt64 = 1_200_000_000

  /// The newest line; `null` before the first.
  private(set) var status = JSON.null
  private(set) var lastUpdateTime: UInt64 = 0
  private(set) var ticks: [Tick] = []

  /// Takes a line of the stream that came at `now`, nanoseconds on any clock that never goes back.
  mutating func record(_ line: JSON, at now: UInt64) {
    status = line
    lastUpdateTime = now
    var tick = Tick(at: now, term: line["term"]?.unsigned ?? 0)
    for node in line["nodes"]?.elements ?? [] {
      guard let id = node["id"]?.unsigned, let last = node["last"]?.unsigned else { continue }
      tick.marks[id] = Mark(last: last, isLeader: line["leader"]?.unsigned == id)
    }
    if let pace = line["pace"] {
      tick.writes = Double(pace["writes"]?.unsigned ?? 0)
      tick.reads = Double(pace["reads"]?.unsigned ?? 0)
      tick.p99 = pace["write99"]?.nanoseconds
    }
    appendTick(tick)
  }

  /// Takes what each node remembers of the last minute, and forgets what was known before.
  mutating func record(past nodes: JSON, at now: UInt64) {
    let histories = nodes.elements.compactMap { node -> (UInt64, [[UInt64]])? in
      guard let id = node["id"]?.unsigned else { return nil }
      let samples = node["samples"]?.elements.map { $0.elements.map { $0.unsigned ?? 0 } } ?? []
      return (id, samples.filter { $0.count >= 8 })
    }
    ticks = []
    for ago in stride(from: Self.span / 1_000_000, to: 0, by: -Int(Self.step / 1_000_000)) {
      var tick = Tick(at: now - min(now, ago * 1_000_000))
      for (id, samples) in histories { Self.add(samples, of: id, ago: ago, to: &tick) }
      if !tick.marks.isEmpty { appendTick(tick) }
    }
  }

  private static func add(_ samples: [[UInt64]], of id: UInt64, ago: UInt64, to tick: inout Tick) {
    let length = step / 1_000_000
    let own = samples.first { $0[0] <= ago && $0[0] + length > ago }
    // Samples come a little early or late: with a neighbour there was no silence.
    let near = samples.first { $0[0] <= ago + length && $0[0] + 2 * length > ago }
    guard let sample = own ?? near else { return }
    tick.marks[id] = Mark(last: sample[3], isLeader: sample[1] == 1)
    tick.term = max(tick.term, sample[2])
    guard own != nil else { return }
    tick.writes += Double(sample[4]) * 1000 / Double(length)
    tick.reads += Double(sample[5]) * 1000 / Double(length)
    if sample[4] > 0 { tick.p99 = max(tick.p99 ?? 0, sample[7] * 1000) }
  }

  private mutating func appendTick(_ tick: Tick) {
    var tick = tick
    for (id, mark) in tick.marks {
      guard let then = ticks.last(where: { $0.marks[id] != nil })?.marks[id] else { continue }
      tick.marks[id]?.wrote = mark.last - min(mark.last, then.last)
    }
    ticks.append(tick)
    let oldest = tick.at - min(tick.at, Self.span + 2 * Self.step)
    ticks.removeAll { $0.at < oldest }
  }
}

extension JSON {
  /// What a list holds; nothing if this is something else.
  var elements: [JSON] { if case .list(let elements) = self { elements } else { [] } }

  var string: String? { if case .text(let text) = self { text } else { nil } }

  /// A time, which JSON has in seconds.
  var nanoseconds: UInt64? {
    guard case .number(let text) = self, let seconds = Double(text), seconds >= 0 else {
      return nil
    }
    return UInt64(min(seconds * 1e9, 9e18))
  }
}

import RoostBase

/// Who can reach whom, and how long it takes: the virtual cables between nodes and clients.
///
/// Places are counted through: first the nodes, then the clients.
struct SimulatedNetwork {
  /// What becomes of one packet.
  struct Delivery {
    /// When copies of it arrive; none: it is lost.
    var arrivals: [UInt64]
    var isCorrupted: Bool
  }

  let hostCount: Int
  var conditions: NetworkConditions
  /// What is in force over the usual conditions, newest last.
  var disturbances: [NetworkConditions] = []
  private var random: SplitMix64
  /// By how many faults the way from one place to another is shut.
  private var blockCounts: [Int]
  /// How much longer each way takes.
  private var extraDelays: [UInt64]
  /// When the last packet on each way arrives.
  private var lastArrival: [UInt64]

  init(hostCount: Int, conditions: NetworkConditions, random: SplitMix64) {
    self.hostCount = hostCount
    self.conditions = conditions
    self.random = random
    blockCounts = [Int](repeating: 0, count: hostCount * hostCount)
    extraDelays = [UInt64](repeating: 0, count: hostCount * hostCount)
    lastArrival = [UInt64](repeating: 0, count: hostCount * hostCount)
  }

  func isBlocked(from: Int, to: Int) -> Bool { blockCounts[from * hostCount + to] > 0 }

  mutating func block(from: Int, to: Int, by change: Int) {
    blockCounts[from * hostCount + to] += change
    precondition(blockCounts[from * hostCount + to] >= 0, "a way is opened as often as it was shut")
  }

  /// Makes a way slower by so many nanoseconds, or, if they are less than 0, faster again.
  mutating func slowDown(from: Int, to: Int, by change: Int64) {
    let place = from * hostCount + to
    extraDelays[place] = UInt64(Int64(extraDelays[place]) + change)
  }

  /// Shuts (or, by -1, opens) every way between two groups of places.
  mutating func partition(_ side: [Int], from others: [Int], by change: Int) {
    for one in side {
      for other in others where one != other {
        block(from: one, to: other, by: change)
        block(from: other, to: one, by: change)
      }
    }
  }

  mutating func heal() {
    disturbances = []
    conditions = NetworkConditions()
    blockCounts = [Int](repeating: 0, count: hostCount * hostCount)
    extraDelays = [UInt64](repeating: 0, count: hostCount * hostCount)
  }

  /// Whether two places reach each other both ways as quickly as they usually do.
  func isLinkHealthy(_ one: Int, _ other: Int) -> Bool {
    disturbances.isEmpty && !isBlocked(from: one, to: other) && !isBlocked(from: other, to: one)
      && extraDelays[one * hostCount + other] == 0 && extraDelays[other * hostCount + one] == 0
  }

  private var current: NetworkConditions { disturbances.last ?? conditions }

  /// Sends a packet that may be lost, repeated, delayed and overtaken.
  mutating func send(from: Int, to: Int, at now: UInt64) -> Delivery {
    let conditions = current
    var fate = Delivery(arrivals: [], isCorrupted: false)
    if conditions.lossPermille > 0, random.chance(conditions.lossPermille, in: 1000) { return fate }
    fate.arrivals.append(arrival(from, to, now, conditions))
    if conditions.duplicationPermille > 0, random.chance(conditions.duplicationPermille, in: 1000) {
      fate.arrivals.append(arrival(from, to, now, conditions))
    }
    if conditions.corruptionPermille > 0 {
      fate.isCorrupted = random.chance(conditions.corruptionPermille, in: 1000)
    }
    return fate
  }

  private mutating func arrival(
    _ from: Int,
    _ to: Int,
    _ now: UInt64,
    _ conditions: NetworkConditions
  ) -> UInt64 {
    if conditions.slowPermille > 0, random.chance(conditions.slowPermille, in: 1000) {
      return now + random.draw(from: conditions.delay.lowerBound...conditions.slowDelay)
    }
    let place = from * hostCount + to
    let time = now + random.draw(from: conditions.delay) + extraDelays[place]
    if conditions.reorders { return time }
    lastArrival[place] = max(time, lastArrival[place] + 1)
    return lastArrival[place]
  }

  /// How long the next bytes of a stream take; what is lost below it is sent again.
  mutating func streamDelay(from: Int, to: Int, byteCount: Int) -> UInt64 {
    let conditions = current
    var delay = random.draw(from: conditions.delay) + extraDelays[from * hostCount + to]
    if let bandwidth = conditions.bandwidth {
      delay += UInt64(byteCount) * 1_000_000_000 / bandwidth
    }
    if conditions.lossPermille > 0, random.chance(conditions.lossPermille, in: 1000) {
      delay += 200_000_000
    }
    if conditions.slowPermille > 0, random.chance(conditions.slowPermille, in: 1000) {
      delay += random.below(conditions.slowDelay)
    }
    return delay
  }

  /// Whether a chunk of a byte stream is spoilt on its way.
  mutating func corruptsChunk() -> Bool {
    let permille = current.corruptionPermille
    return permille > 0 && random.chance(permille, in: 1000)
  }

  /// How much of a chunk arrives in the first piece.
  mutating func firstPiece(of byteCount: Int) -> Int {
    guard byteCount > 1, random.chance(1, in: 8) else { return byteCount }
    return 1 + Int(random.below(UInt64(byteCount - 1)))
  }

  mutating func flipBit(in bytes: inout [UInt8]) {
    guard !bytes.isEmpty else { return }
    let bit = Int(random.below(UInt64(bytes.count) * 8))
    bytes[bit / 8] ^= 1 << UInt8(bit % 8)
  }

  mutating func draw(_ range: ClosedRange<UInt64>) -> UInt64 { random.draw(from: range) }
  mutating func chance(_ numerator: UInt64, in denominator: UInt64) -> Bool {
    random.chance(numerator, in: denominator)
  }
}

import RoostBase

/// A model of reachability and latency between simulated hosts.
///
/// Hosts are indexed consecutively, with nodes first, then clients, and then ``spareHost``.
struct SimulatedNetwork {
  /// The outcome of sending a packet.
  struct Delivery {
    /// The arrival time of each copy, or an empty array if the packet is lost.
    var arrivalTimes: [UInt64]
    var isCorrupted: Bool
  }

  /// The bytes per second of a saturated link, which is about twice what heartbeats need.
  private static let saturatedBandwidth: UInt64 = 4000

  let hostCount: Int
  var conditions: NetworkConditions
  /// Temporary overrides of `conditions`.
  ///
  /// Only the last override in the array is in effect.
  var overrides: [NetworkConditions] = []
  private var random: SplitMix64
  /// The number of active faults blocking each directed link.
  private var blockCounts: [Int]
  /// The number of active faults refusing new connections on each directed link.
  private var refusalCounts: [Int]
  /// The additional latency of each directed link, in nanoseconds.
  private var extraDelays: [UInt64]
  /// The arrival time of the last packet on each directed link.
  private var lastArrival: [UInt64]
  private var saturatedLinks = (from: 0..<0, to: 0)
  /// The bytes per second that the connections of each limited host share, or `nil` if unlimited.
  private var uplinkBandwidth: UInt64?
  /// The time at which each limited host will have sent everything that it has begun to send.
  private var uplinkIdleTimes: [UInt64] = []

  init(hostCount: Int, conditions: NetworkConditions, random: SplitMix64) {
    self.hostCount = hostCount
    self.conditions = conditions
    self.random = random
    blockCounts = [Int](repeating: 0, count: hostCount * hostCount)
    refusalCounts = blockCounts
    extraDelays = [UInt64](repeating: 0, count: hostCount * hostCount)
    lastArrival = [UInt64](repeating: 0, count: hostCount * hostCount)
  }

  func isBlocked(from: Int, to: Int) -> Bool { blockCounts[from * hostCount + to] > 0 }

  mutating func block(from: Int, to: Int, by delta: Int) {
    blockCounts[from * hostCount + to] += delta
    precondition(blockCounts[from * hostCount + to] >= 0, "link was not blocked")
  }

  func isRefused(from: Int, to: Int) -> Bool { refusalCounts[from * hostCount + to] > 0 }

  mutating func refuse(from: Int, to: Int, by delta: Int) {
    refusalCounts[from * hostCount + to] += delta
  }

  /// Adds `delta` nanoseconds, which may be negative, to a link's latency.
  mutating func slowDown(from: Int, to: Int, by delta: Int64) {
    let linkIndex = from * hostCount + to
    extraDelays[linkIndex] = UInt64(Int64(extraDelays[linkIndex]) + delta)
  }

  /// Limits the bandwidth from some hosts to another one, and lifts any earlier such limit.
  mutating func saturate(_ host: Int, from others: Range<Int>) { saturatedLinks = (others, host) }

  func isSaturated(from: Int, to: Int) -> Bool {
    saturatedLinks.to == to && saturatedLinks.from.contains(from)
  }

  /// Limits what each of the first hosts sends in total, which ``heal()`` doesn't undo.
  mutating func limitUplinks(of hostCount: Int, to bandwidth: UInt64) {
    uplinkBandwidth = bandwidth
    if uplinkIdleTimes.isEmpty { uplinkIdleTimes = Array(repeating: 0, count: hostCount) }
  }

  /// Queues bytes on a host's uplink, and returns the time until they have left it.
  ///
  /// The result is `nil` if the uplink is unlimited.
  mutating func reserveUplink(of host: Int, byteCount: Int, at now: UInt64) -> UInt64? {
    guard let uplinkBandwidth, host < uplinkIdleTimes.count else { return nil }
    let duration = UInt64(byteCount) * 1_000_000_000 / uplinkBandwidth
    uplinkIdleTimes[host] = max(uplinkIdleTimes[host], now) + duration
    return uplinkIdleTimes[host] - now
  }

  /// Blocks all links between two groups of hosts if `delta` is 1, or unblocks them if it is -1.
  mutating func partition(_ side: [Int], from others: [Int], by delta: Int) {
    for host in side {
      for other in others where host != other {
        block(from: host, to: other, by: delta)
        block(from: other, to: host, by: delta)
      }
    }
  }

  mutating func heal() {
    overrides = []
    conditions = NetworkConditions()
    blockCounts = [Int](repeating: 0, count: hostCount * hostCount)
    refusalCounts = blockCounts
    extraDelays = [UInt64](repeating: 0, count: hostCount * hostCount)
  }

  /// Returns whether two hosts can reach each other in both directions with normal latency.
  func isLinkHealthy(_ host: Int, _ other: Int) -> Bool {
    overrides.isEmpty && !isBlocked(from: host, to: other) && !isBlocked(from: other, to: host)
      && !isRefused(from: host, to: other) && !isRefused(from: other, to: host)
      && !isSaturated(from: host, to: other) && !isSaturated(from: other, to: host)
      && extraDelays[host * hostCount + other] == 0 && extraDelays[other * hostCount + host] == 0
  }

  private var currentConditions: NetworkConditions { overrides.last ?? conditions }

  /// Sends a packet that may be lost, duplicated, delayed, reordered, or corrupted.
  mutating func send(from: Int, to: Int, at now: UInt64) -> Delivery {
    let conditions = currentConditions
    var delivery = Delivery(arrivalTimes: [], isCorrupted: false)
    if conditions.lossPermille > 0, random.chance(conditions.lossPermille, in: 1000) {
      return delivery
    }
    delivery.arrivalTimes.append(arrivalTime(from, to, now, conditions))
    if conditions.duplicationPermille > 0, random.chance(conditions.duplicationPermille, in: 1000) {
      delivery.arrivalTimes.append(arrivalTime(from, to, now, conditions))
    }
    if conditions.corruptionPermille > 0 {
      delivery.isCorrupted = random.chance(conditions.corruptionPermille, in: 1000)
    }
    return delivery
  }

  private mutating func arrivalTime(
    _ from: Int,
    _ to: Int,
    _ now: UInt64,
    _ conditions: NetworkConditions
  ) -> UInt64 {
    if conditions.slowPermille > 0, random.chance(conditions.slowPermille, in: 1000) {
      return now + random.draw(from: conditions.delay.lowerBound...conditions.slowDelay)
    }
    let linkIndex = from * hostCount + to
    let time = now + random.draw(from: conditions.delay) + extraDelays[linkIndex]
    if conditions.allowsReordering { return time }
    lastArrival[linkIndex] = max(time, lastArrival[linkIndex] + 1)
    return lastArrival[linkIndex]
  }

  /// A host without a workload client, whose bandwidth is never limited.
  var spareHost: Int { hostCount - 1 }

  private func bandwidth(from: Int, to: Int) -> UInt64? {
    if isSaturated(from: from, to: to) { return Self.saturatedBandwidth }
    return max(from, to) == spareHost ? nil : currentConditions.bandwidth
  }

  /// Returns the most that a stream delivers at once, which takes about 20 ms on a slow link.
  func maxDeliveryByteCount(of flow: Flow) -> Int {
    let uplink = flow.from < uplinkIdleTimes.count ? uplinkBandwidth : nil
    return Int(min((bandwidth(from: flow.from, to: flow.to) ?? uplink ?? .max) / 50, 65_536))
  }

  /// Returns the delivery delay for the next bytes of a stream.
  ///
  /// Packet loss is modeled as a retransmission delay.
  mutating func streamDelay(from: Int, to: Int, byteCount: Int) -> UInt64 {
    let conditions = currentConditions
    var delay = random.draw(from: conditions.delay) + extraDelays[from * hostCount + to]
    if let bandwidth = bandwidth(from: from, to: to) {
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

  /// Randomly decides whether to corrupt a chunk of a stream.
  mutating func shouldCorruptChunk() -> Bool {
    let permille = currentConditions.corruptionPermille
    return permille > 0 && random.chance(permille, in: 1000)
  }

  /// Returns the number of available bytes to read, occasionally simulating a short read.
  mutating func readLength(available byteCount: Int) -> Int {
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

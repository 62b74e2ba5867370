import RoostBase
import RoostClientCore
import RoostWire

/// One program that speaks HTTP, or Redis' protocol.
package struct HTTPClientPlan: Equatable, Sendable {
  package enum Behavior: UInt64, CaseIterable, Sendable {
    /// Reads and writes keys over a connection that it keeps.
    case requests
    /// Follows changes as server-sent events.
    case watches
    /// Sends what makes no sense, or never ends.
    case nonsense
    /// Locks with Redis' commands.
    case locks
  }

  package var behavior: Behavior
  package var thinkTime: ClosedRange<UInt64> = 1_000_000...200_000_000
  /// Whether its requests leave in small pieces, with pauses.
  package var isSlow = false

  package init(_ behavior: Behavior) { self.behavior = behavior }
}

/// The connection state and random number generator of an HTTP or Redis client.
final class SimulatedHTTPClient {
  /// Among all clients; those with the shipped client come first.
  let number: Int
  let plan: HTTPClientPlan
  var random: SplitMix64
  var connection: SimulatedConnection?
  var isConnected = false
  /// The node that it asks.
  var node: Int
  var received: [UInt8] = []
  var unsent: ArraySlice<UInt8> = []
  /// Counts what it has done: what was planned for an earlier step is void.
  var step: UInt64 = 0

  init(number: Int, plan: HTTPClientPlan, node: Int, random: SplitMix64) {
    self.number = number
    self.plan = plan
    self.node = node
    self.random = random
  }

  /// Thirty-two digits that no other request has.
  func newUUID() -> (text: String, id: OneShotID) {
    let halves = [random.next(), random.next()]
    let text = halves.map { String(hexadecimal: $0) }.joined()
    return (text, OneShotID(high: halves[0], low: halves[1]).standalone)
  }

  /// What it asks next: calls on one key, which is what HTTP has paths for.
  func draw(_ workload: WorkloadPlan, number: UInt64) -> CallKind {
    let key = Array("k\(random.below(workload.keyCount))".utf8)
    let value = WorkloadPlan.value(number, fill: random.below(workload.fillLimit + 1))
    switch random.below(8) {
    case 0...2: return .query(.linearizable, .get(Get(key: key)))
    case 3: return .query(.serializable, .get(Get(key: key)))
    case 4, 5: return .command(.operation(.put(Put(key: key, value: value))))
    case 6: return .command(.operation(.delete(Delete(key: key))))
    default:
      let condition: Condition =
        [.absent, .present, .version(random.draw(from: 1...6))][Int(random.below(3))]
      let options = WriteOptions(condition: condition)
      return .command(.operation(.put(Put(key: key, value: value, options: options))))
    }
  }
}

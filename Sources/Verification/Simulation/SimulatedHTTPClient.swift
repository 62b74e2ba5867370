import RoostBase
import RoostClientCore
import RoostWire

/// One program that speaks HTTP, or Redis' protocol.
package struct HTTPClientPlan: Equatable, Sendable {
  package enum Habit: UInt64, CaseIterable, Sendable {
    /// Reads and writes keys over a connection that it keeps.
    case requests
    /// Follows changes as server-sent events.
    case watches
    /// Sends what makes no sense, or never ends.
    case nonsense
    /// Locks with Redis' commands.
    case locks
  }

  package var habit: Habit
  package var thinkTime: ClosedRange<UInt64> = 1_000_000...200_000_000
  /// Whether its requests leave in small pieces, with pauses.
  package var isSlow = false

  package init(_ habit: Habit) { self.habit = habit }
}

/// A program that speaks HTTP without a library: it does one thing at a time, on one connection.
final class SimulatedHTTPClient {
  /// A call from its first sending until it is answered or given up.
  struct Call {
    let place: Int
    let text: [UInt8]
    /// Whether it may be sent again: it reads, or has an `Idempotency-Key`.
    let isRepeatable: Bool
    let deadline: UInt64
    /// A copy was sent whose outcome is open.
    var mayHaveRun = false
  }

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
  var call: Call?
  /// Whether it waits to be told that it made a mistake.
  var awaitsRefusal = false

  var lockUse: RedisLockUse?
  /// Whether the next answer is that to its password.
  var awaitsLogin = false

  // As a browser's `EventSource` has it.

  /// The place of its watch in the record of watches.
  var watch: Int?
  var lastEventID: Revision?
  /// Changes of a revision that is not complete.
  var pending: [WatchEvent.Change] = []
  var hasHead = false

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
    return (text, OneShotID(high: halves[0], low: halves[1]).standingAlone)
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

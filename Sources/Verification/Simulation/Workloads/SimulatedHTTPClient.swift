import RoostBase
import RoostClientCore
import RoostWire

/// The configuration of a simulated HTTP, Redis, or etcd client.
package struct HTTPClientPlan: Equatable, Sendable {
  package enum Behavior: UInt64, CaseIterable, Sendable {
    /// Reads and writes keys over a persistent connection.
    case requests
    /// Watches keys using server-sent events.
    case watches
    /// Sends malformed or unterminated requests.
    case malformedRequests
    /// Acquires and releases locks using Redis commands.
    case locks
    /// Uses keys, transactions, leases, and a watch through the etcd API.
    case etcd
    /// Increments one hot key with a Redis script.
    case counter
    /// Sends long pipelines of native queries or Redis commands.
    case pipelines
    /// Makes the calls that a ``LoadDriver`` starts, and retries them as the Python client does.
    case load

    var recoveryChecker: RecoveryChecker {
      switch self {
      case .requests, .malformedRequests, .load:
        RecoveryChecker(protocolName: "HTTP", attemptTimeout: HTTPClientDriver.responseTimeout)
      case .watches:
        RecoveryChecker(protocolName: "HTTP", attemptTimeout: HTTPClientDriver.idleTimeout)
      case .locks, .counter, .pipelines:
        RecoveryChecker(protocolName: "Redis", attemptTimeout: RedisClientDriver.responseTimeout)
      case .etcd:
        RecoveryChecker(protocolName: "etcd", attemptTimeout: EtcdClientDriver.responseTimeout)
      }
    }
  }

  package var behavior: Behavior
  package var thinkTime: ClosedRange<UInt64> = 1_000_000...200_000_000
  /// Whether the client sends requests in small chunks with delays between them.
  package var isSlow = false

  package init(_ behavior: Behavior) { self.behavior = behavior }
}

/// The connection state and random number generator of an HTTP, Redis, or etcd client.
final class SimulatedHTTPClient {
  /// The index among all clients, where native clients come first.
  let index: Int
  let plan: HTTPClientPlan
  var random: SplitMix64
  var connection: SimulatedConnection?
  var isConnected = false
  /// The index of the node that the client connects to.
  var node: Int
  var receiveBuffer: [UInt8] = []
  var sendBuffer: ArraySlice<UInt8> = []
  /// A counter that is incremented to invalidate pending timers.
  var step: UInt64 = 0

  init(index: Int, plan: HTTPClientPlan, node: Int, random: SplitMix64) {
    self.index = index
    self.plan = plan
    self.node = node
    self.random = random
  }

  /// Returns a random idempotency key as 32 hex digits, along with its request ID.
  func newUUID() -> (text: String, id: OneShotID) {
    let version: UInt64 = 0x4000
    let halves = [random.next() & ~0xF000 | version, random.next()]
    let text = halves.map { String(hexadecimal: $0) }.joined()
    return (text, OneShotID(high: halves[1], low: halves[0]).standalone)
  }

  /// Returns a random single-key call that maps to an HTTP endpoint.
  func randomCall(_ workload: WorkloadPlan, uniqueID: UInt64) -> CallKind {
    let key = Array("k\(random.below(workload.keyCount))".utf8)
    let value = WorkloadPlan.value(uniqueID, padding: random.below(workload.maxPadding + 1))
    switch random.below(8) {
    case 0...2: return .query(.linearizable, .get(Get(key: key)))
    case 3: return .query(.serializable, .get(Get(key: key)))
    case 4, 5: return .command(.operation(.put(Put(key: key, value: value))))
    case 6: return .command(.operation(.delete(Delete(key: key))))
    default:
      let options = WriteOptions(condition: random.chance(1, in: 2) ? .absent : .present)
      return .command(.operation(.put(Put(key: key, value: value, options: options))))
    }
  }
}

import RoostBase
import RoostStore
import RoostWire

/// Orders and shipments, each of which commits a command of ``TallyMachine`` with keys and jobs.
enum OrderWorkload {
  static let orderCounter: UInt8 = 3
  private static let shipmentCounter: UInt8 = 4
  private static let keyPrefix = Array("orders/".utf8)
  static let jobPrefix = Array("shipments/".utf8)
  static let claim = Command.acquire(Acquire([Acquire.Target(jobPrefix, .claim)], wait: 300))

  /// Returns an order with one key and one job, which may conflict, fail, or be rejected.
  static func order(_ id: UInt64, _ random: inout SplitMix64) -> Command {
    let key = keyPrefix + Array("\(id)".utf8)
    // The maximum delay is invalid, which fails the transaction after its first write.
    let delay = random.chance(1, in: 8) ? .max : random.below(2) * 500
    let transaction = TransactionOperation(
      compares: [Compare(.exists(key: key, random.chance(1, in: 8)), .equal)],
      then: [
        .put(Put(key: key, value: [])),
        .enqueue(Enqueue(prefix: jobPrefix, value: key, delay: delay)),
      ]
    )
    return .machineTransaction(increment(orderCounter, &random), transaction)
  }

  /// Returns a shipment that finishes a claimed job, unless it is rejected.
  static func shipment(_ removal: TransactionOperation, _ random: inout SplitMix64) -> Command {
    .machineTransaction(increment(shipmentCounter, &random), removal)
  }

  private static func increment(_ counter: UInt8, _ random: inout SplitMix64) -> MachineCommand {
    MachineCommand([counter, UInt8(bitPattern: random.chance(1, in: 5) ? -1 : 1)])
  }

  /// Returns a violation unless each accepted order has one key, and one job or one shipment.
  static func check(_ state: ReplicatedState) -> String? {
    func count(_ prefix: [UInt8]) -> UInt64 {
      var query = RangeQuery(KeyRange(prefix: prefix))
      query.countOnly = true
      guard case .page(let page)? = state.reply(to: .range(query)) else {
        preconditionFailure("counting keys must not fail")
      }
      return page.count
    }
    let keys = count(keyPrefix)
    let jobs = count(jobPrefix)
    let accepted = state.counters.map(\.version)
    let orders = accepted[Int(orderCounter)]
    let shipments = accepted[Int(shipmentCounter)]
    guard keys != orders || jobs + shipments != orders else { return nil }
    return "\(orders) orders have \(keys) keys, \(jobs) jobs, and \(shipments) shipments"
  }
}

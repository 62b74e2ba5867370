import Foundation
import RoostRecipes

/// Takes orders, ships those that are paid within two seconds, and expires the others.
struct OrderService {
  let cluster: ClusterClient
  var shop: Replicated<Shop> { Replicated(on: cluster) }
  var shipments: WorkQueue<Int> { WorkQueue("shipments", maxAttempts: 5, in: cluster) }
  var timers: WorkQueue<Int> { WorkQueue("timers", maxAttempts: 5, in: cluster) }

  func order(_ id: Int, to address: String) async throws {
    try await shop.apply(.reserve(id)) { transaction in
      transaction.put("orders" / id, address)
      transaction.enqueue(id, in: timers, after: .seconds(2))
    }
  }

  func pay(_ id: Int) async throws {
    try await shop.apply(.pay(id)) { $0.enqueue(id, in: shipments) }
  }

  /// Does the background work until the client closes, and waits out any outage.
  func run(as name: String) async throws {
    try await withThrowingDiscardingTaskGroup { group in
      group.addTask { try await runReports(as: name) }
      group.addTask { try await runShipments() }
      group.addTask { try await runTimers() }
    }
  }

  /// Updates a report every second, on one instance at a time.
  private func runReports(as name: String) async throws {
    try await Election<String>("reporter", in: cluster).lead(as: name) { grant in
      log("this instance writes the reports")
      while true {
        do {
          let report = "\(try await shipments.count()) to ship at \(Date()), says \(name)"
          try await cluster.put("report", report, under: grant)
        } catch let error as RoostError where error.isTransient || error.code == .fenced {
          // If the lock is lost, this closure is canceled, and the instance campaigns again.
          log("cannot write a report: \(error)")
        }
        try await Task.sleep(for: .seconds(1))
      }
    }
  }

  private func runShipments() async throws {
    try await shipments.run(workers: 8, drainTimeout: .seconds(5)) { delivery in
      let id = delivery.job
      let address = try await cluster.get("orders" / id, as: String.self)?.value
      // This stands for a call to the carrier. A crash can repeat it, but not the command below.
      try await Task.sleep(for: .milliseconds(300))
      try await delivery.complete { try $0.apply(.ship(id), to: shop) }
      log("shipped order \(id) to \(address ?? "the counter")")
    } onError: { failure in
      log("cannot ship an order: \(failure.error)")
    }
  }

  private func runTimers() async throws {
    try await timers.run(workers: 1) { delivery in
      try await delivery.complete { try $0.apply(.expire(delivery.job), to: shop) }
    } onError: { failure in
      log("cannot expire an order: \(failure.error)")
    }
  }

  /// Waits for the workers, prints each shipment, and returns whether the orders are consistent.
  func audit() async throws -> Bool {
    try await timers.waitUntilEmpty()
    try await shipments.waitUntilEmpty()
    let state = try await shop.query(.everything)
    for id in state.shipments { print("shipped", id) }
    let sold = state.orders.filter { $0.value != .expired }.keys.sorted()
    print(state.orders.count - sold.count, "orders expired")
    let deadCount = try await shipments.deadLetters.count() + timers.deadLetters.count()
    print(deadCount, "dead letters")
    return try await cluster.count(.prefix("orders/")) == state.orders.count && deadCount == 0
      && state.shipments.sorted() == sold && state.stock + sold.count == Shop().stock
  }
}

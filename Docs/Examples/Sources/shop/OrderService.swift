import RoostRecipes

/// Takes orders, ships those that are paid within two seconds, and expires the others.
struct OrderService {
  let cluster: ClusterClient
  var shop: Replicated<Shop> { Replicated(on: cluster) }
  var shipments: WorkQueue<Int> { WorkQueue("shipments", in: cluster) }
  var timers: WorkQueue<Int> { WorkQueue("timers", in: cluster) }

  func order(_ id: Int, to address: String) async throws {
    try await shop.apply(.reserve(id)) { transaction in
      transaction.put("orders" / id, address)
      transaction.enqueue(id, in: timers, after: .seconds(2))
    }
  }

  func pay(_ id: Int) async throws {
    try await shop.apply(.pay(id)) { $0.enqueue(id, in: shipments) }
  }

  func runShipments(_ send: @escaping @Sendable (Int) async throws -> Void) async throws {
    try await shipments.run(workers: 8) { delivery in
      try await send(delivery.job)  // A crash can repeat this, but not the command below.
      try await delivery.complete { try $0.apply(.ship(delivery.job), to: shop) }
    } onError: { failure in
      print("cannot ship an order:", failure.error)
    }
  }

  func runTimers() async throws {
    try await timers.run(workers: 1) { delivery in
      try await delivery.complete { try $0.apply(.expire(delivery.job), to: shop) }
    } onError: { failure in
      print("cannot expire an order:", failure.error)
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
    return try await cluster.count(.prefix("orders/")) == state.orders.count
      && state.shipments.sorted() == sold && state.stock + sold.count == Shop().stock
  }
}

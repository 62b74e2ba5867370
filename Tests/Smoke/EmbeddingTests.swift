import RoostHTTP
import RoostClient
import RoostNode
import RoostRecipes
import RoostValues
import Foundation
import TestSupport
import Testing

/// Runs the examples in EMBEDDING.md and CLIENTS.md, and checks that the pages quote them verbatim.
@Suite(.realTime, .hangTimeout) struct EmbeddingTests {
  // example: node
  static func startNode(in directory: String) async throws -> ClusterNode {
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 0xC1,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: directory
    )
    // Create the log when the cluster first starts. Later starts reuse the existing log.
    configuration.startMode = .bootstrap
    configuration.stateMachine = Shop.self
    // Serves /metrics and health checks on the same port. Requires `import RoostHTTP`.
    configuration.frontends = [.http()]
    return try await ClusterNode(configuration)
  }
  // end

  // example: keys
  static func useKeys(_ endpoints: [String]) async throws {
    try await ClusterClient.with(ClientConfiguration(endpoints: endpoints)) { cluster in
      try await cluster.put("greeting", "hello")
      let greeting = try await cluster.get("greeting", as: String.self)
      print(greeting?.value ?? "no greeting", greeting?.version ?? 0)
      try await cluster.add(1, to: "visits", expiration: .time(.seconds(60)))
    }
  }
  // end

  // example: value
  struct Job: Codable, Storable {
    var mail: String
    var attempts = 0
  }
  // end

  // example: jobs
  static func retry(_ id: Int, in jobs: some Keyspace) async throws -> Bool {
    guard var job = try await jobs.get("waiting" / id, as: Job.self) else { return false }
    job.value.attempts += 1
    // `replace` returns nil if the job has been modified since it was read.
    return try await jobs.replace(job) != nil
  }
  // end

  // example: atomically
  static func pay(
    _ amount: Int,
    from payer: Key,
    to payee: Key,
    in bank: some Keyspace
  ) async throws -> Bool {
    try await bank.atomically { transaction in
      let balance = try await transaction.get(payer, as: Int.self) ?? 0
      guard balance >= amount else { return false }
      transaction.put(payer, balance - amount)
      transaction.add(amount, to: payee)
      return true
    }
  }
  // end

  // example: lock
  static func report(on cluster: ClusterClient) async throws {
    try await cluster.withLock("nightly-report", timeout: .seconds(30)) { grant in
      // If the lock can't be renewed, this closure is cancelled and late writes are rejected.
      try await cluster.put("report", "done", under: grant)
    }
  }
  // end

  // example: watch
  static func watchJobs(_ cluster: ClusterClient, until lastKey: Key) async throws -> Int {
    var count = 0
    for try await change in try await cluster.watch(.prefix("jobs/"), as: Job.self) {
      count += 1
      if try change.value == nil { print("removed", change.key, change.revision) }
      if change.key == lastKey { break }
    }
    return count
  }
  // end

  // example: mirror
  static func waitForColor(on cluster: ClusterClient) async throws -> String? {
    let settings = try await cluster.namespace("settings").mirror(as: String.self)
    try await settings.wait { $0["color"] != nil }
    return settings["color"]?.value
  }
  // end

  // example: failure
  static func store(_ value: Int, on cluster: ClusterClient) async throws -> String {
    do {
      return "revision \(try await cluster.put("k", value))"
    } catch let error as RoostError {
      guard error.mayHaveHappened else { return "not executed: \(error)" }
      guard let request = error.request else { return "outcome unknown: \(error)" }
      // Look up the outcome. If the request hasn't executed yet, this also aborts it.
      return "outcome: \(try await cluster.outcome(of: request))"
    }
  }
  // end

  // example: state machine
  struct Shop: StateMachine, Codable, Storable {
    enum Command: Codable, Storable { case reserve(Int), pay(Int), expire(Int), ship(Int) }
    enum Status: Codable, Storable { case reserved, paid, expired, shipped }
    enum Rejection: Error, Codable, Storable { case duplicate, soldOut, notReserved }

    static let name = "shop"
    var stock = 1000
    var orders: [Int: Status] = [:]

    mutating func apply(_ command: Command, at context: ApplyContext) throws(Rejection) {
      switch command {
      case .reserve(let id):
        guard orders[id] == nil else { throw .duplicate }
        guard stock > 0 else { throw .soldOut }
        orders[id] = .reserved
        stock -= 1
      case .pay(let id):
        guard orders[id] == .reserved else { throw .notReserved }
        orders[id] = .paid
      case .expire(let id):
        // Throwing for a paid order would make its timer fire again.
        if orders[id] == .reserved {
          orders[id] = .expired
          stock += 1
        }
      case .ship(let id): orders[id] = .shipped
      }
    }

    func answer(_ id: Int, at context: QueryContext) -> Bool { orders[id] == .shipped }
  }
  // end

  // example: state machine client
  struct OrderService {
    let cluster: ClusterClient
    var shop: Replicated<Shop> { Replicated(on: cluster) }
    var shipments: WorkQueue<Int> { WorkQueue("shipments", in: cluster) }
    var timers: WorkQueue<Int> { WorkQueue("timers", in: cluster) }

    func order(_ id: Int, to address: String) async throws {
      try await shop.apply(.reserve(id)) { transaction in
        transaction.put("orders" / id, address)
        transaction.enqueue(id, in: timers, after: .seconds(900))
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
  }
  // end

  // example: large state machine
  struct Inventory: StateMachine {
    var stock = SortedMap<String, Int>()

    mutating func apply(_ item: String, at context: ApplyContext) -> Int {
      stock[item, default: 0] += 1
      return stock.count
    }

    func save(to parts: inout PartWriter<SortedMap<String, Int>.Element>) {
      parts.write(contentsOf: stock)
    }
    mutating func restore(_ part: SortedMap<String, Int>.Element) { stock[part.key] = part.value }
  }
  // end

  // example: observer
  static func observe(
    _ node: ClusterNode,
    rebuildCache: (Shop) -> Void,
    updateCache: (Shop.Command) -> Void
  ) async throws {
    while true {
      do {
        let commands = try await node.appliedCommands(of: Shop.self)
        rebuildCache(commands.initialState)
        for try await applied in commands { updateCache(applied.command) }
        return  // The node has stopped, or the task was canceled.
      } catch let error as NodeError where error.code == .missedCommands {
        continue
      }
    }
  }
  // end

  @Test func examplesRunAgainstEmbeddedNode() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let node = try await Self.startNode(in: directory)
    var configuration = ClientConfiguration(endpoints: [node.address])
    configuration.timeout = patience
    configuration.sessionLifetime = patience
    let cluster = try ClusterClient(configuration)
    // The example uses the default timeouts, so wait for the election first.
    try await cluster.put("elected", 1)
    try await Self.useKeys([node.address])
    #expect(try await cluster.get("visits", as: Int.self)?.value == 1)
    let jobs = cluster.namespace("jobs")
    #expect(try await !Self.retry(7, in: jobs))
    try await jobs.put("waiting" / 7, Job(mail: "a"))
    #expect(try await Self.retry(7, in: jobs))
    #expect(try await jobs.get("waiting" / 7, as: Job.self)?.value.attempts == 1)
    try await cluster.put("ann", 7)
    #expect(try await Self.pay(5, from: "ann", to: "bob", in: cluster))
    #expect(try await !Self.pay(5, from: "ann", to: "bob", in: cluster))
    #expect(try await cluster.get("bob", as: Int.self)?.value == 5)
    try await Self.report(on: cluster)
    #expect(try await cluster.get("report", as: String.self)?.value == "done")
    let result = try await Self.store(1, on: cluster)
    #expect(result.hasPrefix("revision "))
    async let color = Self.waitForColor(on: cluster)
    try await cluster.put("settings/color", "red")
    #expect(try await color == "red")
    async let count = Self.watchJobs(cluster, until: "jobs/last")
    // The watch only reports changes made after it starts, so keep writing until it sees one.
    let writer = Task {
      while !Task.isCancelled {
        try await cluster.put("jobs/last", Job(mail: "b"))
        try await Task.sleep(for: .milliseconds(20))
      }
    }
    #expect(try await count == 1)
    writer.cancel()
    try await Self.checkOrders(on: cluster)
    try await Self.checkObserver(of: node, on: cluster)
    await cluster.close()
    await node.stop()
  }

  private static func checkObserver(of node: ClusterNode, on cluster: ClusterClient) async throws {
    let (events, continuation) = AsyncStream.makeStream(of: String.self)
    let observer = Task {
      defer { continuation.finish() }
      try await observe(
        node,
        rebuildCache: { continuation.yield("stock \($0.stock)") },
        updateCache: { continuation.yield("\($0)") }
      )
    }
    var iterator = events.makeAsyncIterator()
    #expect(await iterator.next() == "stock 999")
    try await OrderService(cluster: cluster).order(2, to: "Oak Lane")
    #expect(await iterator.next() == "reserve(2)")
    observer.cancel()
    try await observer.value
  }

  private static func checkOrders(on cluster: ClusterClient) async throws {
    let service = OrderService(cluster: cluster)
    await #expect(throws: Shop.Rejection.notReserved) { try await service.pay(1) }
    try await service.order(1, to: "Elm Street")
    await #expect(throws: Shop.Rejection.duplicate) { try await service.order(1, to: "Oak Lane") }
    try await service.pay(1)
    #expect(try await [service.timers.count(), service.shipments.count()] == [1, 1])
    let worker = Task { try await service.runShipments { #expect($0 == 1) } }
    defer { worker.cancel() }
    try await service.shipments.waitUntilEmpty()
    #expect(try await service.shop.query(1))
  }

  @Test func guideQuotesExamplesVerbatim() throws {
    let source = try String(contentsOfFile: #filePath, encoding: .utf8)
    let root = repositoryRoot
    let pages = try ["Docs/guides/EMBEDDING.md", "Docs/internals/CLIENTS.md"].map { path in
      try String(contentsOf: root.appendingPathComponent(path), encoding: .utf8)
    }
    let examples = source.components(separatedBy: "  // example: ").compactMap {
      section -> String? in
      let components = section.components(separatedBy: "  // end\n")
      guard components.count > 1 else { return nil }
      return components[0].split(separator: "\n", omittingEmptySubsequences: false).dropFirst()
        .map { $0.hasPrefix("  ") ? String($0.dropFirst(2)) : String($0) }
        .joined(separator: "\n")
        .replacingOccurrences(of: "static func", with: "func")
    }
    #expect(examples.count == 13)
    for example in examples {
      #expect(
        pages.contains { $0.contains("```swift\n" + example + "```") },
        "the docs are missing this example:\n\(example)"
      )
    }
  }
}

import RoostHTTP
import RoostClient
import RoostNode
import RoostValues
import Foundation
import TestSupport
import Testing

/// The code of Docs/guides/EMBEDDING.md: it is compiled and run here, and the page has it word for word.
@Suite(.inTurn) struct EmbeddingTests {
  // example: a node
  static func startNode(in folder: String) async throws -> ClusterNode {
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 0xC1,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: folder
    )
    // The very first start of a cluster's members makes their logs; later ones find them.
    configuration.allowsBootstrap = true
    configuration.run(Accounts.self)
    // Serves /metrics and health checks on the same port. Requires `import RoostHTTP`.
    configuration.frontends = [.http()]
    return try await ClusterNode(configuration)
  }
  // end

  // example: keys
  static func useKeys(_ endpoints: [String]) async throws {
    try await Cluster.with(ClientConfiguration(endpoints: endpoints)) { cluster in
      try await cluster.put("greeting", "hello")
      let greeting = try await cluster.get("greeting", as: String.self)
      print(greeting?.value ?? "nobody greets", greeting?.version ?? 0)
      try await cluster.add(1, to: "visits", expiration: .time(.seconds(60)))
    }
  }
  // end

  // example: a value
  struct Job: Codable, Storable {
    var mail: String
    var attempts = 0
  }
  // end

  // example: jobs
  static func retry(_ id: Int, in jobs: some Keyspace) async throws -> Bool {
    guard var job = try await jobs.get("waiting" / id, as: Job.self) else { return false }
    job.value.attempts += 1
    // Nil if somebody has changed the job since it was read.
    return try await jobs.replace(job) != nil
  }
  // end

  // example: atomically
  static func pay(_ sum: Int, from a: Key, to b: Key, in bank: some Keyspace) async throws -> Bool {
    try await bank.atomically { t in
      let balance = try await t.get(a, as: Int.self) ?? 0
      guard balance >= sum else { return false }
      t.put(a, balance - sum)
      t.add(sum, to: b)
      return true
    }
  }
  // end

  // example: a lock
  static func report(on cluster: Cluster) async throws {
    try await cluster.withLock("nightly-report", timeout: .seconds(30)) { grant in
      // Cancelled in time if the lock can't be renewed; and what still comes too late is refused.
      try await cluster.put("report", "done", under: grant)
    }
  }
  // end

  // example: a watch
  static func follow(_ cluster: Cluster, until last: Key) async throws -> Int {
    var count = 0
    for try await change in try await cluster.watch(.prefix("jobs/"), as: Job.self) {
      count += 1
      if change.value == nil { print("removed", change.key, change.revision) }
      if change.key == last { break }
    }
    return count
  }
  // end

  // example: a mirror
  static func waitForColor(on cluster: Cluster) async throws -> String? {
    let settings = try await cluster.namespace("settings").mirror(as: String.self)
    try await settings.wait { $0["color"] != nil }
    return settings["color"]?.value
  }
  // end

  // example: a failure
  static func store(_ value: Int, on cluster: Cluster) async throws -> String {
    do {
      return "revision \(try await cluster.put("k", value))"
    } catch let error as ClientError {
      guard error.mayHaveHappened else { return "nothing happened: \(error)" }
      guard let request = error.request else { return "nobody knows: \(error)" }
      // The cluster can say what became of it, and sees to it that nothing more can.
      return "it was \(try await cluster.outcome(of: request))"
    }
  }
  // end

  // example: a machine
  struct Accounts: StateMachine, Codable, Storable {
    enum Command: Codable, Storable {
      case deposit(Int, to: String)
      case withdraw(Int, from: String)
    }

    var balances: [String: Int] = [:]

    mutating func apply(_ command: Command, at moment: ApplyContext) -> Bool {
      switch command {
      case .deposit(let sum, let name): balances[name, default: 0] += sum
      case .withdraw(let sum, let name):
        guard balances[name, default: 0] >= sum else { return false }
        balances[name, default: 0] -= sum
      }
      return true
    }

    func answer(_ name: String) -> Int { balances[name, default: 0] }
  }
  // end

  // example: its use
  static func buy(for price: Int, as name: String, on cluster: Cluster) async throws -> Bool {
    let accounts = Replicated<Accounts>(on: cluster)
    guard try await accounts.query(name) >= price else { return false }
    // Somebody may have been faster since the question, so what counts is this answer.
    return try await accounts.apply(.withdraw(price, from: name))
  }
  // end

  // example: a large machine
  struct Inventory: StateMachine {
    var stock = SortedMap<String, Int>()

    mutating func apply(_ item: String, at moment: ApplyContext) -> Int {
      stock[item, default: 0] += 1
      return stock.count
    }

    var parts: SortedMap<String, Int> { stock }
    mutating func restore(_ part: SortedMap<String, Int>.Element) { stock[part.key] = part.value }
  }
  // end

  @Test(.timeLimit(.minutes(5)))
  func theExamplesRun() async throws {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: folder) }
    let node = try await Self.startNode(in: folder)
    try await Self.useKeys([node.address])
    let cluster = try Cluster(ClientConfiguration(endpoints: [node.address]))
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
    let said = try await Self.store(1, on: cluster)
    #expect(said.hasPrefix("revision "))
    async let color = Self.waitForColor(on: cluster)
    try await cluster.put("settings/color", "red")
    #expect(try await color == "red")
    async let count = Self.follow(cluster, until: "jobs/last")
    // The watch tells what changes after it was begun, so the writer goes on until it has been seen.
    let writer = Task {
      while !Task.isCancelled {
        try await cluster.put("jobs/last", Job(mail: "b"))
        try await Task.sleep(for: .milliseconds(20))
      }
    }
    #expect(try await count == 1)
    writer.cancel()
    #expect(try await !Self.buy(for: 5, as: "ann", on: cluster))
    try await Replicated<Accounts>(on: cluster).apply(.deposit(7, to: "ann"))
    #expect(try await Self.buy(for: 5, as: "ann", on: cluster))
    await cluster.close()
    await node.stop()
  }

  @Test func thePageHasTheseExamples() throws {
    let own = try String(contentsOfFile: #filePath, encoding: .utf8)
    let root = repositoryRoot
    let page = try String(
      contentsOf: root.appendingPathComponent("Docs/guides/EMBEDDING.md"),
      encoding: .utf8
    )
    let examples = own.components(separatedBy: "  // example: ").compactMap { piece -> String? in
      let halves = piece.components(separatedBy: "  // end\n")
      guard halves.count > 1 else { return nil }
      return halves[0].split(separator: "\n", omittingEmptySubsequences: false).dropFirst()
        .map { $0.hasPrefix("  ") ? String($0.dropFirst(2)) : String($0) }
        .joined(separator: "\n")
        .replacingOccurrences(of: "static func", with: "func")
    }
    #expect(examples.count == 12)
    for example in examples {
      #expect(page.contains("```swift\n" + example + "```"), "the page lacks:\n\(example)")
    }
  }
}

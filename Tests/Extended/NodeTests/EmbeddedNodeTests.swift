import RoostClient
import RoostNode
import RoostValues
import Foundation
import Synchronization
import TestSupport
import Testing

/// Tests a node embedded in an application.
@Suite(.realTime, .hangTimeout) struct EmbeddedNodeTests {
  struct Accumulator: StateMachine, Codable, Storable {
    var sum = 0

    mutating func apply(_ command: Int, at context: ApplyContext) -> Int {
      sum += command
      return sum
    }
  }

  @Test(.slow) func fencedRemovalReportsEarlierBatches() async throws {
    try await withSingleNode { node in
      let holder = try node.client(.patient())
      for numbers in [0..<6000, 6000..<10_001] {
        try await holder.atomically(timeout: patience) { transaction in
          for number in numbers { transaction.put("\(number)", "") }
        }
      }
      let grant = try await holder.acquire("lock")
      var configuration = ClientConfiguration.patient()
      // Hold the caller after its first batch until the lock has been released.
      configuration.hooks.call = { call in
        { end in
          guard call.operation == "transaction", end.error == nil else { return }
          let released = DispatchSemaphore(value: 0)
          Task {
            defer { released.signal() }
            try await holder.release(grant)
          }
          released.wait()
        }
      }
      let client = try node.client(configuration)
      let error = await #expect(throws: RoostError.self) {
        try await client.removeAll(.all, under: grant)
      }
      #expect(try await holder.count() == 1)
      #expect(error?.code == .fenced && error?.mayHaveHappened == true)
    }
  }

  @Test func clientRetainsItsNode() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    weak var node: ClusterNode?
    func connect() async throws -> ClusterClient {
      let started = try await ClusterNode(.singleNode(in: directory))
      node = started
      return try started.client(.patient())
    }
    var client: ClusterClient? = try await connect()
    try #require(node != nil)
    try await client?.withLock("report") { _ in }
    client = nil
    try await eventually { node == nil }
  }

  // Invariants: K18.
  @Test func servesInProcessClient() async throws {
    try await withSingleNode { node in
      var configuration = ClientConfiguration.patient()
      configuration.failsFast = true
      let cluster = try node.client(configuration)
      try await cluster.put("greeting", "hello")
      let entry = try await cluster.get("greeting", as: String.self)
      #expect(entry?.value == "hello")
      try await cluster.withLock("one") { grant in
        try await cluster.put("greeting", "bye", under: grant)
      }
      let mirror = try await cluster.mirror(as: String.self)
      #expect(mirror["greeting"]?.value == "bye")
      // This value is too large for a single read.
      let largeValue = [UInt8](repeating: 7, count: 1 << 20)
      try await cluster.put("long", largeValue)
      let largeEntry = try await cluster.get("long", as: [UInt8].self)
      #expect(largeEntry?.value == largeValue)
      await node.stop()
      await #expect(throws: RoostError.self) {
        _ = try await cluster.get("greeting", as: String.self)
      }
    }
  }

  // Invariants: U9.
  @Test func stopFlushesAuditLog() async throws {
    let count = scaled(50, full: 300)
    var path = ""
    var lines: [Substring] = []
    try await withSingleNode { configuration in
      configuration.auditsWrites = true
      path = configuration.dataDirectory + "/audit.jsonl"
    } _: { node in
      let cluster = try node.client(.patient())
      for index in 0..<count { try await cluster.put("key \(index)", "secret") }
      await node.stop()
      lines = try String(contentsOfFile: path, encoding: .utf8).split(separator: "\n")
    }
    #expect(lines.count { $0.contains(#""action":"key.put""#) } == count)
    for index in 0..<count { #expect(lines.contains { $0.contains("\"key \(index)\"") }) }
    #expect(!lines.contains { $0.contains("secret") })
  }

  // Invariants: M3.
  @Test func stateMachineSurvivesNodeRestarts() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.stateMachine = Accumulator.self
    // Force frequent snapshots.
    configuration.limits.snapshotBytes = 1000
    var sum = 0
    for _ in 0..<3 {
      let node = try await ClusterNode(configuration)
      let accumulator = Replicated<Accumulator>(on: try node.client(.patient()))
      for amount in 1...scaled(30, full: 100) {
        sum += amount
        let result = try await accumulator.apply(amount)
        #expect(result == sum)
      }
      let localSum = await node.withLocalState(of: Accumulator.self) { $0.sum }
      #expect(localSum == sum)
      await node.stop()
    }
  }

  // Invariants: K18.
  @Test func eventStreamReplaysCurrentStateToNewSubscribers() async throws {
    try await withSingleNode { node in
      var iterator = node.events.filter { if case .readiness = $0 { false } else { true } }
        .makeAsyncIterator()
      // A new leader may report its membership after its leadership, so accept either order.
      let events = [await iterator.next(), await iterator.next()]
      #expect(events.contains(.members([1])), "\(events)")
      let isLeader = events.contains {
        if case .leadership(let view) = $0 { view.isLeader && view.leader == 1 } else { false }
      }
      #expect(isLeader, "expected a leadership event, got \(events)")
      let lateEvents = node.events
      await node.stop()
      var count = 0
      for await _ in lateEvents { count += 1 }
      #expect(count >= 2, "a late subscriber should receive the current state")
    }
  }

  // Invariants: K18.
  @Test func cancellingRunTaskStopsNode() async throws {
    try await withSingleNode { node in
      let service = Task { try await node.run() }
      service.cancel()
      try await service.value
    }
  }

  // Invariants: K18.
  @Test(.requires(.immutableFiles)) func runThrowsOnDiskFailure() async throws {
    var directory = ""
    try await withSingleNode({ directory = $0.dataDirectory }) { node in
      let cluster = try node.client(.patient())
      try await cluster.put("before", 1)
      let log = directory + "/0000000000000001.log"
      try #require(setImmutable(true, log))
      defer { setImmutable(false, log) }
      let service = Task { () -> NodeError? in
        do {
          try await node.run()
          return nil
        } catch { return error as? NodeError }
      }
      let write = Task { try await cluster.put("after", 2) }
      let error = try #require(await service.value)
      #expect(error.code == .disk && error.description.contains("cannot write the log"))
      await cluster.close()
      await #expect(throws: RoostError.self) { try await write.value }
    }
  }

  /// A state machine whose encoding lasts for as long as the test wants.
  struct SlowEncoder: StateMachine, Codable, Storable {
    static let isBlocked = Atomic(false)
    static let didBlock = Atomic(false)

    mutating func apply(_ command: Int, at context: ApplyContext) -> Int { command }

    func encode(to encoder: any Encoder) throws {
      _ = encoder.container(keyedBy: CodingKeys.self)
      while Self.isBlocked.load(ordering: .relaxed) {
        Self.didBlock.store(true, ordering: .relaxed)
        usleep(1000)
      }
    }

    private enum CodingKeys: CodingKey {}
  }

  @Test func nodeServesWhileBackupEncodesItsMachine() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.stateMachine = SlowEncoder.self
    let node = try await ClusterNode(configuration)
    let cluster = try node.client(.patient())
    try await Replicated<SlowEncoder>(on: cluster).apply(1)
    SlowEncoder.isBlocked.store(true, ordering: .relaxed)
    let backup = Task {
      var stream = try await cluster.admin.beginBackup()
      while try await stream.next() != nil {}
    }
    await #expect(throws: Never.self) {
      try await eventually { SlowEncoder.didBlock.load(ordering: .relaxed) }
      try await cluster.put("key", "value")
    }
    SlowEncoder.isBlocked.store(false, ordering: .relaxed)
    try await backup.value
    await node.stop()
  }

  @Test func droppedClientClosesItsConnection() async throws {
    try await withSingleNode { node in
      for _ in 0..<20 { _ = try await node.client(.patient()).count() }
      try await eventually {
        let metrics = await node.metrics().filter { $0.name == "roost_connections" }
        return !metrics.isEmpty && metrics.allSatisfy { $0.value < 10 }
      }
    }
  }
}

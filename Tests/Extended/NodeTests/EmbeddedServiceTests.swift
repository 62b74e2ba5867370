import Foundation
import RoostNode
import TestSupport
import Testing

/// Tests the APIs of an embedded service, which must need no import other than `RoostNode`.
@Suite(.realTime, .hangTimeout) final class EmbeddedServiceTests: Sendable {
  struct Counter: StateMachine, Codable, Storable {
    enum Problem: Error, Codable, Storable { case negative }
    static let name = "counter"
    var sum = 0

    mutating func apply(_ command: Int, at context: ApplyContext) throws(Problem) {
      guard command >= 0 else { throw .negative }
      sum += command
    }
  }

  /// Shares the commands and snapshots of `Counter`, but not its name.
  struct Gauge: StateMachine, Codable, Storable {
    static let name = "gauge"
    var sum = 0

    mutating func apply(_ command: Int, at context: ApplyContext) { sum = command }
  }

  /// Responds with the versions that wrote its snapshot and its commands.
  struct CounterV2: StateMachine, Codable, Storable {
    struct Command: Storable {
      var writer: Int?

      init() {}
      init(decoding bytes: [UInt8]) { writer = WriterVersion.current }
      func encode(into bytes: inout [UInt8]) {}
    }

    static let name = "counter"
    static let version = 2
    var writers: [Int] = []

    init() {}
    init(from decoder: any Decoder) { writers = [-(decoder.writerVersion ?? 0)] }

    mutating func apply(_ command: Command, at context: ApplyContext) -> [Int] {
      writers.append(command.writer ?? 0)
      return writers
    }
  }

  struct Toolbox: StateMachine, Codable, Storable {
    enum Problem: Error { case unknown(Set<String>) }
    var names: Set<String> = []
    var dice = 0

    mutating func apply(_ command: String, at context: ApplyContext) throws -> [String]? {
      switch command {
      case "sleep": Thread.sleep(forTimeInterval: 0.11)
      case "dice": dice = .random(in: 0 ... .max)
      case "throw": throw Problem.unknown(["a", "b", "c"])
      default: return names.insert(command).inserted ? [command] : nil
      }
      return nil
    }
  }

  private let root = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  private let logLines = LogRecorder()

  init() throws {
    try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
  }

  deinit { try? FileManager.default.removeItem(atPath: root) }

  private func start(
    _ machine: any StateMachine.Type,
    id: MemberID = 1,
    cluster: RoostClusterID = 1
  ) async throws -> ClusterNode {
    var configuration = NodeConfiguration(
      id: id,
      cluster: cluster,
      peers: [id: "unix:\(root)/\(id).sock"],
      dataDirectory: "\(root)/\(id)"
    )
    configuration.startMode = id == 1 ? .bootstrap : .join
    configuration.stateMachine = machine
    configuration.limits.segmentBytes = 16 << 20
    configuration.log = { [weak self] _, line in self?.logLines.add(line) }
    configuration.trace = { [weak self] in self?.recordTrace($0) }
    return try await ClusterNode(configuration)
  }

  private func recordTrace(_ trace: NodeRequestTrace) {
    logLines.add("traced \(trace.operation) \(trace.error?.rawValue ?? "ok")")
  }

  private func hasLogged(_ text: String) -> Bool {
    logLines.contains(text)
  }

  @Test func appliedCommandsFollowInitialStateAndReportGaps() async throws {
    let node = try await start(Counter.self)
    let counter = Replicated<Counter>(on: try node.client(.patient()))
    try await counter.apply(1)
    let commands = try await node.appliedCommands(of: Counter.self)
    let small = try await node.appliedCommands(of: Counter.self, bufferLimit: 1)
    try await counter.apply(2)
    await #expect(throws: Counter.Problem.negative) { try await counter.apply(-1) }
    await #expect(throws: NodeError.self) { try await node.appliedCommands(of: Gauge.self) }
    await node.stop()

    #expect(commands.initialState.sum == 1)
    var seen: [String] = []
    for try await applied in commands { seen.append("\(applied.command) \(applied.result)") }
    #expect(seen.count == 2 && seen[0] == "2 success()" && seen[1].hasPrefix("-1 failure"))
    await #expect(throws: NodeError.self) {
      for try await applied in small { #expect(applied.command == 2) }
    }
  }

  @Test func applyMayReturnNilThrowAnyErrorAndIsTimed() async throws {
    let node = try await start(Toolbox.self)
    let toolbox = Replicated<Toolbox>(on: try node.client(.patient()))
    #expect(try await toolbox.apply("a") == ["a"])
    #expect(try await toolbox.apply("a") == nil)
    let error = await #expect(throws: RoostError.self) { try await toolbox.apply("throw") }
    #expect(error?.code == .commandFailed)
    #expect(error?.description == "the command failed: Problem.unknown")
    try await toolbox.apply("sleep")
    #expect(hasLogged("slow apply: a command in log entry"))
    await node.stop()
  }

  @Test(arguments: [false, true])
  func nameProtectsDataFromOtherStateMachine(savesSnapshot: Bool) async throws {
    let node = try await start(Counter.self)
    try await Replicated<Counter>(on: node.client(.patient())).apply(1)
    let rejection = await #expect(throws: RoostError.self) {
      try await Replicated<Gauge>(on: node.client(.patient())).apply(5)
    }
    #expect(rejection?.code == .incompatible)
    if savesSnapshot { try await node.saveSnapshot() }
    await node.stop()
    let error = await #expect(throws: NodeError.self) { try await start(Gauge.self) }
    #expect(error?.description.contains("'counter', but this node runs 'gauge'") == true)
  }

  @Test func decodersReceiveWritersVersion() async throws {
    let old = try await start(Counter.self)
    try await Replicated<Counter>(on: old.client(.patient())).apply(1)
    let index = try await old.saveSnapshot()
    #expect(try await old.saveSnapshot() >= index)
    try await Replicated<Counter>(on: old.client(.patient())).apply(1)
    await old.stop()
    let failure = await #expect(throws: NodeError.self) { try await old.saveSnapshot() }
    #expect(failure?.code == .stopped)
    let new = try await start(CounterV2.self)
    #expect(
      try await Replicated<CounterV2>(on: new.client(.patient())).apply(.init()) == [-1, 1, 2]
    )
    await new.stop()
  }

  @Test func growsToThreeMembersAndReportsLeadership() async throws {
    let nodes = [
      try await start(Counter.self), try await start(Counter.self, id: 2),
      try await start(Counter.self, id: 3), try await start(Counter.self, id: 4, cluster: 9),
    ]
    let cluster = try nodes[0].client(.patient())
    try await Replicated<Counter>(on: cluster).apply(7)
    let error = await #expect(throws: RoostError.self) {
      try await cluster.admin.change([MembershipUpdate(2, .voter, address: nodes[1].address)])
    }
    #expect(error?.description.contains("missing incarnation") == true)
    for address in [nodes[3].address, "unix:\(root)/nobody.sock"] {
      await #expect(throws: RoostError.self) {
        try await cluster.admin.addMember(at: address, within: .seconds(1))
      }
    }
    for id in [2, 2, 3] {
      #expect(try await cluster.admin.addMember(at: nodes[id - 1].address).rawValue == UInt64(id))
    }
    try await eventually { await nodes[2].withLocalState(of: Counter.self) { $0.sum } == 7 }

    let changes = nodes[2].leadership
    // A transfer is abandoned if it takes longer than an election timeout.
    try await eventually { (try? await cluster.admin.transferLeadership(to: 3)) != nil }
    // Likewise, a removal is refused if node 1 has been silent for that long.
    try await eventually { (try? await cluster.admin.removeMember(2)) != nil }
    for node in nodes { await node.stop() }
    var seen: [NodeLeadership] = []
    for await leadership in changes { seen.append(leadership) }
    #expect(seen.contains { $0.isLeader && $0.leader == 3 })
    #expect(seen.last?.isLeader == false && Set(seen).count > 1)
  }

  @Test(.slow, arguments: [0, 1]) func removalEndsCallsOfInProcessClients(index: Int) async throws {
    let nodes = [try await start(Counter.self), try await start(Counter.self, id: 2)]
    let clients = try nodes.map { try $0.client(.patient()) }
    let cluster = clients[index]
    let other = clients[1 - index]
    try await eventually { nodes[1].readiness == .notMember }
    let earlyWrite = Task { try await clients[1].put("early", 1) }
    try await clients[0].admin.addMember(at: nodes[1].address)
    _ = try await earlyWrite.value
    _ = try await other.acquire("taken")
    let grant = try await cluster.acquire("held")
    let watch = try await cluster.watch(as: Int.self)
    let mirror = try await cluster.mirror(as: Int.self)
    var calls = [
      Task { _ = try await cluster.acquire("taken") }, Task { for try await _ in watch {} },
      Task { try await mirror.wait { _ in false } },
    ]
    async let loss = cluster.loss(of: grant)

    try await eventually { (try? await other.admin.removeMember(index == 0 ? 1 : 2)) != nil }
    try await eventually { nodes[index].readiness == .removed }
    calls += [Task { try await cluster.put("late", 1) }, Task { _ = try nodes[index].client() }]
    for call in calls {
      let error = await #expect(throws: RoostError.self) { try await call.value }
      #expect(error?.code == .closed)
      #expect(error?.description == "this node was removed from the cluster")
    }
    #expect(await loss == .nodeRemoved)
    let metric = await nodes[index].metrics().first {
      $0.name == "roost_readiness" && $0.value == 1
    }
    #expect(metric?.labels == ["state": "removed"])
    for node in nodes { await node.stop() }
  }

  @Test(.slow) func readinessReportsBlockedThread() async throws {
    let node = try await start(Counter.self)
    try await eventually { node.readiness == .ready }
    let events = node.events
    let deadline = ContinuousClock.now + patience
    await node.withLocalState(of: Counter.self) { _ in
      while node.readiness != .stuck, .now < deadline { Thread.sleep(forTimeInterval: 0.01) }
    }
    try await eventually { node.readiness == .ready }
    await node.stop()
    var seen: [NodeReadiness] = []
    for await case .readiness(let readiness) in events { seen.append(readiness) }
    #expect(seen.contains(.stuck) && seen.last == .stopped, "\(seen)")
  }

  // Invariants: M6.
  @Test func detectsStatesThatDifferDespiteEqualResponses() async throws {
    let nodes = [try await start(Toolbox.self), try await start(Toolbox.self, id: 2)]
    let cluster = try nodes[0].client(.patient())
    try await cluster.admin.addMember(at: nodes[1].address)
    try await Replicated<Toolbox>(on: cluster).apply("dice")
    try await eventually { hasLogged("Check that the application's state machine is determin") }
    let observer = try ClusterClient(.patient(nodes.map(\.address)))
    try await eventually { await observer.admin.status().compactMap(\.status).divergent == [1, 2] }
    for node in nodes {
      var configuration = ClientConfiguration()
      configuration.timeout = .milliseconds(300)
      let client = try node.client(configuration)
      try await eventually {
        do { _ = try await client.count() } catch {
          return (error as? RoostError)?.code == .diverged
        }
        return false
      }
    }
    for node in nodes { await node.stop() }
  }

  @Test func reportsMetricsAndTraces() async throws {
    let node = try await start(Counter.self)
    let cluster = try node.client(.patient())
    for _ in 0..<2 { _ = try await cluster.create("k", 1) }
    let metrics = await node.metrics()
    await node.stop()
    #expect(metrics.contains { $0.name == "roost_keys" && $0.value == 1 && !$0.isCumulative })
    #expect(metrics.contains { $0.labels == ["kind": "write", "le": "+Inf"] && $0.value >= 2 })
    #expect(hasLogged("traced write ok") && hasLogged("traced write conditionFailed"))
  }

  @Test func startCanBeCancelledWhileDirectoryIsLocked() async throws {
    let node = try await start(Counter.self)
    let second = Task { try await start(Counter.self) }
    try await eventually { hasLogged("to unlock") }
    second.cancel()
    await #expect(throws: CancellationError.self) { try await second.value }
    await node.stop()
  }

  @Test func addMemberWaitsForNodeToStart() async throws {
    let first = try await start(Counter.self)
    let cluster = try first.client(.patient())
    async let id = cluster.admin.addMember(at: "unix:\(root)/2.sock")
    try await Task.sleep(for: .milliseconds(300))
    let second = try await start(Counter.self, id: 2)
    #expect(try await id == 2)
    for node in [first, second] { await node.stop() }
  }

  @Test func stopWaitsForClosuresOfItsClients() async throws {
    let node = try await start(Counter.self)
    var configuration = ClientConfiguration.patient()
    configuration.shutdownTimeout = patience
    let cluster = try node.client(configuration)
    var revision: StoreRevision?
    _ = try? await cluster.withLock("l") { grant in
      Task.detached { await node.stop() }
      try? await Task.sleep(for: patience)
      revision = try await Task { try await cluster.put("k", 1, under: grant) }.value
    }
    try await node.run()
    #expect(revision == 2)
  }

  @Test func stoppedNodeCreatesNoClients() async throws {
    let node = try await start(Counter.self)
    await node.stop()
    #expect(throws: RoostError(.closed, "the node has stopped or is stopping")) {
      try node.client()
    }
  }
}

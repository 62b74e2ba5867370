import RoostBase
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRaft
import RoostRedis
import RoostReplica
import RoostServer
import RoostSimulation
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests every condition of a node against the clients of every protocol.
@Suite struct ServiceStateTests {
  enum Condition: Int, CaseIterable {
    case healthy, cutOff, leaderCutOff, halted, stuck, diverged, removed, empty
  }

  private static let readiness: [ReadinessCode] = [
    .ready, .noLeader, .noLeader, .halted, .stuck, .diverged, .removed, .notMember,
  ]

  /// The outcome of a new call within a second, with a column for each condition.
  ///
  /// A call gets its result (`ok`) or an `error`, still `waits`, or has its connection `closed`.
  private static let calls = """
                               healthy cutOff leader halted stuck  diverged removed empty
    native read:               ok      error  error  error  error  error    error   error
    native write:              ok      error  error  error  error  error    error   error
    native renewal:            ok      error  error  error  error  error    error   error
    native release:            ok      error  error  error  ok     error    error   error
    native local read:         ok      ok     ok     ok     ok     error    error   error
    native status:             ok      ok     ok     ok     ok     ok       ok      ok
    native probe:              ok      error  error  error  error  error    error   error
    HTTP read:                 ok      error  error  error  error  error    error   error
    HTTP write:                ok      error  error  error  error  error    error   error
    HTTP local read:           ok      ok     ok     ok     ok     error    error   error
    HTTP metrics:              ok      ok     ok     ok     ok     ok       ok      ok
    gateway read:              ok      waits  waits  error  error  error    error   error
    gateway write:             ok      waits  waits  error  error  error    error   error
    gateway local read:        ok      ok     ok     ok     ok     error    error   error
    gateway local transaction: ok      ok     ok     ok     ok     error    error   error
    gateway transaction:       ok      waits  waits  error  error  error    error   error
    gateway read with leader:  ok      error  error  error  error  error    error   error
    gRPC handshake:            ok      ok     ok     ok     closed closed   closed  closed
    Redis read:                ok      closed closed closed closed closed   closed  closed
    Redis write:               ok      closed closed closed closed closed   closed  closed
    Redis ping:                ok      ok     ok     ok     ok     ok       ok      ok
    """

  /// Whether an existing stream `stays`, or ends `early` (within 8 s) or `late` (within 13 s).
  private static let streams = """
                               healthy cutOff leader halted stuck  diverged removed
    HTTP watch:                stays   late   late   late   late   late     early
    gateway watch:             stays   stays  stays  stays  stays  late     early
    gateway watch with leader: stays   early  early  early  late   late     early
    gateway lock with leader:  stays   stays  stays  stays  late   late     early
    gRPC handshake:            stays   stays  stays  stays  late   late     early
    gRPC watch with leader:    stays   early  early  early  late   late     early
    Redis subscription:        stays   late   late   late   late   late     early
    Redis pop:                 stays   late   late   late   late   late     early
    Redis ping:                stays   stays  stays  stays  stays  stays    stays
    """

  private let network: ServerNetwork

  init() throws {
    network = try ServerNetwork(configure: Self.configure)
    try network.createCluster()
    try network.execute(.put("k"))
    try network.execute(.put("l/holder"))
    try network.execute(.grantNamedLease(id: 7, ttl: 600_000))
    network.turnInterval = .milliseconds(25)
  }

  private static func configure(_ settings: inout ServerSettings) {
    settings.frontends = [.http(routes: [.etcdGateway]), .etcd, .redis]
  }

  // Invariants: I16.
  @Test(arguments: Condition.allCases)
  func clientsLeaveOnlyIfAnotherNodeMayServeThem(condition: Condition) throws {
    let node: UInt64 = condition == .leaderCutOff ? 1 : 2
    let streams = try open(Self.streams, for: condition, on: node)
    try network.run(for: .seconds(1))
    let keyCount = network[3].state.status.keys
    try cause(condition, on: node)
    for (seconds, endings) in [(7, ["early"]), (6, ["early", "late"])] {
      try network.run(for: .seconds(seconds))
      for (name, id, expected) in streams {
        let hasEnded = ["error", "closed"].contains(try outcome(of: name, id, on: node))
        #expect(hasEnded == endings.contains(expected), "\(name)")
      }
    }
    #expect(network[3].state.status.keys == keyCount, "the lock's waiter must keep its key")
    try checkCalls(for: condition, on: node)
    guard [.cutOff, .leaderCutOff, .stuck, .diverged].contains(condition) else { return }
    network.frozen = []
    network.hungDisks = []
    try network.run(for: .seconds(4))
    try checkCalls(for: .healthy, on: node)
    for (name, id, expected) in streams where expected == "stays" {
      #expect(network[node].server.hasConnection(id), "\(name)")
    }
  }

  @Test func gatewayWatchLeavesNodeThatIsStuckWithFullDisk() throws {
    let id = try connect("gateway watch", to: 2)
    network[2].disk.capacity = network[2].disk.usedByteCount
    try network.run(for: .seconds(6))
    try cause(.stuck, on: 2)
    try network.run(for: .seconds(13))
    #expect(!network[2].server.hasConnection(id))
    #expect(network[2].server.replica.readiness == .diskFull)
  }

  @Test func laggingFollowerRefusesOnlyWritesFromItsOwnProcess() throws {
    network.slowLinks[2] = 24
    try network.run(for: .seconds(10))
    try #require(network[2].server.replica.readiness == .lagging)
    let calls = try [
      ("native renewal", ConnectionSource.thisProcess), ("native release", .thisProcess),
      ("native renewal", .loopback),
    ].map { ($0, try connect($0, to: 2, from: $1)) }
    try network.run(for: .milliseconds(100))
    network.slowLinks = [:]
    try network.run(for: .seconds(1))
    #expect(try calls.map { try outcome(of: $0, $1, on: 2) } == ["error", "ok", "ok"])
    #expect(network[2].server.replica.readiness == .ready)
  }

  @Test func joiningNodeIsNotRemovedByReplayingItsOldRemoval() throws {
    // The node receives one entry per turn.
    var raft = RaftConfiguration()
    raft.messageByteLimit = 1
    raft.inFlightMessageLimit = 1
    let network = try ServerNetwork(count: 2, raft: raft)
    try network.createCluster()
    try network.start(3)
    let address = Array(network[3].address.utf8)
    let incarnation = network[3].consensus.incarnation.rawValue
    let addition = MemberUpdate(NodeID(3), .learner, incarnation: incarnation, address: address)
    network.frozen = [3]
    for update in [addition, MemberUpdate(NodeID(3), .removed), addition] {
      try network.change(update)
    }
    network.frozen = []
    var didReplayRemoval = false
    try network.run(for: .seconds(3)) { host in
      #expect(!host.server.replica.wasRemoved)
      if host.server.replica.isNonMember, host.consensus.membership.version > 2 {
        didReplayRemoval = true
      }
    }
    #expect(didReplayRemoval)
    #expect(network[3].server.replica.readiness == .ready)
  }

  @Test func waitersThatWakeWhileNodeCatchesUpSucceed() throws {
    let waiters = try ["gateway lock with leader", "Redis pop"].map { ($0, try connect($0, to: 2)) }
    try network.run(for: .seconds(1))
    try cause(.stuck, on: 2)
    _ = try connect("Redis push", to: 1)
    try network.execute(.operation(.delete(Delete(key: Array("l/holder".utf8)))))
    try network.run(for: .seconds(3))
    try checkCalls(for: .stuck, on: 2)
    network.hungDisks = []
    try network.run(for: .seconds(3))
    for (name, id) in waiters { #expect(try outcome(of: name, id, on: 2) == "ok", "\(name)") }
  }

  @Test func followerRetriesWritesThatStoppingLeaderRejects() throws {
    let names = ["gateway write", "HTTP write", "Redis write"]
    for isStopping in [false, true] {
      let ids = try names.map { try connect($0, to: 3) }
      if isStopping { network[1].server.beginShutdown() }
      try network.run(for: .seconds(2))
      for (name, id) in zip(names, ids) { #expect(try outcome(of: name, id, on: 3) == "ok") }
    }
  }

  /// Regression test: a leader kept listening, but closed new gRPC connections while it waited.
  @Test func stoppingNodeWaitsForClientsOnlyWhileAnotherMemberLeads() throws {
    // This client never acknowledges the shutdown.
    _ = try connect("gRPC handshake", to: 1)
    try network.run(for: .milliseconds(100))
    network.frozen = [2, 3]
    network[1].server.beginShutdown()
    let newcomer = try connect("gRPC handshake", to: 1)
    try network.run(for: .milliseconds(50))
    #expect(try outcome(of: "gRPC handshake", newcomer, on: 1) == "ok")
    network.frozen = []
    try network.run(for: .seconds(1))
    let successor = network[1].server.replica.leader.rawValue
    try #require(successor > 1 && !network[1].server.isStopped)
    // The node is elected again, because it is the only eligible target.
    network.frozen = [5 - successor]
    try network.run(for: .seconds(1))
    _ = network[successor].server.replica.transferLeadership(now: network[successor].server.now)
    try network.run(for: .seconds(1))
    #expect(network[1].server.isStopped)
  }

  /// Regression test: the node exited before it had retried the writes that its handover failed.
  // Invariants: H7.
  @Test func stoppingLeaderAnswersWritesThatItsSuccessorCommits() throws {
    let names = ["gateway write", "HTTP write", "Redis write"]
    for name in names { _ = try connect(name, to: 1) }
    try network.run(for: .seconds(1))
    // Only the successor can store the writes, so they commit after the handover.
    network.hungDisks = [1, 3]
    network.turnInterval = .milliseconds(2)
    let ids = try names.map { try connect($0, to: 1) }
    try network.run(for: .milliseconds(75))
    network[1].server.beginShutdown()
    for _ in 0..<100 where network[1].consensus.isLeader { try network.run(for: .milliseconds(2)) }
    network.hungDisks = []
    for _ in 0..<100 where !network[1].server.isStopped { try network.run(for: .milliseconds(2)) }
    #expect(network[1].server.isStopped)
    for (name, id) in zip(names, ids) { #expect(try outcome(of: name, id, on: 1) == "ok") }
  }

  /// A client resends its commands after a lost connection, but not after an error.
  @Test func stoppingNodeClosesRedisConnectionsWithoutReply() throws {
    // A write that can't commit keeps the node from exiting at once.
    network.hungDisks = [1, 2, 3]
    _ = try connect("native write", to: 2)
    try network.run(for: .milliseconds(100))
    network[2].server.beginShutdown()
    try network.run(for: .milliseconds(100))
    for name in ["Redis read", "Redis write", "Redis pop"] {
      let id = try connect(name, to: 2)
      try network.run(for: .milliseconds(100))
      #expect(try outcome(of: name, id, on: 2) == "closed" && network[2].output[id] == nil)
    }
    #expect(!network[2].server.isStopped)
  }

  @Test func everyMemberReportsIdentityAsEtcdClusterID() throws {
    let identity = network[1].consensus.membership.identity
    for node in UInt64(1)...3 {
      let id = try connect("gateway read", to: node)
      try network.run(for: .seconds(1))
      let response = String(decoding: network[node].output[id] ?? [], as: UTF8.self)
      #expect(response.contains(#""cluster_id":"\#(identity.rawValue)""#), "\(response)")
    }
  }

  private func checkCalls(for condition: Condition, on node: UInt64) throws {
    let calls = try open(Self.calls, for: condition, on: node)
    try network.run(for: .seconds(1))
    #expect(network[node].server.replica.readiness == Self.readiness[condition.rawValue])
    for (name, id, expected) in calls {
      #expect(try outcome(of: name, id, on: node) == expected, "\(name) while \(condition)")
    }
  }

  private func cause(_ condition: Condition, on node: UInt64) throws {
    switch condition {
    case .healthy: break
    case .cutOff, .leaderCutOff: network.frozen = [3 - node, 3]
    case .halted:
      let index = LogIndex(network[1].consensus.lastIndex.rawValue + 1)
      for host in network.hosts.values { host.server.replica.haltBeforeEntry(at: index) }
    case .stuck:
      network.hungDisks = [node]
      // A follower applies entries that it hasn't stored, until the leader stops sending them.
      for _ in 0..<RaftConfiguration().inFlightMessageLimit + 2 {
        _ = try connect("native write", to: 1)
        try network.run(for: .milliseconds(75))
      }
    case .diverged:
      // The disk keeps the repair from finishing.
      network.hungDisks = [node]
      let now = network[node].server.now
      _ = network[node].server.replica.repairCorruptState(now: now)
    case .removed: try network.change(MemberUpdate(NodeID(node), .removed))
    case .empty:
      network.stop(node)
      try network.start(node, configure: Self.configure)
    }
  }

  // MARK: Clients

  /// Starts the client of each row that has a cell for `condition`.
  private func open(
    _ table: String,
    for condition: Condition,
    on node: UInt64
  ) throws -> [(name: String, id: ConnectionID, expected: String)] {
    try table.split(separator: "\n").dropFirst().compactMap { row in
      let parts = row.split(separator: ":").map(String.init)
      let cell = parts[1].split(separator: " ").dropFirst(condition.rawValue).first
      return try cell.map { (parts[0], try connect(parts[0], to: node), String($0)) }
    }
  }

  private func connect(
    _ name: String,
    to node: UInt64,
    from source: ConnectionSource = .loopback
  ) throws -> ConnectionID {
    let accepted = network[node].server.didAccept(from: source)
    let id = try #require(accepted)
    network.write(request(name), to: node, over: id)
    return id
  }

  private func request(_ name: String) -> [UInt8] {
    func http(_ line: String, _ body: String = "") -> [UInt8] {
      let leader = name.hasSuffix("with leader") ? "Grpc-Metadata-Hasleader: true\r\n" : ""
      let headers = "Host: localhost\r\n\(leader)Content-Length: \(body.count)\r\n"
      return Array("\(line) HTTP/1.1\r\n\(headers)\r\n\(body)".utf8)
    }
    let hello = Hello(role: .client, cluster: .zero).encoded()
    switch name {
    case "native read": return hello + .gets("k")
    case "native write": return hello + .frame(.request, 1, network.request(.put("k")).encoded())
    case "native renewal":
      return hello + .frame(.request, 1, network.request(.renewLeases([7])).encoded())
    case "native release":
      return hello + .frame(.request, 1, network.request(.forceRelease([1])).encoded())
    case "native local read": return hello + .gets("k", level: .serializable)
    case "native status": return hello + .frame(.status, 1, [])
    case "native probe": return hello + .frame(.status, 0, [])
    case "HTTP read": return http("GET /v1/keys/k")
    case "HTTP write": return http("PUT /v1/keys/k", "v")
    case "HTTP local read": return http("GET /v1/keys/k?local")
    case "HTTP metrics": return http("GET /metrics")
    case "HTTP watch": return http("GET /v1/watch?prefix=w")
    case "gateway read": return http("POST /v3/kv/range", #"{"key":"aw=="}"#)
    case "gateway write": return http("POST /v3/kv/put", #"{"key":"aw=="}"#)
    case "gateway local read", "gateway read with leader":
      return http("POST /v3/kv/range", #"{"key":"aw==","serializable":true}"#)
    case "gateway transaction", "gateway local transaction":
      let read = #""request_range":{"key":"aw==","serializable":true}"#
      let operation = name.contains("local") ? read : #""request_put":{"key":"aw=="}"#
      return http("POST /v3/kv/txn", #"{"success":[{\#(operation)}]}"#)
    case "gateway watch", "gateway watch with leader":
      return http("POST /v3/watch", #"{"create_request":{"key":"dw=="}}"#)
    case "gateway lock with leader":
      return http("POST /v3/lock/lock", #"{"name":"bA==","lease":7}"#)
    case "gRPC handshake": return GRPCFrames.preface(window: 65_535)
    case "gRPC watch with leader":
      let create = GRPCFrames.message(GRPCFrames.field(1, GRPCFrames.field(1, "w")))
      return GRPCFrames.preface(window: 65_535) + GRPCFrames.calls(.watch, create)
    case "Redis read": return Array("STRLEN k\r\n".utf8)
    case "Redis write": return Array("SET k v\r\n".utf8)
    case "Redis push": return Array("RPUSH jobs a\r\n".utf8)
    case "Redis ping": return Array("PING\r\n".utf8)
    case "Redis subscription": return Array("SUBSCRIBE news\r\n".utf8)
    case "Redis pop": return Array("BLPOP jobs 0\r\n".utf8)
    default: preconditionFailure("unknown client '\(name)'")
    }
  }

  private func outcome(of name: String, _ id: ConnectionID, on node: UInt64) throws -> String {
    guard network[node].server.hasConnection(id) else { return "closed" }
    guard let bytes = network[node].output[id] else { return "waits" }
    guard name.hasPrefix("native") else {
      let text = String(decoding: bytes, as: UTF8.self)
      if text.hasPrefix("HTTP/1.1 503") || text.contains("etcdserver: no leader") { return "error" }
      let isOtherError =
        text.hasPrefix("HTTP") && !text.hasPrefix("HTTP/1.1 2") || text.first == "-"
      return isOtherError ? text : "ok"
    }
    let body = Array(bytes.dropFirst(HelloReply.byteCount + FrameHeader.byteCount))
    guard !body.isEmpty else { return "waits" }
    if name == "native status" {
      return (try? NodeStatus(decodingAll: body)) == nil ? "error" : "ok"
    }
    if (try? Failure(decodingAll: body))?.code == .lockNotHeld { return "ok" }
    guard name == "native probe" else { return body.starts(with: [0, 0]) ? "ok" : "error" }
    // A native client leaves once the reported time exceeds 3 s.
    return try NodeStatus(decodingAll: body).nanosecondsSinceContact < 3_000_000_000
      ? "ok" : "error"
  }
}

import RoostBase
import RoostCodec
import RoostEtcd
import RoostFuzzer
import RoostReplica
@testable import RoostServer
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests the shares of the memory for connections.
@Suite struct ClientMemoryTests {
  private static let limit = 1 << 20
  private var node: SingleNode

  init() throws {
    node = try SingleNode(users: ["reader": ["read a", "read redis/"], "app": ["write a"]]) {
      $0.maxClientStateBytes = Self.limit
      $0.maxClientBufferBytes = Self.limit
    }
  }

  /// Requests watches with 16 KB of bounds each, and returns their errors.
  private mutating func watch(_ count: UInt64, on id: ConnectionID) throws -> [ErrorCode?] {
    let key = [UInt8](repeating: 97, count: 8000)
    let frames = (1...count).flatMap { watch -> [UInt8] in
      let request = WatchRequest(watch: watch, range: KeyRange(from: key, to: key + [1]))
      return .frame(.watch, watch, request.encoded())
    }
    return try node.exchange(frames, on: id).map(\.errorCode)
  }

  // Invariants: I5.
  @Test mutating func rejectsWatchesBeyondUsersShare() throws {
    let ids = try ["reader", "app", "root"].map { try node.connect(as: $0) }
    let errors = try ids.map { try watch(30, on: $0) }
    #expect(errors.map { $0.count { $0 == nil } } == [23, 6, 1])
    #expect(errors.map { Set($0.compactMap(\.self)) }[1...] == [[.quotaExceeded], [.limitReached]])
    #expect(try node.exchange(node.frame(.put("a")), on: ids[1]).map(\.errorCode) == [nil])
    #expect(node.driver.closed.isEmpty)
    for id in ids { node.driver.node.disconnect(id) }
    node.wait(seconds: 1)
    #expect(node.driver.server.memory.ledger.stateByteCount == Server.connectionByteCount)
  }

  // Invariants: I5.
  @Test(.slow, arguments: [false, true])
  mutating func smallRequestsThatExpandCannotOverfillPool(isFirstRequest: Bool) throws {
    node = try SingleNode(users: ["reader": ["read a"], "app": ["write a"]]) {
      $0.maxClientBufferBytes = Self.limit
    }
    try node.run(.put("a", byteCount: 300_000))
    let range = #"{"request_range":{"key":"YQ=="}}"#
    let ranges = repeatElement(range, count: 120).joined(separator: ",")
    func post(_ body: String) -> String {
      "POST /v3/kv/txn HTTP/1.1\r\nHost: localhost\r\nAuthorization: reader\r\n"
        + "Content-Length: \(body.utf8.count)\r\n\r\n\(body)"
    }
    let crowd = try (0..<200).map { _ in try node.open(sending: isFirstRequest ? "" : post("{}")) }
    node.settle()
    node.driver.blockedConnections = Set(crowd)
    for id in crowd {
      node.driver.receive(
        Array(post(#"{"success":[\#(ranges)],"failure":[\#(ranges)]}"#).utf8),
        on: id
      )
      node.settle()
    }
    #expect(
      (Self.limit...6 * Self.limit).contains(node.driver.server.memory.ledger.bufferByteCount)
    )
    #expect(try node.exchange(node.frame(.put("a")), on: node.connect(as: "app")).count == 1)
  }

  // Invariants: I5.
  @Test(.slow) mutating func trickleReadersCannotHoldUpAnotherUsersEvents() throws {
    try node.run(.put("a", byteCount: 700_000))
    let watcher = try node.connect(as: "root")
    let request = WatchRequest(watch: 1, range: .all)
    _ = try node.exchange(.frame(.watch, 1, request.encoded()), on: watcher)
    let readers = try (0..<3).map { _ in try node.connect(as: "reader") }
    node.driver.blockedConnections = Set(readers)
    for id in readers { _ = try node.exchange(.gets("a"), on: id) }
    for second in 1...30 {
      if second == 15 {
        #expect(node.driver.closed.isEmpty, "no event has been waiting")
        try node.run(.put("b", byteCount: 100_000))
      }
      for id in readers { node.driver.node[id].readLimit = second }
      node.wait(seconds: 1)
    }
    #expect(try node.takeFrames(.event, on: watcher).count == 1)
  }

  #if INJECTED_BUGS
  @Test(arguments: [true, false])
  mutating func unchargedMemoryCostsConnectionsOfBusiestUserFirst(isCausedByClient: Bool) throws {
    try node.run(.put("a", byteCount: 100_000))
    let ids = try ["reader", "app", "root"].map { try node.connect(as: $0) }
    _ = try node.exchange(.gets("a", count: 2), on: ids[2])
    node.driver.server.replica.inject(ReplicaBug.responsesUncharged)
    node.driver.node.checksInvariants = false
    node.driver.blockedConnections = [ids[0]]
    _ = try node.exchange(.gets("a"), on: ids[0])
    #expect(node.driver.server.invariantViolation?.contains("is charged for 0") == true)
    let budget = MemoryBudget(processByteCount: 512 << 20)
    for round in 1...6 {
      // After the guard has backed off, it leaves new clients alone.
      if round == 5 { _ = try node.connect(as: "app") }
      let isFreed = isCausedByClient && !node.driver.server.hasConnection(ids[0])
      let byteCount = isFreed ? 40 << 20 : 450 << 20
      node.driver.server.shedUnaccountedMemory(processByteCount: byteCount, of: budget)
      node.settle()
      #expect(node.driver.closed == Array(ids.prefix(isCausedByClient ? 1 : round)))
    }
    #expect(node.driver.server.status()[.unaccountedMemoryEvictions] == (isCausedByClient ? 1 : 3))
  }
  #endif

  @Test mutating func userHasCeilingOnLargeNode() throws {
    node = try SingleNode(users: ["reader": ["read a"]]) { $0.maxUserStateBytes = 100_000 }
    let counts = try ["reader", "root"].map { user in
      try watch(10, on: node.connect(as: user)).count { $0 == nil }
    }
    #expect(counts == [3, 10])
  }

  @Test mutating func rejectsConnectionsBeyondUsersShare() throws {
    _ = try watch(30, on: node.connect(as: "reader"))
    let ids = try (0..<60).map { _ in try node.connect(as: "reader") }
    let other = try node.connect(as: "app")
    #expect([ids[59], other].map(node.driver.server.hasConnection) == [false, true])
  }

  @Test(arguments: ["GET", "WATCH", "SUBSCRIBE"])
  mutating func rejectsRedisStateBeyondUsersShare(command: String) throws {
    let name = String(repeating: "k", count: 8000)
    let commands = (0..<16).map { "\(command) \(name)\($0)\r\n" }.joined()
    let start = command == "GET" ? "AUTH reader\r\nMULTI\r\n" : "AUTH reader\r\n"
    let ids = try (0..<8).map { _ in try node.open(sending: start) }
    node.settle()
    let replies = ids.map { id in
      node.driver.receive(Array(commands.utf8), on: id)
      node.wait(seconds: 1)
      return node.takeText(on: id)
    }
    #expect([replies[0], replies[7]].map { $0.contains("memory for") } == [false, true])
    #expect(
      node.driver.server.memory.ledger.stateByteCount < Self.limit && node.driver.closed.isEmpty
    )
  }

  @Test mutating func closesOnlyUserThatOutgrowsItsShare() throws {
    let larger = try node.connect(as: "app")
    _ = try watch(20, on: larger)
    let ids = try (0..<60).map { _ in try node.connect(as: "reader") }
    let partial = Array(node.frame(.put("a", byteCount: 20_000)).prefix(15_000))
    for id in ids { _ = try node.exchange(partial, on: id) }
    #expect(node.driver.server.memory.ledger.stateByteCount <= Self.limit)
    #expect(!node.driver.closed.isEmpty && Set(node.driver.closed).isSubset(of: ids))
  }

  @Test mutating func growthAfterAdmissionLeavesRoomForOtherUsers() throws {
    let victim = try node.connect(as: "app")
    _ = try watch(4, on: victim)
    let ids = try (0..<56).map { _ in try node.connect(as: "reader") }
    let partial = Array(node.frame(.put("a", byteCount: 20_000)).prefix(15_000))
    for id in ids { _ = try node.exchange(partial, on: id) }
    #expect(try watch(1, on: node.connect(as: "app")) == [nil])
  }

  @Test mutating func oneUserCannotTakeAllLoans() throws {
    let ids = try (0..<12).map { _ in try node.connect(as: "reader") }
    let upload = node.frame(.put("a", byteCount: 1_000_000))
    for id in ids { node.driver.receive(Array(upload.prefix(900_000)), on: id) }
    node.settle()
    #expect(node.driver.server.memory.ledger.bufferByteCount < 4 * Self.limit)
    #expect(try node.exchange(upload, on: node.connect(as: "app")).map(\.errorCode) == [nil])
  }

  // Invariants: I5.
  @Test mutating func closesGRPCClientThatLeavesEndsOfResponsesUnread() throws {
    node = try SingleNode { $0.maxClientBufferBytes = Self.limit }
    try node.run(.put("k", byteCount: 1_000_000))
    let id = try node.open(sending: "")
    let get = GRPCFrames.message(GRPCFrames.field(1, "k"))
    let calls = GRPCFrames.calls(.range, get, count: 30)
    node.driver.receive(GRPCFrames.preface(window: 1_000_000) + calls, on: id)
    node.wait(seconds: 1)
    let byteCount = node.driver.takeSent(on: id).count
    #expect((2_000_000..<12_000_000).contains(byteCount))
    node.wait(seconds: 12)
    #expect(node.driver.closed == [id] && node.driver.server.memory.ledger.bufferByteCount == 0)
  }

  @Test(.slow) mutating func longTransactionsOfStalledGRPCClientTakeTurns() throws {
    node = try SingleNode()
    try node.run(.puts("j", count: 2000, byteCount: 300))
    let range = GRPCFrames.field(1, GRPCFrames.field(1, "j"), GRPCFrames.field(2, "k"))
    let get = GRPCFrames.field(2, GRPCFrames.field(1, GRPCFrames.field(1, "a")))
    let message = GRPCFrames.message(GRPCFrames.field(2, range), get.times(1000))
    let calls = GRPCFrames.calls(.transaction, message, count: 20)
    node.driver.receive(GRPCFrames.preface(window: 0) + calls, on: try node.open(sending: ""))
    node.wait(seconds: 1)
    #expect((1 << 20..<6 << 20).contains(node.driver.server.memory.ledger.bufferByteCount))
  }

  @Test func smallUserHasBufferRoomHoweverMuchOthersHold() {
    var pool = ClientMemoryPool(node.driver.server.settings)
    let ids = [1, 2].map { pool.account(of: MemoryLedger.User(id: $0, isAdmin: false)) }
    pool.add(MemoryCharge(account: ids[0], bufferByteCount: 4 * pool.limits.buffers))
    #expect(ids.map(pool.hasBufferRoom) == [false, true])
  }

  @Test mutating func demotedAdminLosesAdminShare() throws {
    try node.run(.user(.set(Array("app".utf8), [.admin])))
    let id = try node.connect(as: "app")
    try node.run(.user(.set(Array("app".utf8), [.read([])])))
    node.wait(seconds: 2)
    #expect(try watch(30, on: id).count { $0 == nil } == 23)
  }

  @Test mutating func rejectsURLWhoseParametersWouldOutweighItsCharge() throws {
    let query = String(repeating: "a&", count: 5000)
    let id = try node.open(sending: "GET /livez?\(query) HTTP/1.1\r\nHost: localhost\r\n\r\n")
    node.settle()
    #expect(node.takeText(on: id).contains("more than 32 parameters"))
  }

  @Test mutating func userThatFillsBuffersDoesNotDelayAnotherUsersLargeWrite() throws {
    try node.run(.put("a", byteCount: 300_000))
    let stalled = try (0..<12).map { _ in try node.connect(as: "reader") }
    node.driver.blockedConnections = Set(stalled)
    for id in stalled { _ = try node.exchange(.gets("a", count: 10), on: id) }
    let writer = try node.connect(as: "app")
    let write = node.frame(.put("a2", byteCount: 50_000))
    #expect(node.driver.server.memory.areBuffersFull)
    #expect(try node.exchange(write, on: writer).map(\.errorCode) == [nil])
  }

  @Test mutating func connectionStateGivesWayInsteadOfTriggeringBackstop() throws {
    let reader = try node.connect(as: "reader")
    let writer = try node.connect(as: "app")
    _ = try watch(30, on: reader)
    node.driver.server.didMeasureMemory(18_400_000, of: MemoryBudget(processByteCount: 20_000_000))
    node.settle()
    #expect(node.driver.server.replica.memoryPressure == .high && node.driver.closed == [reader])
    #expect(try node.exchange(node.frame(.put("a")), on: writer).map(\.errorCode) == [nil])
  }
}

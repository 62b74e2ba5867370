import RoostBase
import RoostFuzzer
import RoostRaft
import RoostReplica
@testable import RoostServer
import RoostStore
import RoostWire
import Testing

/// Tests the scheduling of many connections from strangers or from one user.
@Suite struct FloodTests {
  private static let handshakeByteCount = 64 << 10

  /// Runs a turn in which each read from `flood` costs a TLS handshake, and returns the reads.
  private static func turn(
    _ driver: inout ServerDriver,
    flood: [ConnectionID],
    nanoseconds: Int = 3_000_000,
    isAnswered: Bool = true
  ) -> [ConnectionID] {
    var reads: [ConnectionID] = []
    driver.node.turn { step, server in
      guard case .receive(let id, _) = step else { return }
      reads.append(id)
      guard flood.contains(id) else { return }
      server.didUseTLS(
        on: id,
        nanoseconds: nanoseconds,
        heldByteCount: handshakeByteCount,
        hasAnswered: isAnswered
      )
    }
    return reads
  }

  /// Accepts connections that have sent bytes which yield no plaintext.
  private static func accept(_ count: Int, on driver: inout ServerDriver) -> [ConnectionID] {
    let ids = (0..<count).map { _ in driver.node.connect() }
    for id in ids { driver.server.markReadable(id) }
    return ids
  }

  // Invariants: I2.
  @Test(arguments: [false, true])
  func handshakesTakeOnlyTheirShareOfTurns(isSplit: Bool) throws {
    var node = try SingleNode(users: ["app": ["write a"]])
    let user = try node.connect(as: "app")
    let flood = Self.accept(200, on: &node.driver)
    if isSplit { node.settle() }
    for id in flood { node.driver.server.markReadable(id) }
    let reads = (0..<40).flatMap { _ in
      node.driver.receive(.gets("a"), on: user)
      return Self.turn(&node.driver, flood: flood)
    }
    #expect((2...5).contains(reads.count { $0 != user }) && reads.count { $0 == user } >= 35)
  }

  @Test(arguments: [false, true])
  func healthCheckDoesNotWaitBehindHandshakes(isAnswered: Bool) throws {
    var node = try SingleNode(users: ["app": ["write a"]])
    let probe = try node.connect()
    let flood = Self.accept(100, on: &node.driver)
    for _ in 0..<10 {
      _ = Self.turn(&node.driver, flood: flood, nanoseconds: 0, isAnswered: isAnswered)
    }
    for id in flood { node.driver.server.markReadable(id) }
    node.driver.receive(.frame(.status, 0), on: probe)
    #expect((0..<2).flatMap { _ in Self.turn(&node.driver, flood: flood) }.contains(probe))
  }

  @Test func memberWithHintSkipsQueueOfStrangers() throws {
    var driver = ServerDriver(voters: [1, 2], incarnation: 9)
    driver.turn()
    let link = try #require(driver.dialed.first).id
    // Both members have the same incarnation here, so the hint for the peer is also this node's.
    let hint = try #require(driver.server.memberHint(for: link))
    var flood = Self.accept(100, on: &driver)
    let member = driver.node.connect()
    let impostor = driver.node.connect()
    driver.server.didPeek(at: ([22, 3] + hint + [0])[...], on: member)
    driver.server.didPeek(at: hint.dropLast(), on: impostor)
    for id in [member, impostor] { driver.server.markReadable(id) }
    flood += Self.accept(100, on: &driver) + [member, impostor]
    let reads = (0..<3).flatMap { _ in Self.turn(&driver, flood: flood) }
    #expect(reads.contains(member) && !reads.contains(impostor))
  }

  @Test func floodFromOneAddressDoesNotKeepOutAnother() throws {
    var driver = ServerDriver()
    let accepted = driver.server.didAccept(address: "10.0.0.2")
    let client = try #require(accepted)
    driver.server.markReadable(client)
    let flood = Self.accept(100, on: &driver) + [client]
    #expect((0..<3).flatMap { _ in Self.turn(&driver, flood: flood) }.contains(client))
  }

  @Test func strangersStayWithinTheirPartOfMemory() throws {
    var node = try SingleNode(users: ["app": ["write a"]]) { $0.maxUnauthenticatedBytes = 1 << 20 }
    let user = try node.connect(as: "app")
    let flood = Self.accept(100, on: &node.driver)
    for _ in 0..<200 {
      _ = Self.turn(&node.driver, flood: flood, nanoseconds: 100_000, isAnswered: false)
      try #require(node.driver.server.memory.ledger[.strangers].stateByteCount <= 1 << 20)
    }
    node.wait(seconds: 1)
    for id in [user, try node.connect(as: "app")] {
      #expect(try node.exchange(.gets("a"), on: id).map(\.errorCode) == [nil])
    }
  }

  @Test func unreadInputOfStrangersIsBoundedWithoutStoppingAdmissions() throws {
    var node = try SingleNode(users: ["app": ["write a"]]) { $0.maxUnauthenticatedBytes = 1 << 20 }
    let flood = Self.accept(13, on: &node.driver)
    for _ in 0..<20 { _ = Self.turn(&node.driver, flood: flood, nanoseconds: 0) }
    let put = Put(key: [97], value: [UInt8](repeating: 0, count: 50_000))
    let client = node.driver.node.connect(from: .loopback)
    let hello = Hello(role: .client, cluster: .zero).encoded()
    let login = [UInt8].frame(.authenticate, 1, Array("app".utf8))
    node.driver.receive(hello + login + node.frame(.operation(.put(put))), on: client)
    let queued = (0..<100).map { _ in node.driver.node.connect() }
    for id in queued {
      node.driver.server.didPeek(at: [22, 3], on: id)
      node.driver.receive([UInt8](repeating: 22, count: 100_000), on: id)
    }
    for _ in 0..<3 { node.driver.turn() }
    let unread = queued.reduce(0) { $0 + node.driver.node[$1].unsent.count }
    #expect((1 << 20...2 << 20).contains(unread))
    node.wait(seconds: 4)
    #expect(node.driver.server.replica.state.revision == Revision(2))
    #expect(node.driver.server.memory.ledger[.sockets].stateByteCount == 0)
  }

  @Test(arguments: [false, true])
  func strangerGetsAllOfLargeResponseOrIsReset(reads: Bool) throws {
    var node = try SingleNode(users: ["app": ["write a"]])
    node.driver.node.unacknowledgedByteCount = 50_000
    let id = try node.open(sending: "GET /v1/openapi.json HTTP/1.0\r\nHost: localhost\r\n\r\n")
    node.wait(seconds: 2)
    #expect(node.driver.server.memory.ledger[.sockets].stateByteCount == 50_000)
    if reads { node.driver.node.unacknowledgedByteCount = 0 }
    var limit = Int.max
    for _ in 0..<(reads ? 1 : 31) {
      node.driver.node.turn(after: .seconds(1)) { step, _ in
        if case .resetOnClose(id, let byteLimit) = step { limit = byteLimit }
      }
    }
    #expect(!node.driver.server.hasConnection(id) && limit < 50_000)
  }

  @Test func crowdMaySendLargeValuesWithItsLogins() throws {
    var node = try SingleNode(users: ["app": ["write a"]]) { $0.maxUnauthenticatedBytes = 1 << 20 }
    let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: app\r\n"
    let request = head + "Content-Length: 50000\r\n\r\n" + String(repeating: "x", count: 50_000)
    let crowd = try (0..<200).map { _ in try node.open(sending: request) }
    node.wait(seconds: 1)
    #expect(crowd.count { node.takeText(on: $0).hasPrefix("HTTP/1.1 200") } == crowd.count)
  }

  @Test func floodOfUnreadFramesDoesNotDelayUser() throws {
    var node = try SingleNode(users: ["app": ["write a"]]) { $0.maxUnauthenticatedBytes = 1 << 20 }
    let user = try node.connect(as: "app")
    let priorityFrame: [UInt8] = [0, 0, 5, 2, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1]
    let start = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8 + [0, 0, 0, 4, 0, 0, 0, 0, 0]
    let input = start + repeatElement(priorityFrame, count: 7000).joined()
    for _ in 0..<10 {
      for id in Self.accept(64, on: &node.driver) { node.driver.receive(input, on: id) }
      node.driver.receive(.gets("a"), on: user)
      #expect(Self.turn(&node.driver, flood: []).contains(user))
      #expect(node.driver.server.turnWork <= node.driver.server.maxTurnWork)
      #expect(node.driver.server.memory.ledger[.sockets].stateByteCount < 3 * 64 * input.count)
    }
  }

  @Test func crowdOfHandshakesTakesTurnsWithoutTimingOut() throws {
    var node = try SingleNode {
      $0.maxUnauthenticatedBytes = 1 << 20
      $0.handshakeTimeout = .milliseconds(200)
    }
    let crowd = Self.accept(100, on: &node.driver)
    // Each client takes 100 turns of a millisecond to finish its handshake.
    var started: [[ConnectionID]] = []
    for turn in 0..<1200 {
      started.append(Self.turn(&node.driver, flood: crowd, nanoseconds: 100_000))
      for id in turn < 100 ? [] : started[turn - 100] where node.driver.sent[id] == nil {
        node.driver.receive(Hello(role: .client, cluster: .zero).encoded(), on: id)
      }
    }
    #expect(
      crowd.allSatisfy { node.driver.server.hasConnection($0) && node.driver.sent[$0] != nil }
    )
  }

  @Test func spreadsClosingOfStrangersOverSeveralTurns() {
    var driver = ServerDriver()
    for _ in 0..<300 { _ = driver.node.connect() }
    let counts = [6, 1].map { (seconds: Int) in
      driver.turn(after: .seconds(seconds))
      return driver.closed.count
    }
    #expect(counts == [256, 300])
  }

  // Invariants: I4.
  @Test func userWithManyConnectionsDoesNotDelayAnother() throws {
    var node = try SingleNode(users: ["reader": ["read a"], "app": ["write a"]]) {
      $0.turnBudget = 200_000
    }
    let flood = try (0..<200).map { _ in try node.connect(as: "reader") }
    let writer = try node.connect(as: "app")
    // Any user can have its connections served as those that renew leases.
    for id in flood { _ = try node.exchange(node.frame(.renewLeases([1])), on: id) }
    for id in flood { node.driver.receive(.gets("a", count: 5), on: id) }
    node.driver.receive(node.frame(.put("a")), on: writer)
    node.driver.turn()
    #expect(try node.takeFrames(.reply, on: writer).count == 1)
    #expect(node.driver.sent[flood[100]] == nil)
  }
}

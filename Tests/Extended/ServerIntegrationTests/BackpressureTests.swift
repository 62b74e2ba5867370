import RoostBase
import RoostCodec
@testable import RoostServer
import RoostStore
import RoostWire
import RoostFuzzer
import TestSupport
import Testing

@Suite struct BackpressureTests {
  private static let valueSize = 300_000

  private static func node(poolSize: Int = 112 << 20) throws -> SingleNode {
    var node = try SingleNode(users: ["app": ["write a"]]) { $0.maxClientBufferBytes = poolSize }
    try node.run(.put("a", byteCount: valueSize))
    try node.run(.put("a-small"))
    return node
  }

  /// Regression test for simulator seed 33000993, in which the reply to every retry was dropped.
  @Test func sendsLargeReplyToRequestThatFillsPoolByItself() throws {
    var node = try Self.node(poolSize: 50_000)
    let id = try node.connect(as: "app")
    let value = [UInt8](repeating: 1, count: Self.valueSize)
    let put = Put(key: Array("a".utf8), value: value, options: WriteOptions(wantsPrevious: true))
    let request = node.frame(.operation(.put(put)))
    #expect(try node.exchange(request, on: id).map(\.errorCode) == [nil])
  }

  @Test(arguments: [ReadLevel.linearizable, .serializable])
  func producesRepliesOnlyAsClientReads(level: ReadLevel) throws {
    var node = try Self.node()
    let id = try node.connect(as: "app")
    node.driver.blockedConnections = [id]
    #expect(try node.exchange(.gets("a", count: 80, level: level), on: id).isEmpty)
    node.wait(seconds: 10)
    #expect(node.driver.server.clientMemoryByteCount < 2 * Self.valueSize)
    node.unblock(id)
    let replies = try node.exchange(on: id)
    #expect(replies.count == 80 && replies.allSatisfy { $0.errorCode == nil })
    #expect(node.driver.closed.isEmpty && node.driver.server.clientMemoryByteCount == 0)
  }

  @Test func closesClientThatMakesNoProgress() throws {
    var node = try Self.node()
    let id = try node.connect(as: "app")
    node.driver.blockedConnections = [id]
    _ = try node.exchange(.gets("a", count: 5), on: id)
    node.wait(seconds: 29)
    #expect(node.driver.closed.isEmpty)
    node.wait(seconds: 2)
    #expect(node.driver.closed == [id] && node.driver.server.clientMemoryByteCount == 0)
  }

  @Test func spreadsClosingOfStalledClientsOverSeveralTurns() throws {
    var node = try Self.node()
    try node.run(.put("a", byteCount: 1_500_000))
    let ids = try (0..<16).map { _ in try node.connect(as: "app") }
    node.driver.blockedConnections = Set(ids)
    for id in ids { _ = try node.exchange(.gets("a"), on: id) }
    node.driver.turn(after: .seconds(31))
    #expect(node.driver.closed.count == 12)
    node.wait(seconds: 1)
    #expect(node.driver.closed == ids)
  }

  // Invariants: I5.
  @Test func enforcesGlobalClientBufferLimit() throws {
    let poolSize = 1 << 20
    var node = try Self.node(poolSize: poolSize)
    let reader = try node.connect(as: "app")
    let stalled = try (0..<12).map { _ in try node.connect(as: "app") }
    node.driver.blockedConnections = Set(stalled)
    for id in stalled { _ = try node.exchange(.gets("a", count: 10), on: id) }
    let bound = poolSize + (1 + node.driver.server.settings.maxBufferLoans) * Self.valueSize
    #expect((poolSize...bound).contains(node.driver.server.clientMemoryByteCount))

    // Small requests are unaffected, and a large one waits until stalled clients are closed.
    let write = node.frame(.put("a2"))
    #expect(try node.exchange(.gets("a-small") + write, on: reader).map(\.errorCode) == [nil, nil])
    #expect(try node.exchange(.gets("a"), on: reader).isEmpty)
    node.wait(seconds: 12)
    #expect(try node.exchange(on: reader).map(\.errorCode) == [nil])
    #expect(Set(node.driver.closed).isSubset(of: stalled))
  }

  @Test func largeRequestsAllCompleteWhenPoolIsTooSmallForThem() throws {
    var node = try Self.node(poolSize: 100_000)
    let ids = try (0..<12).map { _ in try node.connect(as: "app") }
    for id in ids { node.driver.receive(node.frame(.put("a", byteCount: 400_000)), on: id) }
    for id in ids { #expect(try node.exchange(on: id).map(\.errorCode) == [nil]) }
    #expect(node.driver.closed.isEmpty)
  }

  @Test func tricklingUploadsDoNotKeepLoansForever() throws {
    var node = try Self.node(poolSize: 1 << 20)
    let ids = try (0..<8).map { _ in try node.connect(as: "app") }
    let upload = node.frame(.put("a", byteCount: 1_000_000))
    // The first four fill the pool, and the others take the loans.
    for (index, id) in ids.enumerated() {
      _ = try node.exchange(Array(upload.prefix(index < 4 ? 290_000 : 50_000)), on: id)
    }
    let reader = try node.connect(as: "app")
    #expect(try node.exchange(.gets("a"), on: reader).isEmpty)
    for _ in 0..<12 {
      for id in ids { node.driver.receive([7], on: id) }
      node.wait(seconds: 1)
    }
    #expect(try node.exchange(on: reader).map(\.errorCode) == [nil])
  }

  /// Regression test: each short `SETRANGE` became a large write, regardless of the limit.
  @Test func boundsMemoryOfShortCommandsThatExpandIntoLargeWrites() throws {
    let poolSize = 1 << 20
    let size = 500_000
    var node = try SingleNode { $0.maxClientBufferBytes = poolSize }
    let ids = try (0..<40).map { _ in try node.open(sending: "PING\r\n") }
    node.settle()
    node.driver.node.isDiskStalled = true
    for (index, id) in ids.enumerated() {
      node.driver.receive(Array("SETRANGE k\(index) \(size) x\r\n".utf8), on: id)
    }
    node.settle()
    #expect(node.driver.server.clientMemoryByteCount < ids.count * size)
    node.driver.node.isDiskStalled = false
    node.wait(seconds: 5)
    for id in ids { #expect(node.takeText(on: id).hasSuffix(":\(size + 1)\r\n")) }
  }

  /// Regression test: a connection that already held memory could always build its reply.
  @Test(.slow) func boundsMemoryOfLongScriptsThatExpandAfterRead() throws {
    let poolSize = 1 << 20
    let size = 500_000
    var node = try SingleNode { $0.maxClientBufferBytes = poolSize }
    let ids = try (0..<40).map { _ in try node.open(sending: "PING\r\n") }
    node.settle()
    node.driver.blockedConnections = Set(ids)
    let script = "redis.call('get', 'k') return string.rep('x', \(size))"
    let command = "EVAL_RO \"\(script)\" 0 \(String(repeating: "p", count: 17_000))\r\n"
    for id in ids { node.driver.receive(Array(command.utf8), on: id) }
    node.settle()
    #expect((poolSize...6 * poolSize).contains(node.driver.server.clientMemoryByteCount))
  }

  @Test func answersCompleteRequestsAfterHalfClose() throws {
    var node = try SingleNode()
    let id = try node.open(sending: String(repeating: "INCR n\r\n", count: 300) + "INCR")
    node.driver.node.isDiskStalled = true
    node.settle()
    node.driver.server.didReachEndOfInput(on: id)
    node.driver.node.isDiskStalled = false
    node.settle()
    #expect(node.takeText(on: id).hasSuffix(":299\r\n:300\r\n") && node.driver.closed == [id])
  }

  /// Regression test: a node spent seconds on the scripts of clients that were already gone.
  @Test(.slow) func abandonsOnlySlowRequestsOfFailedConnections() throws {
    var node = try SingleNode()
    let script = "EVAL \"for i = 1, 500000 do end return redis.call('INCR', 'n')\" 0\r\n"
    let ids = try ["INCRBY m 10\r\n", script, script].map { try node.open(sending: $0) }
    for id in ids.dropLast() { node.driver.server.markFailed(id) }
    for _ in 0..<10 { node.driver.turn(after: .microseconds(10)) }
    node.driver.turn(after: .seconds(2))
    node.settle()
    #expect(Set(node.driver.closed) == Set(ids.dropLast()))
    let id = try node.open(sending: "MGET m n\r\n")
    node.settle()
    #expect(node.takeText(on: id) == "*2\r\n$2\r\n10\r\n$1\r\n1\r\n")
  }

  @Test func slowsClientsDownWhileDiskIsStalled() throws {
    var node = try Self.node()
    let ids = try (0..<24).map { _ in try node.connect(as: "app") }
    node.driver.node.isDiskStalled = true
    for id in ids {
      for _ in 0..<4 { node.driver.receive(node.frame(.put("a", byteCount: 800_000)), on: id) }
    }
    node.settle()
    #expect(node.driver.server.memory.requestByteCount < 20 << 20)
    #expect(ids.allSatisfy { node.driver.sent[$0]?.isEmpty != false }, "expected no errors")
    for id in ids { node.driver.server.didDisconnect(id, because: nil) }
    #expect(node.driver.server.memory.requestByteCount > 12 << 20)
    node.driver.node.isDiskStalled = false
    node.wait(seconds: 1)
    #expect(node.driver.server.memory.requestByteCount == 0)
  }

  @Test func repeatedWriteWithLargeReplyUsesBoundedMemory() throws {
    var node = try Self.node()
    let id = try node.connect(as: "app")
    let read = TransactionOperation(compares: [], then: [.get(Get(key: [97]))], otherwise: [])
    let frame = node.frame(.operation(.transaction(read)))
    node.driver.blockedConnections = [id]
    _ = try node.exchange(Array(repeatElement(frame, count: 100).joined()), on: id)
    #expect(node.driver.server.clientMemoryByteCount < 10 << 20)
    node.unblock(id)
    #expect(try node.exchange(on: id).map(\.errorCode) == Array(repeating: nil, count: 100))
  }

  @Test func sendsWholeResponseBeforeClosing() throws {
    var node = try Self.node()
    let id = try node.open(
      sending: "GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: app\r\n"
        + "Connection: close\r\n\r\n"
    )
    node.driver.blockedConnections = [id]
    node.wait(seconds: 2)
    #expect(node.driver.closed.isEmpty)
    node.unblock(id)
    node.settle()
    #expect(node.driver.takeSent(on: id).count > Self.valueSize && node.driver.closed == [id])
  }

  @Test func slowWatchersReceiveEveryLargeEventInBoundedMemory() throws {
    var node = try Self.node(poolSize: 1 << 20)
    let ids = try (0..<20).map { _ in try node.connect(as: "app") }
    let watch = WatchRequest(watch: 1, range: KeyRange(prefix: [97]), start: .zero).encoded()
    for id in ids { _ = try node.exchange(.frame(.watch, 1, watch), on: id) }
    node.driver.blockedConnections = Set(ids)
    for _ in 0..<3 { try node.run(.put("a", byteCount: Self.valueSize)) }
    #expect(node.driver.server.clientMemoryByteCount < 3 << 20)
    for id in ids { node.unblock(id) }
    node.settle()
    for id in ids { #expect(try node.takeFrames(.event, on: id).count == 3) }
    #expect(node.driver.closed.isEmpty)
  }

  // Invariants: I4.
  @Test func servesLightClientWhileHeavyClientHasBacklog() throws {
    var node = try Self.node()
    let heavy = try node.connect(as: "app")
    let light = try node.connect(as: "app")
    node.driver.receive(.gets("a", count: 100), on: heavy)
    node.driver.turn()
    node.driver.receive(.gets("a-small"), on: light)
    node.driver.turn()
    #expect(try node.takeFrames(.reply, on: light).count == 1)
    #expect(try node.takeFrames(.reply, on: heavy).count < 10)
    #expect(node.driver.server.nextDeadline == Instant(nanoseconds: 0))
  }

  @Test func chargesForDeadlockSearchOfRejectedAcquire() throws {
    var node = try SingleNode()
    guard case .sessionOpened(let opened) = try node.run(.openSession(OpenSession(ttl: 60_000)))
    else {
      throw Failure(.malformed)
    }
    func acquires(_ sequences: ClosedRange<UInt64>, _ mode: Acquire.Mode) -> [UInt8] {
      sequences.flatMap { number -> [UInt8] in
        let sequence = SequenceNumber(number)
        // Only an owner that holds a lock causes a search.
        let command = Command.acquire(Acquire([Acquire.Target([97], mode)], owner: 1, wait: 0))
        let request = Request(
          .session(opened.session, sequence, firstIncomplete: sequence),
          command
        )
        return .frame(.request, number, request.encoded())
      }
    }
    let id = try node.connect()
    #expect(
      try node.exchange(acquires(1...400, .shared), on: id).allSatisfy { $0.errorCode == nil }
    )
    node.driver.receive(acquires(401...600, .exclusive), on: id)
    // A heavy client waits for the turn after its input arrives.
    for _ in 0..<2 { node.driver.turn() }
    #expect(try (1..<100).contains(node.takeFrames(.reply, on: id).count))
  }

  @Test func servesRenewalsBeforeOtherClients() throws {
    var node = try SingleNode { $0.turnBudget = 200_000 }
    guard case .leaseGranted(let lease, _) = try node.run(.grantLease(ttl: 60_000)) else {
      throw Failure(.malformed)
    }
    let others = try (0..<200).map { _ in try node.connect() }
    let renewer = try node.connect()
    _ = try node.exchange(node.frame(.renewLeases([lease])), on: renewer)
    for id in others { node.driver.receive(.gets("a"), on: id) }
    node.driver.receive(node.frame(.renewLeases([lease])), on: renewer)
    for _ in 0..<3 { node.driver.turn() }
    #expect(try node.takeFrames(.reply, on: renewer).count == 1)
    #expect(node.driver.sent[others[199]] == nil)
  }
}

import RoostFuzzer
import RoostBase
import RoostReplica
@testable import RoostServer
@testable import RoostStore
import RoostWire
import Testing

@Suite struct NodeSessionTests {
  private static func put(_ key: String, as user: String) -> String {
    "PUT /v1/keys/\(key) HTTP/1.1\r\nHost: localhost\r\nAuthorization: \(user)\r\n"
      + "Content-Length: 1\r\n\r\nv"
  }

  @Test func frontendWritesNeedNoOneShotRepliesOrSessionQuota() throws {
    var node = try SingleNode(users: ["app": ["write a", "limit sessions 0"]])
    let oneShots = node.driver.server.replica.state.status.oneShots
    // More writes than fit in one session's window arrive before any session is open.
    let ids = try (0..<600).map { try node.open(sending: Self.put("a\($0)", as: "app")) }
    node.settle()
    for id in ids { #expect(node.takeText(on: id).hasPrefix("HTTP/1.1 200")) }
    let status = node.driver.server.replica.state.status
    #expect(status.keys == 600 && status.oneShots == oneShots && status.sessions == 0)
  }

  @Test func leaseOutlivesNodeSessionThatGrantedIt() throws {
    var node = try SingleNode()
    let id = try node.open(sending: "POST /v1/leases?ttl=1h HTTP/1.1\r\nHost: localhost\r\n\r\n")
    node.wait(seconds: 62)
    let status = node.driver.server.replica.state.status
    #expect(status.leases == 1 && status.storedReplyBytes == 0)
    _ = node.takeText(on: id)
    node.driver.receive(Array(Self.put("a", as: "x").utf8), on: id)
    node.settle()
    #expect(node.takeText(on: id).hasPrefix("HTTP/1.1 200"))
  }

  @Test func clientsCannotUseOrOpenNodeSessions() throws {
    var node = try SingleNode(users: ["app": ["write a"]])
    _ = try node.open(sending: Self.put("a", as: "app"))
    let id = try node.connect(as: "app")
    let firstSlot = node.driver.server.replica.state.sessions.id(ofSlot: 0)
    let open = Command.openSession(OpenSession(ttl: 1000, label: []))
    for (session, sequence, command) in [
      (firstSlot, 1, Command.put("a")), (firstSlot + 1, 1, .put("a")), (1, 0, open),
    ] as [(UInt64, UInt64, Command)] {
      let number = SequenceNumber(sequence)
      let request = Request(.session(SessionID(session), number, firstIncomplete: number), command)
      let replies = try node.exchange(.frame(.request, 1, request.encoded()), on: id)
      #expect(replies.map(\.errorCode) == [.sessionExpired])
    }
  }

  @Test func writeExecutesEvenIfClientDisconnectsWhileSessionOpens() throws {
    var node = try SingleNode()
    let accepted = node.driver.server.didAccept(from: .loopback)
    let id = try #require(accepted)
    node.driver.server.markReadable(id)
    node.settle()
    node.driver.server.didReceive(Array(Self.put("a", as: "x").utf8).span, on: id)
    node.driver.server.didDisconnect(id, because: nil)
    node.settle()
    #expect(node.driver.server.replica.state.status.keys == 1)
  }

  @Test func waitingWritesOfClosedConnectionsAreBounded() throws {
    var node = try SingleNode { $0.maxClientBufferBytes = 4 << 20 }
    node.driver.node.isDiskStalled = true
    let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1048576\r\n\r\n"
    for _ in 0..<20 {
      let id = try node.open(sending: head + String(repeating: "v", count: 1 << 20))
      node.settle()
      node.driver.server.didDisconnect(id, because: nil)
    }
    var sessions = node.driver.server.nodeSessions
    var count = 0
    let user = try #require(sessions.waitingUsers.first)
    while sessions.popWaiting(of: user) != nil { count += 1 }
    #expect(
      (4...10).contains(count)
        && node.driver.server.memory.ledger.bufferByteCount > count * 1_000_000
    )
    // The writes must outlast a short stall, but not stay for as long as the disk hangs.
    node.wait(seconds: 8)
    #expect(node.driver.server.memory.ledger.bufferByteCount > count * 1_000_000)
    node.wait(seconds: 4)
    #expect(node.driver.server.memory.ledger.bufferByteCount == 0)
  }
}

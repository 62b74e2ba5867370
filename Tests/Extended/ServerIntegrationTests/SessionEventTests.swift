import RoostBase
import RoostReplica
import RoostServer
@testable import RoostStore
import RoostWire
import Testing

@Suite struct SessionEventTests {
  private var node = ServerDriver()
  private var requestCount: UInt64 = 0

  private var session: SessionID { SessionID(node.server.replica.state.sessions.id(ofSlot: 0)) }

  /// Sends a request in the session, or a one-shot request if `sequence` is `nil`.
  private mutating func send(_ command: Command, sequence: UInt64? = nil, on id: ConnectionID) {
    requestCount += 1
    let identity: RequestIdentity =
      sequence.map { .session(session, SequenceNumber($0), firstIncomplete: .zero) }
      ?? .oneShot(OneShotID(high: 1, low: requestCount), expiry: ClusterTime(50_000_000_000))
    node.receive(.frame(.request, requestCount, Request(identity, command).encoded()), on: id)
    for _ in 0..<5 { node.turn() }
  }

  /// Regression test: a request that a partition had delayed redirected the session's events.
  @Test(arguments: [0, 1, 2, 3] as [UInt64])
  mutating func onlyNewRequestMovesEventsToOlderConnection(sequence: UInt64) throws {
    for _ in 0..<100 { node.turn(after: .milliseconds(50)) }
    let clients = (node.connectClient(), node.connectClient())
    let older = try #require(clients.0)
    let newer = try #require(clients.1)
    send(.openSession(OpenSession(ttl: 10_000)), on: older)
    let acquire = Command.acquire(Acquire([Acquire.Target([97])], owner: 1, wait: 0))
    send(acquire, sequence: 2, on: newer)
    send(.keepAlive, sequence: 0, on: newer)
    send(sequence == 0 ? .keepAlive : acquire, sequence: sequence, on: older)
    send(.forceRelease([97]), on: newer)
    let receiver = sequence > 2 ? older : newer
    #expect(node.sentFrameKinds(on: receiver, after: HelloReply.byteCount).contains(.event))
  }

  @Test mutating func otherClientCannotRedirectLockEvents() throws {
    for _ in 0..<100 { node.turn(after: .milliseconds(50)) }
    let clients = (node.connectClient(from: .loopback), node.connectClient())
    let holder = try #require(clients.0)
    let attacker = try #require(clients.1)
    send(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "secret"))), on: holder)
    node.receive(.frame(.authenticate, 100, Array("secret".utf8)), on: holder)
    send(.openSession(OpenSession(ttl: 10_000)), on: holder)
    send(
      .acquire(Acquire([Acquire.Target([97], .exclusive)], owner: 1, wait: 0)),
      sequence: 1,
      on: holder
    )
    send(.keepAlive, sequence: 0, on: attacker)
    send(.forceRelease([97]), on: holder)
    #expect(node.sentFrameKinds(on: holder, after: HelloReply.byteCount).contains(.event))
    #expect(node.sentFrameKinds(on: attacker, after: HelloReply.byteCount) == [.reply])
  }
}

import RoostBase
import RoostFuzzer
@testable import RoostServer
import RoostWire
import Testing

/// Tests which requests may overdraw a user's rate limit, and by how much.
@Suite struct RateLimitTests {
  private var fixture: AdminFixture
  private let anna: ConnectionID
  /// The session, lease, and fencing token of anna and of the data directory's owner.
  private var holdings: [(session: SessionID, lease: UInt64, token: UInt64)] = []

  init() throws {
    fixture = try AdminFixture()
    anna = try fixture.logIn("anna", ["lock"])
    for id in [anna, fixture.owner] {
      let session = try fixture.run(.openSession(OpenSession(ttl: 600_000)), on: id)
      let lease = try fixture.run(.grantLease(ttl: 600_000), on: id)
      guard case .sessionOpened(let opened) = session, case .leaseGranted(let leaseID, _) = lease
      else { throw WireError.invalid("reply") }
      let acquire = Command.acquire(Acquire([Acquire.Target([UInt8(97 + holdings.count)])]))
      let grant = try send(acquire, in: opened.session, 1, on: id)
      holdings.append((opened.session, leaseID, try #require(grant.grantedToken)))
    }
  }

  private mutating func send(
    _ command: Command,
    in session: SessionID,
    _ sequence: UInt64,
    on id: ConnectionID
  ) throws -> Reply {
    let identity = RequestIdentity.session(
      session,
      SequenceNumber(sequence),
      firstIncomplete: .zero
    )
    let frame = [UInt8].frame(.request, 1, Request(identity, command).encoded())
    return try Reply(decodingAll: try fixture.exchange(frame, on: id))
  }

  private mutating func limit(_ rules: String...) throws {
    try fixture.run(.user(.set(Array("anna".utf8), rules.compactMap { UserRule($0) })))
  }

  // Invariants: U6.
  @Test(arguments: [0, 1]) mutating func onlyHolderMayOverdrawRateLimit(holder: Int) throws {
    try limit("limit requests 0")
    let (session, lease, token) = holdings[holder]
    let commands: [Command] = [
      .keepAlive, .renewLeases([lease]), .revokeLease(lease), .release(Release(token: token)),
      .closeSession,
    ]
    // The second round names things that no longer exist.
    let areLimited = try (commands + commands).enumerated().map { index, command in
      try send(command, in: session, UInt64(2 + index), on: anna) == .failure(Failure(.rateLimited))
    }
    #expect(areLimited == (0..<10).map { holder == 1 || $0 >= 5 })
  }

  @Test(arguments: [0, 1]) mutating func etcdClientMayOverdrawToRenewItsLease(holder: Int) throws {
    try limit("limit requests 0")
    let body = "{\"ID\":\(holdings[holder].lease)}"
    let head = "POST /v3/lease/keepalive HTTP/1.1\r\nHost: localhost\r\nAuthorization: anna\r\n"
    let id = fixture.node.node.connect(from: .loopback)
    fixture.node.receive(Array("\(head)Content-Length: \(body.count)\r\n\r\n\(body)".utf8), on: id)
    for _ in 0..<10 { fixture.node.turn() }
    let response = String(decoding: fixture.node.takeSent(on: id), as: UTF8.self)
    #expect(response.contains("\"TTL\":\"600\"") == (holder == 0))
  }

  @Test mutating func renewalOverLimitReportsLostGrants() throws {
    let renewal = Command.keepAliveWithGrants(holdings.map(\.token))
    for (rule, status) in [("lock a", GrantStatus.held), ("lock b", .denied)] {
      try limit("limit requests 0", rule)
      let reply = try send(renewal, in: holdings[0].session, 0, on: anna)
      #expect(reply == .grants([status, .notHeld]))
    }
  }

  @Test mutating func watchIsCancelledOverLimit() throws {
    try limit("read")
    let watch = WatchRequest(watch: 0, range: .all).encoded()
    _ = try fixture.exchange(.frame(.watch, 1, watch), on: anna)
    try limit("read", "limit requests 0")
    let id = [UInt8](repeating: 0, count: 8)
    let reply = try fixture.exchange(.frame(.cancelWatch, 1, id), on: anna)
    #expect(reply == Reply.done.encoded())
  }

  // Invariants: U6.
  @Test(arguments: [("limit requests 10", 1, 130...160), ("limit bytes 1000", 500, 4...6)])
  mutating func overdraftIsBounded(rule: String, idCount: Int, expected: ClosedRange<Int>) throws {
    try limit(rule)
    let renewal = Command.renewLeases(Array(repeating: holdings[0].lease, count: idCount))
    var count = 0
    while count < 200, case .renewed = try fixture.run(renewal, on: anna) { count += 1 }
    #expect(expected.contains(count))
    // Renewals continue at the limit, while other requests wait for the debt to be repaid.
    fixture.node.turn(after: .seconds(5))
    let replies = try [.grantLease(ttl: 1000), renewal].map { try fixture.run($0, on: anna) }
    #expect(replies.map { $0 == .failure(Failure(.rateLimited)) } == [true, false])
  }
}

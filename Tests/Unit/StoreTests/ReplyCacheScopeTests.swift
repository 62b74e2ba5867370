import RoostBase
@testable import RoostStore
import RoostWire
import Testing

@Suite struct ReplyCacheScopeTests {
  private static let ids = [OneShotID(high: 1, low: 2), OneShotID(high: .max, low: .max)]
  private static let increment = Command.operation(.update(Update(key: [1], .add(1))))

  private var driver: Driver
  private let anna: Credential
  private let bert: Credential

  init() throws {
    driver = try Driver.withAuthEnabled()
    anna = try driver.setUser("anna", ["write"])
    bert = try driver.setUser("bert", ["write"])
  }

  /// Sends one attempt of a one-shot request.
  ///
  /// Standalone IDs get a later expiry on each attempt, as they do over HTTP.
  private mutating func send(
    _ id: OneShotID,
    _ command: Command = increment,
    as credential: Credential
  ) throws -> Reply {
    driver.time += 1
    let expiry = ClusterTime(45_000_000_000 + (id.isStandalone ? driver.time : 0))
    return try driver.apply(.oneShot(id, expiry: expiry), command, as: credential)
  }

  private mutating func change(_ change: UserChange) throws {
    #expect(try driver.applyOneShot(.user(change), as: .admin).code == nil)
  }

  @Test mutating func snapshotPreservesRequestFingerprints() throws {
    let id = OneShotID(high: 1, low: 2, fingerprint: 7).standalone
    let first = try send(id, as: anna)
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    for fingerprint in [0, 8] as [UInt64] {
      let reused = OneShotID(high: 1, low: 2, fingerprint: fingerprint).standalone
      #expect(try send(reused, as: anna).code == .idempotencyKeyReused)
    }
    #expect(try send(id, as: anna) == first)
    #expect(try send(OneShotID(high: 1, low: 2, fingerprint: 8).standalone, as: bert).code == nil)
  }

  @Test(
    arguments: ids,
    [
      increment, .openSession(OpenSession(ttl: 10_000)), .grantLease(ttl: 10_000),
      .operation(.deleteRange(DeleteRange(.all))),
    ]
  )
  mutating func snapshotPreservesOwnersOfCachedReplies(id: OneShotID, command: Command) throws {
    _ = try driver.applyOneShot(Self.increment, as: anna)
    let first = try send(id, command, as: anna)
    let second = try send(id, command, as: bert)
    #expect(first.code == nil && first != second)
    // A native client's ID is random, so this is its retry with another user's token.
    #expect(second.code == (id.isStandalone ? nil : .alreadyAcknowledged))
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(try send(id, command, as: anna) == first)
    #expect(try send(id, command, as: bert) == second)
    #expect(try send(id, command, as: .none).code == .notAuthenticated)

    driver.time += 60_000_000_000
    _ = try driver.apply([UInt8]())
    #expect(driver.state.replyCache.isEmpty)
  }

  @Test(arguments: ids) mutating func retrySurvivesTokenRotationAndAuthToggle(id: OneShotID) throws
  {
    let old = Credential(token: "old")
    let new = Credential(token: "new")
    let name = Array("anna".utf8)
    try change(.addToken(user: name, label: [97], ttl: 0, old))
    let first = try send(id, as: old)
    try change(.addToken(user: name, label: [98], ttl: 0, new))
    try change(.removeToken(user: name, label: [97]))
    for isEnabled in [false, true] {
      try change(.setAuthEnabled(isEnabled, initialAdmin: .admin))
      #expect(try send(id, as: new) == first)
    }
  }

  @Test(arguments: ids) mutating func recreatedUserCannotReadOldReply(id: OneShotID) throws {
    _ = try send(id, as: anna)
    try change(.remove(Array("anna".utf8)))
    _ = try driver.setUser("anna", [])
    #expect(
      try send(id, as: anna).code == (id.isStandalone ? .permissionDenied : .alreadyAcknowledged)
    )
  }

  @Test(arguments: ids, [Credential.none, .owner])
  mutating func retryAfterEnablingAuthDoesNotLeakReplyOrExecuteTwice(
    id: OneShotID,
    sender: Credential
  ) throws {
    try change(.setAuthEnabled(false, initialAdmin: .admin))
    let first = try send(id, as: sender)
    #expect(try send(id, as: anna) == first)
    try change(.setAuthEnabled(true, initialAdmin: .admin))
    #expect(try send(id, as: anna).code == .alreadyAcknowledged)
    #expect(try send(id, as: .admin) == first)
    #expect(driver.state.revision == Revision(2))
  }

  @Test(arguments: ids) mutating func anonymousRetryReportsUnknownOutcome(id: OneShotID) throws {
    _ = try send(id, as: anna)
    try change(.setAuthEnabled(false, initialAdmin: .admin))
    #expect(try send(id, as: .none).code == .alreadyAcknowledged)
    #expect(driver.state.revision == Revision(2))
  }

  @Test mutating func deniesAccessToSessionRequestsOfAnotherUser() throws {
    let reply = try driver.applyOneShot(.openSession(OpenSession(ttl: 10_000)), as: anna)
    guard case .sessionOpened(let opened) = reply else { return #expect(Bool(false), "\(reply)") }
    let session = opened.session
    let first = try driver.apply(requestID(session, 1), Self.increment, as: anna)
    for sequence in [SequenceNumber(1), SequenceNumber(2)] {
      let identity = RequestIdentity.session(session, sequence, firstIncomplete: sequence)
      #expect(try driver.apply(identity, Self.increment, as: bert).code == .sessionNotOwned)
      let outcome = Command.outcome(Outcome(session: session, sequence: sequence))
      #expect(try driver.applyOneShot(outcome, as: bert).code == .permissionDenied)
    }
    #expect(try driver.apply(requestID(session, 1), Self.increment, as: anna) == first)
    #expect(try driver.apply(requestID(session, 2), Self.increment, as: anna).code == nil)
  }
}

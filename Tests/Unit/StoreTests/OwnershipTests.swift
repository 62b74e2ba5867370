import RoostBase
@testable import RoostStore
import RoostWire
import Testing
import TestSupport

@Suite struct OwnershipTests {
  private var driver: Driver
  private let anna: Credential
  private let bert: Credential

  init() throws {
    driver = try Driver.withAuthEnabled()
    anna = try driver.setUser("anna", ["write a", "write b", "lock shared", "lock anna"])
    bert = try driver.setUser("bert", ["write b", "lock shared", "lock bert"])
  }

  private mutating func attach(_ keys: [String], to id: UInt64) throws {
    for key in keys {
      let reply = try driver.applyOneShot(put(key, WriteOptions(lifetime: .lease(id))), as: anna)
      #expect(reply.code == nil)
    }
  }

  // Invariants: U4.
  @Test mutating func leaseCannotDeleteOrListForbiddenKeys() throws {
    let lease = try driver.grantLease(as: anna)
    try attach(["a1", "a2", "b1"], to: lease)
    _ = try driver.setUser("anna", ["write a"])
    try driver.reload()
    for query in [Query.lease(lease, limit: 9), .leaseKeys(lease, from: [98], limit: 9)] {
      #expect(try driver.read(query, as: anna).code == .permissionDenied)
    }
    #expect(try driver.read(.lease(lease, limit: 0), as: anna).code == nil)
    _ = try driver.setUser("anna", ["write a", "read b"])
    #expect(try driver.read(.lease(lease, limit: 9), as: anna).code == nil)
    #expect(try driver.applyOneShot(.revokeLease(lease), as: anna).code == .permissionDenied)
    #expect(driver.state.status.keys == 3)
    _ = try driver.setUser("role", ["write b"])
    _ = try driver.setUser("anna", ["write a", "inherit role"])
    #expect(try driver.applyOneShot(.revokeLease(lease), as: anna).code == nil)
    #expect(driver.state.status.keys == 0)
  }

  @Test mutating func closingSessionCannotDeleteForbiddenKeysButExpiryDoes() throws {
    let session = try driver.openSession(as: anna)
    try attach(["a1"], to: session.rawValue)
    _ = try driver.setUser("anna", [])
    #expect(
      try driver.apply(requestID(session, 1), .closeSession, as: anna).code == .permissionDenied
    )
    #expect(driver.state.status.keys == 1)
    driver.time += 10_000_000_000
    _ = try driver.apply([UInt8]())
    #expect(driver.state.status.keys == 0)
  }

  @Test mutating func sharedKeyRevealsOnlyTTLOfLease() throws {
    let lease = try driver.grantLease(as: anna)
    try attach(["a1", "a2"], to: lease)
    #expect(try driver.read(.lease(lease, limit: 0), as: bert).code == .permissionDenied)
    try attach(["b1"], to: lease)
    #expect(
      try driver.applyOneShot(put("b1", WriteOptions(lifetime: .keepExisting)), as: bert).code
        == nil
    )
    let info = LeaseInfo(id: lease, ttl: 10_000, remaining: 10_000, owner: .zero, keyCount: 1)
    #expect(
      try driver.read(.lease(lease, limit: 0), as: bert) == .inspection(.lease(info, keys: []))
    )
    #expect(try driver.applyOneShot(.revokeLease(lease), as: bert).code == .permissionDenied)
  }

  @Test mutating func importedLeaseBelongsToUsersWhoMayWriteItsKeys() throws {
    let lease = try driver.grantLease(as: anna)
    try attach(["a1"], to: lease)
    let slot = try #require(driver.state.leases.slot(of: LeaseNumber(lease)))
    driver.state.leases.update(slot) {
      $0 = LeaseRecord(
        id: $0.id,
        ttl: $0.ttl,
        owner: .zero,
        isImplicit: false,
        user: .zero,
        deadline: .never
      )
      $0.isImported = true
    }
    driver.state.rebuildQuotas()
    try driver.reload()
    let attachment = put("b1", WriteOptions(lifetime: .lease(lease)))
    for command in [Command.renewLeases([lease]), attachment, .revokeLease(lease)] {
      #expect(try driver.applyOneShot(command, as: bert).code == .permissionDenied)
    }
    #expect(try driver.applyOneShot(.renewLeases([lease]), as: anna) == .renewed([true]))
    try attach(["b1"], to: lease)
    #expect(try driver.applyOneShot(.revokeLease(lease), as: anna).code == nil)
  }

  @Test mutating func foreignLeaseDoesNotFailBatchRenewal() throws {
    let ids = [try driver.grantLease(as: anna), try driver.grantLease(as: bert)]
    #expect(try driver.applyOneShot(.renewLeases(ids), as: anna) == .renewed([true, false]))
  }

  // Invariants: U10.
  @Test mutating func removedUserStopsRenewingAndKeepsLockUntilTTL() throws {
    let lease = try driver.grantLease(as: anna)
    let holder = try driver.openSession(as: anna)
    try attach(["a"], to: lease)
    _ = try driver.apply(requestID(holder, 1), acquire("shared"), as: anna)
    _ = try driver.applyOneShot(.user(.remove(Array("anna".utf8))), as: .admin)
    _ = try driver.setUser("anna", ["admin"])
    try driver.reload()
    driver.time += 9_000_000_000
    let waiter = try driver.openSession(as: bert)
    let reply = try driver.apply(requestID(waiter, 1), acquire("shared"), as: bert)
    #expect(reply == .lock(.waiting(ahead: 0)))
    for credential in [anna, .admin, .owner] {
      #expect(try driver.applyOneShot(.renewLeases([lease]), as: credential) == .renewed([false]))
      let code = try driver.apply(requestID(holder, 0), .keepAlive, as: credential).code
      #expect(code == (credential == .owner ? .permissionDenied : .sessionNotOwned))
    }
    driver.time += 1_000_000_000
    let retry = try driver.apply(requestID(waiter, 1), acquire("shared"), as: bert)
    #expect(retry == .lock(.granted(token: 2)))
  }

  // Invariants: U10.
  @Test(arguments: [false, true])
  mutating func removingUserRevokesKeylessLeasesInBoundedSteps(restores: Bool) throws {
    driver.state.limits.cleanupSteps = 8
    let ids = try (0..<60).map { try driver.grantLease(as: $0 % 3 == 0 ? bert : anna) }
    try attach(["a1", "a2"], to: ids[1])
    _ = try driver.applyOneShot(.user(.remove(Array("anna".utf8))), as: .admin)
    if restores { driver.state = driver.state.restoredInNewEpoch() }
    driver.time = driver.state.time.rawValue
    var counts = [driver.state.leases.count]
    while driver.state.nextDeadline == driver.state.time, counts.count < 20 {
      _ = try driver.apply([UInt8]())
      try driver.reload()
      counts.append(driver.state.leases.count)
    }
    #expect(counts.last == 21 && zip(counts, counts.dropFirst()).allSatisfy { $0 - $1 <= 8 })
    // The remaining lease ends with its last key.
    counts = try ["a1", "a2"].map { key in
      _ = try driver.applyOneShot(.operation(.delete(Delete(key: Array(key.utf8)))), as: .admin)
      return driver.state.leases.count
    }
    #expect(counts == [21, 20])
  }

  @Test mutating func delegatedRequestSkipsPermissionsButNotQuotas() throws {
    let carl = try driver.setUser("carl", ["limit leases 1"])
    let ttl = WriteOptions(lifetime: .milliseconds(5000))
    let stranger = Credential(token: "guess")
    let attempts = [
      carl, carl.delegated, carl.delegated, stranger.delegated, Credential.none.delegated,
    ]
    let codes = try attempts.enumerated().map {
      try driver.applyOneShot(put("\($0)", ttl), as: $1).code
    }
    #expect(
      codes == [.permissionDenied, nil, .quotaExceeded, .notAuthenticated, .notAuthenticated]
    )
  }

  @Test mutating func userCannotAssignGeneratedLeaseID() throws {
    let lease = try driver.grantLease(as: anna)
    let session = try driver.openSession(as: anna)
    driver.time += 10_000_000_000
    for id in [lease, session.rawValue] {
      #expect(
        try driver.applyOneShot(.grantNamedLease(id: id, ttl: 1000), as: bert).code == .leaseExists
      )
    }
    for id: UInt64 in [1, 1_700_000_000_000, .max] {
      #expect(try driver.applyOneShot(.grantNamedLease(id: id, ttl: 1000), as: bert).code == nil)
    }
  }

  @Test func generatorSkipsRunOfTakenIDsInFewAttempts() {
    var table = SlotTable<Session>(kind: 0, epoch: 0)
    var attempts = 0
    let limit = 1 << 30 + StateHash.mix(1) >> 34 + 1_000_000
    let slot = table.insert(avoiding: { $0 >> 25 <= limit }, seed: 1) { id in
      attempts += 1
      return Session(id: SessionID(id), ttl: 1, label: [], user: .zero, deadline: ClusterTime(1))
    }
    #expect(table.id(ofSlot: slot) >> 25 > limit && (2..<100).contains(attempts))
  }

  @Test mutating func fencingTokenWorksOnlyForHoldersUser() throws {
    let session = try driver.openSession(as: anna)
    _ = try driver.apply(requestID(session, 1), acquire("shared"), as: anna)
    let write = put("b", WriteOptions(fence: Fence(lock: Array("shared".utf8), token: 1)))
    #expect(try driver.applyOneShot(write, as: bert).code == .permissionDenied)
    #expect(try driver.applyOneShot(write, as: anna).code == nil)
    _ = try driver.apply(requestID(session, 2), .closeSession, as: anna)
    #expect(try driver.applyOneShot(write, as: bert).code == .fenced)
  }

  @Test mutating func lockListingAndDeadlockHideOtherUsersDetails() throws {
    let first = try driver.openSession(as: anna)
    let second = try driver.openSession(as: bert)
    let third = try driver.openSession(as: anna)
    _ = try driver.apply(requestID(first, 1), acquire("shared1"), as: anna)
    _ = try driver.apply(requestID(second, 1), acquire("shared2"), as: bert)
    _ = try driver.apply(requestID(third, 1), acquire("anna"), as: anna)
    _ = try driver.apply(requestID(first, 2), acquire("anna"), as: anna)
    _ = try driver.apply(requestID(third, 2), acquire("shared2"), as: anna)
    var cycle: [UInt8] = []
    for (name, session) in [("shared1", SessionID.zero), ("?", .zero), ("shared2", second)] {
      cycle.append(short: Array(name.utf8))
      cycle.append(littleEndian: session.rawValue)
    }
    let reply = try driver.apply(requestID(second, 2), acquire("shared1"), as: bert)
    #expect(reply == .failure(Failure(.deadlock, bytes: cycle)))

    for (credential, expected) in [(bert, SessionID.zero), (anna, first), (.admin, first)] {
      let listing = try driver.read(.lock(Array("shared1".utf8), limit: 9), as: credential)
      guard case .inspection(.lock(let lock)) = listing else { return #expect(Bool(false)) }
      #expect(lock.holders.map(\.session) == [expected])
    }
  }

  @Test mutating func statusHidesSizesAndHashWithoutMonitorRule() throws {
    _ = try driver.applyOneShot(put("a", "1"), as: anna)
    var visible = StateStatus()
    visible.revision = 2
    visible.time = driver.time
    #expect(try driver.read(.status, as: bert) == .inspection(.status(visible)))
    _ = try driver.setUser("bert", ["monitor"])
    #expect(try driver.read(.status, as: bert) == .inspection(.status(driver.state.status)))
  }

  @Test func unauthenticatedClientCannotSubscribeToUnknownSession() {
    #expect(driver.state.canReceiveEvents(of: SessionID(1 << 25), with: .none) == false)
  }

  @Test func commandWithoutDeclaredAccessRequiresAdmin() {
    var accesses: [Access] = []
    Access.forEach(in: Command.acquire(Acquire([]))) { accesses.append($0) }
    #expect(accesses == [.administer])
  }
}

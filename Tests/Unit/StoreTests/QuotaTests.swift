import RoostBase
@testable import RoostStore
import RoostWire
import Testing
import TestSupport

extension ReplicatedState {
  /// Whether the running totals equal those recomputed from the tables.
  var hasAccurateQuotas: Bool {
    var rebuilt = self
    rebuilt.rebuildQuotas()
    return quotas.nodeSessionCount == rebuilt.quotas.nodeSessionCount
      && Resource.allCases.allSatisfy { resource in
        quotas.total[resource] == rebuilt.quotas.total[resource]
          && quotas.ordinary[resource] == rebuilt.quotas.ordinary[resource]
      }
  }
}

extension Driver {
  mutating func openSession(as credential: Credential) throws -> SessionID {
    let reply = try applyOneShot(.openSession(OpenSession(ttl: 10_000)), as: credential)
    let opened: OpenSessionReply? =
      if case .sessionOpened(let opened) = reply { opened } else { nil }
    return try #require(opened, "\(reply)").session
  }

  mutating func grantLease(as credential: Credential) throws -> UInt64 {
    let reply = try applyOneShot(.grantLease(ttl: 10_000), as: credential)
    let id: UInt64? = if case .leaseGranted(let id, _) = reply { id } else { nil }
    return try #require(id, "\(reply)")
  }

  /// Replaces the state with one loaded from its snapshot.
  mutating func reload() throws {
    #expect(state.hasAccurateQuotas)
    state = try ReplicatedState(chunks: state.snapshotChunks())
  }

  /// Sends a one-shot command until it fails, and returns the number of successes and the error.
  fileprivate mutating func exhaust(
    _ command: Command,
    as credential: Credential
  ) throws -> (count: Int, message: String) {
    for count in 0..<200 {
      guard case .failure(let failure) = try applyOneShot(command, as: credential) else { continue }
      return (count, "\(failure.code): \(String(decoding: failure.bytes, as: UTF8.self))")
    }
    return (200, "no limit")
  }
}

func put(_ key: String, _ options: WriteOptions) -> Command {
  .operation(.put(Put(key: Array(key.utf8), value: [], options: options)))
}

func acquire(_ names: String..., wait: UInt64 = .max) -> Command {
  .acquire(Acquire(names.map { Acquire.Target(Array($0.utf8)) }, wait: wait))
}

@Suite struct QuotaTests {
  private static let open = Command.openSession(OpenSession(ttl: 10_000))
  private static let grant = Command.grantLease(ttl: 10_000)
  private static let largeRead = Command.operation(.get(Get(key: Array("large".utf8))))
  private static let largeValue = String(repeating: "v", count: 1000)

  private static func makeDriver(
    isAuthEnabled: Bool = true,
    _ configure: (inout StateLimits) -> Void
  ) throws -> Driver {
    var limits = StateLimits()
    configure(&limits)
    return isAuthEnabled ? try Driver.withAuthEnabled(limits: limits) : Driver(limits: limits)
  }

  // Invariants: U6.
  @Test(arguments: [(open, "sessions", "tooManySessions"), (grant, "leases", "limitReached")])
  func usersShareTableAndLeaveAdminReserve(command: Command, name: String, code: String) throws {
    var driver = try Self.makeDriver {
      $0.sessions = 16
      $0.leases = 16
    }
    let anna = try driver.setUser("anna", [])
    let bert = try driver.setUser("bert", ["limit \(name) \(UInt64.max)"])
    let ownLimit = "quotaExceeded: at most 4 \(name) for this user"
    #expect(try driver.exhaust(command, as: anna) == (4, ownLimit))
    let sharedLimit = "\(code): at most 14 \(name) for all non-admin users"
    #expect(try driver.exhaust(command, as: bert) == (10, sharedLimit))
    try driver.reload()
    #expect(try driver.exhaust(command, as: anna) == (0, ownLimit))
    #expect(try driver.exhaust(command, as: bert) == (0, sharedLimit))
    #expect(try driver.exhaust(command, as: .admin) == (2, "\(code): at most 16 \(name) in total"))
    #expect(try driver.exhaust(command, as: .owner).count == 2)

    // Removing a user frees the shared capacity, although its sessions remain.
    #expect(try driver.applyOneShot(.user(.remove(Array("bert".utf8))), as: .admin) == .done)
    try driver.reload()
    #expect(try driver.exhaust(command, as: driver.setUser("bert", [])) == (4, ownLimit))
    driver.time += 10_000_000_000
    _ = try driver.apply([UInt8]())
    #expect(driver.state.hasAccurateQuotas)
    #expect(try driver.exhaust(command, as: anna).count == 4)

    driver.state = driver.state.restoredInNewEpoch()
    #expect(driver.state.hasAccurateQuotas)
    // Leases survive the restore and count against the quota until they expire.
    driver.time = driver.state.time.rawValue + 10_000_000_000
    _ = try driver.apply([UInt8]())
    #expect(try driver.exhaust(command, as: anna) == (4, ownLimit))
  }

  @Test func adminHasReserveAfterAnonymousClientsFillTable() throws {
    var driver = try Self.makeDriver(isAuthEnabled: false) { $0.sessions = 16 }
    #expect(try driver.exhaust(Self.open, as: .none).count == 16)
    _ = try driver.applyOneShot(.user(.setAuthEnabled(true, initialAdmin: .admin)), as: .none)
    #expect(try driver.exhaust(Self.open, as: .admin).count == 2)
  }

  @Test func keysWithTTLCountAsLeasesAndCanBeRenewedAtQuota() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["write", "limit leases 2"])
    let ttl = WriteOptions(lifetime: .milliseconds(5000))
    for key in ["a", "b", "a"] {
      #expect(try driver.applyOneShot(put(key, ttl), as: anna).code == nil)
    }
    try driver.reload()
    #expect(try driver.applyOneShot(put("c", ttl), as: anna).code == .quotaExceeded)
    #expect(try driver.applyOneShot(Self.grant, as: anna).code == .quotaExceeded)
    #expect(try driver.applyOneShot(put("a", "permanent"), as: anna).code == nil)
    #expect(try driver.applyOneShot(put("c", ttl), as: anna).code == nil)
  }

  @Test func lockQuotaCountsEachLockOfRequest() throws {
    var driver = try Self.makeDriver { $0.lockRequests = 8 }
    let anna = try driver.setUser("anna", ["lock"])
    let session = try driver.openSession(as: anna)
    #expect(try driver.apply(requestID(session, 1), acquire("a", "b"), as: anna).code == nil)
    try driver.reload()
    #expect(try driver.apply(requestID(session, 2), acquire("c"), as: anna).code == .quotaExceeded)
    let release = Command.release(Release(token: 1, name: [97]))
    #expect(try driver.apply(requestID(session, 3), release, as: anna).code == nil)
    let pair = acquire("c", "d")
    #expect(try driver.apply(requestID(session, 4), pair, as: anna).code == .quotaExceeded)
    #expect(try driver.apply(requestID(session, 5), acquire("c"), as: anna).code == nil)
  }

  @Test(arguments: [true, false])
  func largeOneShotRepliesDoNotBlockSmallWrites(isAuthEnabled: Bool) throws {
    var driver = try Self.makeDriver(isAuthEnabled: isAuthEnabled) { $0.oneShotBytes = 8000 }
    let anna = try driver.setUser("anna", ["write"])
    _ = try driver.applyOneShot(put("large", Self.largeValue), as: anna)
    let (count, message) = try driver.exhaust(Self.largeRead, as: anna)
    #expect(count == (isAuthEnabled ? 2 : 8) && message.hasPrefix("overloaded"))
    try driver.reload()
    #expect(try driver.applyOneShot(put("small", "1"), as: anna).code == nil)
    let adminCode = try driver.applyOneShot(Self.largeRead, as: .admin).code
    #expect(adminCode == (isAuthEnabled ? nil : .overloaded))

    // A write with a large reply is rolled back, and its retry runs once there is room.
    let swap = put("large", WriteOptions(wantsPrevious: true))
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 1, low: 1),
      expiry: ClusterTime(driver.time + 9_000_000_000)
    )
    #expect(try driver.apply(identity, swap, as: anna).code == .overloaded)
    #expect(driver.state.revision == Revision(3))
    driver.time += 2_000_000_000
    #expect(try driver.apply(identity, swap, as: anna).code == nil)
  }

  @Test(arguments: [true, false])
  func renewalsAndCleanupWorkWhenOneShotCacheIsFull(isAuthEnabled: Bool) throws {
    var driver = try Self.makeDriver(isAuthEnabled: isAuthEnabled) { $0.oneShots = 32 }
    let anna = try driver.setUser("anna", ["write"])
    let lease = try driver.grantLease(as: anna)
    #expect(try driver.exhaust(put("a", "1"), as: anna).count == (isAuthEnabled ? 7 : 30))
    for _ in 0..<10 {
      #expect(try driver.applyOneShot(.renewLeases([lease]), as: anna) == .renewed([true]))
    }
    #expect(try driver.applyOneShot(.revokeLease(lease), as: anna).code == nil)
    #expect(try driver.applyOneShot(.revokeLease(lease), as: anna).code == .overloaded)
    let session = try driver.openSession(as: anna)
    #expect(try driver.apply(requestID(session, 1), put("a", "2"), as: anna).code == nil)
    #expect(try driver.applyOneShot(.user(.set([98], [])), as: .admin) == .done)
    #expect(try driver.exhaust(Self.open, as: anna).count == (isAuthEnabled ? 2 : 1))
  }

  @Test(arguments: [ErrorCode.storedReplyLimit, .overloaded])
  func renewalsAndCleanupWorkWhenSessionRepliesAreFull(code: ErrorCode) throws {
    var driver = try Self.makeDriver { limits in
      if code == .overloaded { limits.totalStoredReplyBytes = 20_000 }
      if code == .storedReplyLimit { limits.storedReplyBytes = 5000 }
    }
    let anna = try driver.setUser("anna", ["write", "lock"])
    _ = try driver.applyOneShot(put("large", Self.largeValue), as: anna)
    let lease = try driver.grantLease(as: anna)
    let session = try driver.openSession(as: anna)
    var sequence: UInt64 = 0
    func send(_ command: Command) throws -> ErrorCode? {
      sequence += 1
      return try driver.apply(requestID(session, sequence), command, as: anna).code
    }
    #expect(try send(acquire("a")) == nil)
    for _ in 0..<5 { #expect(try send(Self.largeRead) == nil) }
    try driver.reload()
    #expect(try send(put("a", "1")) == code)
    let other = try driver.openSession(as: anna)
    #expect(try driver.apply(requestID(other, 1), put("a", "1"), as: anna).code == nil)
    let commands: [Command] = [
      .keepAlive, .renewLeases([lease]), .release(Release(token: 1)), .revokeLease(lease),
      .closeSession,
    ]
    for command in commands { #expect(try send(command) == nil, "\(command)") }
    #expect(driver.state.hasAccurateQuotas)
  }

  @Test(arguments: [true, false])
  func cleanupCannotExceedReplyQuotaWithoutBound(aborts: Bool) throws {
    var driver = try Self.makeDriver { $0.totalStoredReplyBytes = 3000 }
    let anna = try driver.setUser("anna", ["lock"])
    let session = try driver.openSession(as: anna)
    #expect(try driver.apply(requestID(session, 1), acquire("a"), as: anna).code == nil)
    for sequence in UInt64(2)...400 {
      if aborts {
        let outcome = Outcome(session: session, sequence: SequenceNumber(sequence))
        _ = try driver.applyOneShot(.outcome(outcome), as: anna)
      } else {
        let cancel = Command.cancelAcquire(SequenceNumber(1))
        _ = try driver.apply(requestID(session, sequence), cancel, as: anna)
      }
    }
    #expect((6000..<6100).contains(driver.state.storedReplyBytes))
    #expect(try driver.apply(requestID(session, 401), .closeSession, as: anna) == .done)
  }

  @Test func smallRepliesOfOneUserLeaveRoomForOthers() throws {
    var driver = try Self.makeDriver {
      $0.totalStoredReplyBytes = 8000
      $0.replyBytes = 2000
    }
    let anna = try driver.setUser("anna", ["write"])
    let bert = try driver.setUser("bert", ["write"])
    _ = try driver.applyOneShot(put("large", Self.largeValue), as: bert)
    for _ in 0..<3 {
      let session = try driver.openSession(as: anna)
      for sequence in UInt64(1)...100 {
        _ = try driver.apply(requestID(session, sequence), put("a", "1"), as: anna)
      }
    }
    #expect(driver.state.storedReplyBytes > 8000)
    let session = try driver.openSession(as: bert)
    #expect(try driver.apply(requestID(session, 1), Self.largeRead, as: bert).code == nil)
  }

  @Test func writesToAwaitedQueuesDoNotAccumulateTimers() throws {
    var driver = try Self.makeDriver(isAuthEnabled: false) { $0.cleanupSteps = 4 }
    let session = try driver.openSession(ttl: 1000)
    let queues = (0..<10).map { Array("q\($0)/".utf8) }
    var commands = queues.map { Command.acquire(Acquire([Acquire.Target($0, .claim)], wait: .max)) }
    // A key that is named after its queue wakes the claims, but can't be claimed.
    let puts = queues.map { Operation.put(Put(key: $0, value: [])) }
    let deletes = queues.map { Operation.delete(Delete(key: $0)) }
    for round in 0..<20 {
      let transaction = TransactionOperation(then: round % 2 == 0 ? puts : deletes)
      commands.append(.operation(.transaction(transaction)))
    }
    let requests = commands.enumerated().map { Request(requestID(session, UInt64($0 + 1)), $1) }
    _ = try driver.apply(requests)
    #expect((2...11).contains(driver.state.timers.count))
    try driver.reload()
  }

  @Test func nodeSessionIsExemptFromSessionQuota() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["write", "limit sessions 1"])
    let user = driver.state.userID(of: anna)
    let ttl = try TimeToLive(milliseconds: 1000)
    let slot = try driver.state.insertNodeSession(ttl: ttl, user: user)
    let session = SessionID(driver.state.sessions.id(ofSlot: slot) + 1)
    #expect(try driver.apply(requestID(session, 1), put("a", "1"), as: anna).code == nil)
    try driver.reload()
    #expect(driver.state.quotas.usage(of: .storedReplyBytes, by: user) > 0)
    #expect(try driver.exhaust(Self.open, as: anna).count == 1)
    driver.time += 1_000_000_000
    #expect(try driver.exhaust(Self.open, as: anna).count == 0)
    #expect(driver.state.quotas.nodeSessionCount == 0)
  }

  // Invariants: U6.
  @Test func limitRuleBoundsNumberOfWatches() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", ["read"])
    let bert = try driver.setUser("bert", ["read", "limit watches 9"])
    var table = WatchTable(state: driver.state)
    let counts = [anna, bert, .admin].enumerated().map { connection, credential in
      (UInt64(0)..<20).count { watch in
        let id = WatcherID(connection: UInt64(connection), watch: watch)
        let request = WatchRequest(watch: watch, range: .all)
        return (try? table.start(request, as: id, by: credential, on: driver.state))
          != nil
      }
    }
    #expect(counts == [20, 9, 20])
  }

  @Test(arguments: [true, false])
  func revokedLeasesDoNotAccumulateTimers(usesCustomID: Bool) throws {
    var driver = Driver()
    // This session's timer stays at the top of the heap, ahead of the stale ones.
    let session = try driver.openSession(ttl: 1000)
    let commands: [Command] =
      usesCustomID
      ? [.grantNamedLease(id: 7, ttl: 1_000_000), .revokeLease(7)]
      : [put("a", WriteOptions(lifetime: .milliseconds(1_000_000)))]
    let requests = (UInt64(1)...1200).map { sequence in
      Request(
        requestID(session, sequence, acked: sequence),
        commands[Int(sequence) % commands.count]
      )
    }
    _ = try driver.apply(requests)
    #expect(driver.state.timers.count < 300)
    driver.time += 1_000_000_000_000
    for _ in 0..<3 { _ = try driver.apply([UInt8]()) }
    #expect(driver.state.leases.count == 0 && driver.state.sessions.count == 0)
  }
}

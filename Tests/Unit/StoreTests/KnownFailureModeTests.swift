import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Tests for request and session bugs that have occurred in other systems.
@Suite struct SessionFailureTests {
  // Invariants: E5.
  @Test func retainsReplyUntilAcknowledged() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 366 * 86_400_000)
    let first = try driver.apply(
      requestID(session, 1),
      .operation(.update(Update(key: [1], .add(1))))
    )
    for day in UInt64(1)...300 {
      driver.time += 86_400_000_000_000
      _ = try driver.apply(requestID(session, 1 + day), put("other", "\(day)"))
    }
    let retryReply = try driver.apply(
      requestID(session, 1),
      .operation(.update(Update(key: [1], .add(1))))
    )
    #expect(retryReply == first)
  }

  // Invariants: E7.
  @Test func retriedReadReturnsOriginalValue() throws {
    var driver = Driver()
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), put("a", "1"))
    let get = Command.operation(.get(Get(key: Array("a".utf8))))
    let first = try driver.apply(requestID(session, 2), get)
    _ = try driver.apply(requestID(session, 3), put("a", "2"))
    #expect(try driver.apply(requestID(session, 2), get) == first)
  }

  // Invariants: E6, E10.
  @Test func neverReusesSessionOrLeaseIDs() throws {
    var driver = Driver()
    var usedIDs: Set<UInt64> = []
    for round in UInt64(1)...200 {
      let session = try driver.openSession(id: round)
      #expect(usedIDs.insert(session.rawValue).inserted)
      let reply = try driver.apply(requestID(session, 1), .grantLease(ttl: 1000))
      guard case .leaseGranted(let lease, _) = reply else { return #expect(Bool(false)) }
      #expect(usedIDs.insert(lease).inserted)
      _ = try driver.apply(requestID(session, 2), .revokeLease(lease))
      _ = try driver.apply(requestID(session, 3), .closeSession)
      let lateReply = try driver.apply(requestID(session, 4), put("a", "1"))
      #expect(lateReply == .failure(Failure(.sessionExpired)))
    }
    #expect(driver.state.revision == .initial)
  }

  // Invariants: E15.
  @Test func rejectsRequestsOverStoredReplyLimit() throws {
    var limits = StateLimits()
    limits.storedReplyBytes = 2000
    var driver = Driver(limits: limits)
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), put("a", String(repeating: "x", count: 900)))
    let get = Command.operation(.get(Get(key: Array("a".utf8))))
    var sequence: UInt64 = 1
    var reply = Reply.done
    repeat {
      sequence += 1
      reply = try driver.apply(requestID(session, sequence), get)
    } while reply != .failure(Failure(.storedReplyLimit)) && sequence < 10
    #expect(sequence == 5)
    #expect(driver.state.storedReplyBytes < 3000)
    // Acknowledging earlier replies frees capacity, so the same sequence number now succeeds.
    let retryReply = try driver.apply(requestID(session, sequence, acked: sequence), get)
    guard case .value = retryReply else { return #expect(Bool(false), "\(retryReply)") }
  }
}

/// Tests for lease and lock bugs that have occurred in other systems.
@Suite struct LeaseAndLockFailureTests {
  private func acquire(wait: UInt64 = .max, delay: UInt64 = 0) -> Command {
    .acquire(Acquire([Acquire.Target(Array("L".utf8))], wait: wait, delay: delay))
  }

  private func release(_ token: UInt64) -> Command {
    .release(Release(token: token, name: Array("L".utf8)))
  }

  // Invariants: F1.
  @Test func doesNotGrantLockToExpiredSession() throws {
    var driver = Driver()
    let holder = try driver.openSession(ttl: 100_000, id: 1)
    let expiringWaiter = try driver.openSession(ttl: 1000, id: 2)
    let nextWaiter = try driver.openSession(ttl: 100_000, id: 3)
    #expect(try driver.apply(requestID(holder, 1), acquire()) == .lock(.granted(token: 1)))
    _ = try driver.apply(requestID(expiringWaiter, 1), acquire())
    _ = try driver.apply(requestID(nextWaiter, 1), acquire())
    // The release is in the same entry that expires the first waiter's session.
    driver.time += 1_000_000_000
    _ = try driver.apply(requestID(holder, 2), release(1))
    let events = driver.output.events.map { $0.session }
    #expect(events == [nextWaiter])
    #expect(try driver.apply(requestID(nextWaiter, 1), acquire()) == .lock(.granted(token: 2)))
  }

  // Invariants: F13.
  @Test func expiredWaitersDoNotBlockQueue() throws {
    var driver = Driver()
    let holder = try driver.openSession(ttl: 100_000, id: 1)
    _ = try driver.apply(requestID(holder, 1), acquire())
    for id in UInt64(2)...20 {
      _ = try driver.apply(requestID(try driver.openSession(ttl: 1000, id: id), 1), acquire())
    }
    let last = try driver.openSession(ttl: 100_000, id: 21)
    #expect(try driver.apply(requestID(last, 1), acquire()) == .lock(.waiting(ahead: 19)))
    driver.time += 5_000_000_000
    _ = try driver.apply([UInt8]())
    guard case .inspection(.lock(let info)) = try driver.read(.lock(Array("L".utf8), limit: 30))
    else { return #expect(Bool(false)) }
    #expect(info.waiters.map { $0.session } == [last])
    _ = try driver.apply(requestID(holder, 2), release(1))
    #expect(driver.output.events.map { $0.session } == [last])
  }

  // Invariants: F15.
  @Test func releaseWakesOnlyOneWaiter() throws {
    var driver = Driver()
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), acquire())
    for sequence in UInt64(2)...100 {
      let target = Acquire.Target(Array("L".utf8))
      let command = Command.acquire(Acquire([target], owner: sequence, wait: .max))
      _ = try driver.apply(requestID(session, sequence), command)
    }
    for token in UInt64(1)...99 {
      _ = try driver.apply(requestID(session, 200 + token), release(token))
      #expect(driver.output.events.map { $0.sequence.rawValue } == [token + 1])
    }
  }

  // Invariants: F12.
  @Test func duplicateReleaseDoesNotAffectNextHolder() throws {
    var driver = Driver()
    let first = try driver.openSession(id: 1)
    let second = try driver.openSession(id: 2)
    _ = try driver.apply(requestID(first, 1), acquire())
    _ = try driver.apply(requestID(second, 1), acquire())
    let released = try driver.apply(requestID(first, 2), release(1))
    #expect(try driver.apply(requestID(first, 2), release(1)) == released)
    let secondRelease = try driver.apply(requestID(first, 3), release(1))
    #expect(secondRelease == .failure(Failure(.lockNotHeld, bytes: Array("L".utf8))))
    #expect(driver.state.isFenceValid(Fence(lock: Array("L".utf8), token: 2)))
  }

  // Invariants: F4.
  @Test func olderTimestampDoesNotChangeClusterTime() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1000)
    driver.time += 900_000_000
    _ = try driver.apply(requestID(session, 0, acked: 0), .keepAlive)
    // A new leader with a lagging clock must neither expire nor extend the session.
    let deadline = driver.state.nextDeadline
    driver.time = 5
    #expect(
      try driver.apply(requestID(session, 1), put("a", "1")) != .failure(Failure(.sessionExpired))
    )
    #expect(driver.state.time == ClusterTime(1_900_000_000))
    #expect(try driver.apply(requestID(session, 0, acked: 0), .keepAlive) == .done)
    #expect(driver.state.nextDeadline == deadline)
  }

  // Invariants: F6.
  @Test func snapshotPreservesDeadlines() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1000)
    driver.time += 999_000_000
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(
      try driver.apply(requestID(session, 1), put("a", "1")) != .failure(Failure(.sessionExpired))
    )
    driver.time += 1_000_000
    let lateReply = try driver.apply(requestID(session, 2), put("a", "2"))
    #expect(lateReply == .failure(Failure(.sessionExpired)))
  }

  // Invariants: F5, F10.
  @Test func expiredLeaseRejectsKeysAndRenewal() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 100_000)
    guard
      case .leaseGranted(let lease, _) = try driver.apply(
        requestID(session, 1),
        .grantLease(ttl: 500)
      )
    else { return #expect(Bool(false)) }
    var options = WriteOptions()
    options.lifetime = .lease(lease)
    let write = Command.operation(.put(Put(key: [1], value: [2], options: options)))
    _ = try driver.apply(requestID(session, 2), write)
    driver.time += 500_000_000
    // These requests are in the entry that expires the lease. Its key must be deleted, and no new
    // key can be attached.
    let replies = try driver.apply([
      Request(requestID(session, 3), write),
      Request(requestID(session, 4), .renewLeases([lease])),
      Request(requestID(session, 5), .operation(.get(Get(key: [1])))),
    ])
    #expect(replies[0] == .failure(Failure(.leaseNotFound, detail: lease)))
    #expect(replies[1] == .renewed([false]))
    #expect(replies[2] == .value(revision: Revision(3), nil))
    #expect(driver.state.keyspace.attachments.count == 0)
  }

  // Invariants: F20.
  @Test(arguments: [0, 99, CommandLimits.maxKeyTTL + 1, UInt64(Int64.max), .max])
  func rejectsOutOfRangeTTL(ttl: UInt64) throws {
    var driver = Driver()
    let session = try driver.openSession()
    let rejection = Reply.failure(Failure(.invalidTTL, detail: ttl))
    #expect(try driver.apply(requestID(session, 1), .grantLease(ttl: ttl)) == rejection)
    #expect(
      try driver.apply(requestID(session, 2), .openSession(OpenSession(ttl: ttl))) == rejection
    )
    var options = WriteOptions()
    options.lifetime = .milliseconds(ttl)
    let write = Command.operation(.put(Put(key: [1], value: [], options: options)))
    #expect(try driver.apply(requestID(session, 3), write) == rejection)
    #expect(driver.state.leases.count == 0 && driver.state.revision == .initial)
  }
}

/// Tests for watch bugs that have occurred in other systems.
@Suite struct WatchFailureTests {
  private func deliveredRevisions(
    _ request: WatchRequest,
    _ driver: Driver,
    _ table: inout WatchTable
  ) throws -> [UInt64] {
    var output = WatchOutput()
    table.advance(on: driver.state, into: &output)
    return try output.events.flatMap { _, _, bytes -> [UInt64] in
      guard case .watch(let event) = try Event(decodingAll: Array(output.bytes[bytes])),
        event.watches.contains(request.watch)
      else { return [] }
      return event.changes.map { $0.entry.modified.rawValue }
    }
  }

  private func makeDriver(at revision: UInt64) throws -> Driver {
    var driver = Driver()
    let session = try driver.openSession()
    for index in 1..<revision {
      _ = try driver.apply(requestID(session, index), put("a", "\(index)"))
    }
    return driver
  }

  // Invariants: G6.
  @Test func watchFromFutureRevisionSkipsEarlierChanges() throws {
    var driver = try makeDriver(at: 3)
    var table = WatchTable(state: driver.state)
    var request = WatchRequest(watch: 1, range: .all, start: Revision(6))
    request.wantsProgress = true
    request.allowsFutureStart = true
    let id = WatcherID(connection: 1, watch: 1)
    #expect(try table.start(request, as: id, by: .none, on: driver.state) == Revision(6))
    var output = WatchOutput()
    table.notifyProgress(into: &output)
    #expect(output.events.isEmpty, "must not report progress for a future revision")
    for revision in UInt64(4)...7 {
      _ = try driver.apply(
        .oneShot(OneShotID(high: 3, low: revision), expiry: ClusterTime(driver.time)),
        put("a", "\(revision)")
      )
      #expect(try deliveredRevisions(request, driver, &table) == (revision < 6 ? [] : [revision]))
    }
  }

  // Invariants: G9.
  @Test func watchStartsAtNextRevisionByDefault() throws {
    var driver = try makeDriver(at: 3)
    var table = WatchTable(state: driver.state)
    let request = WatchRequest(watch: 1, range: .all)
    let id = WatcherID(connection: 1, watch: 1)
    #expect(try table.start(request, as: id, by: .none, on: driver.state) == Revision(4))
    #expect(try deliveredRevisions(request, driver, &table) == [])
    _ = try driver.apply(
      .oneShot(OneShotID(high: 3, low: 1), expiry: ClusterTime(driver.time)),
      put("a", "4")
    )
    #expect(try deliveredRevisions(request, driver, &table) == [4])
  }

  // Invariants: G12.
  @Test func resumedWatchHasNoDuplicatesOrGaps() throws {
    let driver = try makeDriver(at: 8)
    for lastRevision in UInt64(1)...8 {
      // Use a new table, as if the client had reconnected to another node.
      var table = WatchTable(state: driver.state)
      let request = WatchRequest(watch: 1, range: .all, start: Revision(lastRevision + 1))
      let id = WatcherID(connection: 9, watch: 1)
      try table.start(request, as: id, by: .none, on: driver.state)
      #expect(try deliveredRevisions(request, driver, &table) == Array((lastRevision + 1)..<9))
    }
  }

  // Invariants: G2.
  @Test func watchReceivesMissedChangesAfterSnapshotInstall() throws {
    var driver = try makeDriver(at: 2)
    let oldState = driver.state
    var table = WatchTable(state: oldState)
    let request = WatchRequest(watch: 1, range: .all)
    try table.start(
      request,
      as: WatcherID(connection: 1, watch: 1),
      by: .none,
      on: oldState
    )
    for revision in UInt64(3)...6 {
      _ = try driver.apply(
        .oneShot(OneShotID(high: 3, low: revision), expiry: ClusterTime(driver.time)),
        put("a", "\(revision)")
      )
    }
    driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
    #expect(try deliveredRevisions(request, driver, &table) == [3, 4, 5, 6])
    #expect(try deliveredRevisions(request, driver, &table) == [])
  }
}

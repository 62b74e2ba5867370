import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that the work per log entry is bounded, regardless of the number of holders, waiters,
/// keys, or deadlines.
@Suite struct BoundedStepsTests {
  private static func limits(_ steps: Int) -> StateLimits {
    var limits = StateLimits()
    limits.cleanupSteps = steps
    return limits
  }

  private func acquire(
    _ driver: inout Driver,
    _ session: SessionID,
    _ sequence: UInt64,
    _ mode: Acquire.Mode,
    owner: UInt64
  ) throws -> LockState {
    let target = Acquire.Target(Array("L".utf8), mode)
    let reply = try driver.apply(
      requestID(session, sequence, acked: sequence),
      .acquire(Acquire([target], owner: owner, wait: .max))
    )
    guard case .lock(let state) = reply else { throw Failure(.malformed) }
    return state
  }

  /// Applies empty entries until no timers are due, and returns the events of each entry.
  private func drain(_ driver: inout Driver) throws -> [[Event]] {
    var entries: [[Event]] = []
    while let deadline = driver.state.nextDeadline, deadline.rawValue <= driver.time {
      _ = try driver.apply([UInt8]())
      entries.append(try events(driver))
    }
    return entries
  }

  private func events(_ driver: Driver) throws -> [Event] {
    try driver.output.events.map { event in
      try Event(decodingAll: Array(driver.output.eventBytes[event.bytes]))
    }
  }

  // Invariants: F2.
  @Test func forceReleaseRevokesTokensImmediatelyAndNotifiesIncrementally() throws {
    var driver = Driver(limits: Self.limits(4))
    let holder = try driver.openSession(id: 1)
    let waiter = try driver.openSession(id: 2)
    for sequence in UInt64(1)...30 {
      #expect(
        try acquire(&driver, holder, sequence, .shared, owner: sequence)
          == .granted(token: sequence)
      )
    }
    #expect(try acquire(&driver, waiter, 1, .exclusive, owner: 1) == .waiting(ahead: 0))
    let name = Array("L".utf8)
    #expect(try driver.apply(requestID(waiter, 2, acked: 2), .forceRelease(name)) == .done)
    var receivedEvents = try events(driver)
    #expect(receivedEvents.count == 2)
    // Most holders haven't been removed yet, but their tokens are already invalid.
    var options = WriteOptions()
    options.fence = Fence(lock: name, token: 30)
    let write = Command.operation(.put(Put(key: [1], value: [], options: options)))
    let fencedReply = try driver.apply(requestID(holder, 31, acked: 31), write)
    #expect(fencedReply == .failure(Failure(.fenced, bytes: name)))
    receivedEvents += try events(driver)
    let lateReply = try driver.apply(
      requestID(holder, 32, acked: 32),
      .release(Release(token: 29, name: name))
    )
    #expect(lateReply == .failure(Failure(.lockNotHeld, bytes: name)))
    receivedEvents += try events(driver)
    let secondReply = try driver.apply(requestID(waiter, 3, acked: 3), .forceRelease(name))
    #expect(secondReply == .failure(Failure(.lockNotHeld, bytes: name)))
    receivedEvents += try events(driver)
    for entry in try drain(&driver) {
      #expect(entry.count <= 5)
      receivedEvents += entry
    }
    let lostTokens = receivedEvents.compactMap { event -> UInt64? in
      if case .lockLost(let token, _) = event { token } else { nil }
    }
    #expect(lostTokens == Array(1...30))
    #expect(
      receivedEvents.last
        == .lockResolved(SequenceNumber(1), .lock(.granted(token: 31)))
    )
  }

  // Invariants: F3.
  @Test func pendingForceReleaseDoesNotRevokeNewHolder() throws {
    var driver = Driver(limits: Self.limits(2))
    let session = try driver.openSession(id: 1)
    for sequence in UInt64(1)...20 {
      _ = try acquire(&driver, session, sequence, .shared, owner: sequence)
    }
    let name = Array("L".utf8)
    _ = try driver.apply(requestID(session, 21, acked: 21), .forceRelease(name))
    #expect(try acquire(&driver, session, 22, .shared, owner: 99) == .granted(token: 21))
    _ = try drain(&driver)
    let fence = Fence(lock: name, token: 21)
    #expect(driver.state.isFenceValid(fence))
    let reply = try driver.read(.lock(name, limit: 10))
    guard case .inspection(.lock(let info)) = reply else { return #expect(Bool(false)) }
    #expect(info.holders.map { $0.token } == [21])
  }

  // Invariants: F14.
  @Test func grantsSharedWaitersIncrementallyInFIFOOrder() throws {
    var driver = Driver(limits: Self.limits(8))
    let writer = try driver.openSession(id: 1)
    let reader = try driver.openSession(id: 2)
    #expect(try acquire(&driver, writer, 1, .exclusive, owner: 1) == .granted(token: 1))
    for sequence in UInt64(1)...50 {
      let state = try acquire(&driver, reader, sequence, .shared, owner: sequence)
      #expect(state == .waiting(ahead: sequence - 1))
    }
    let release = Release(token: 1, name: Array("L".utf8))
    _ = try driver.apply(requestID(writer, 2, acked: 2), .release(release))
    var granted = try events(driver)
    #expect(granted.count == 4)
    for entry in try drain(&driver) {
      #expect(entry.count <= 8)
      granted += entry
    }
    let expected = (UInt64(1)...50).map { sequence in
      Event.lockResolved(SequenceNumber(sequence), .lock(.granted(token: sequence + 1)))
    }
    #expect(granted == expected)
  }

  // Invariants: F10, F19.
  @Test func expiredSessionRejectsRequestsDuringIncrementalCleanup() throws {
    var driver = Driver(limits: Self.limits(8))
    let session = try driver.openSession(ttl: 1000, id: 1)
    let other = try driver.openSession(ttl: 100_000, id: 2)
    for sequence in UInt64(1)...60 {
      var options = WriteOptions()
      options.lifetime = .lease(session.rawValue)
      let put = Put(key: [UInt8(sequence)], value: [], options: options)
      _ = try driver.apply(requestID(session, sequence, acked: sequence), .operation(.put(put)))
    }
    for sequence in UInt64(1)...40 {
      let target = Acquire.Target([UInt8(sequence)])
      _ = try driver.apply(requestID(session, 60 + sequence), .acquire(Acquire([target])))
    }
    driver.time += 1_000_000_000
    var entryCount = 0
    repeat {
      let previousRevision = driver.state.revision.rawValue
      let lateReply = try driver.apply(requestID(session, 200), put("a", "1"))
      #expect(lateReply == .failure(Failure(.sessionExpired)))
      #expect(driver.state.revision.rawValue <= previousRevision + 1)
      entryCount += 1
    } while driver.state.nextDeadline.map { $0.rawValue <= driver.time } ?? false
    #expect(entryCount >= 100 / 8)
    let reply = try driver.read(.range(RangeQuery(.all)))
    guard case .page(let page) = reply else { return #expect(Bool(false)) }
    #expect(page.count == 0)
    #expect(driver.state.locks.records.count == 0 && driver.state.sessions.count == 1)
    #expect(driver.state.liveSession(other) != nil)
  }

  /// A small step limit spreads cleanup over more entries, but must not leave conflicting holders,
  /// grantable waiters, or stale index entries.
  // Invariants: F14, F16, F19.
  @Test(arguments: UInt64(1)...scaled(1, full: 20))
  func incrementalCleanupPreservesLockInvariants(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed &* 31)
    var limits = ModelTests.limits
    limits.cleanupSteps = 1 + Int(seed % 4)
    limits.lockRequests = 60
    var driver = Driver(limits: limits)
    for step in 0..<400 {
      driver.time = workload.time
      for reply in try driver.apply(workload.batch()) { workload.observe(reply) }
      driver.state.checkLocks(isSettled: false)
      guard step % 10 == 0 else { continue }
      _ = try drain(&driver)
      driver.state.checkLocks(isSettled: true)
      if step % 50 == 0 {
        driver.state = try ReplicatedState(chunks: driver.state.snapshotChunks())
        driver.state.checkLocks(isSettled: true)
      }
    }
  }

  // Invariants: S6.
  @Test func leaseListSkipsManyExpiredLeases() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1_000_000)
    for sequence in UInt64(1)...3000 {
      let ttl: UInt64 = sequence == 2999 ? 900_000 : 1000
      _ = try driver.apply(requestID(session, sequence, acked: sequence), .grantLease(ttl: ttl))
    }
    driver.time += 2_000_000_000
    _ = try drain(&driver)
    let reply = try driver.read(.leases(after: 0, limit: 10))
    guard case .inspection(.leases(let leases)) = reply else { return #expect(Bool(false)) }
    #expect(leases.count == 1 && leases.first?.ttl == 900_000)
  }
}

extension ReplicatedState {
  /// Checks the invariants of locks, lock requests, and their indexes.
  ///
  /// If `isSettled` is true, also checks the invariants that hold only when no timers are due.
  func checkLocks(isSettled: Bool) {
    var waiting = 0
    var requests = 0
    var granted = 0
    for slot in 0..<UInt32(locks.requests.slotCount) {
      guard let request = locks.requests[slot] else { continue }
      if request.isWaiting {
        waiting += 1
        var isFound = false
        locks.forEachNestedRequest(of: request) { waiterSlot in
          isFound = isFound || waiterSlot == slot
          return true
        }
        #expect(isFound)
      } else {
        granted += 1
        #expect(locks.findRequest(withToken: request.token) == slot)
      }
      requests += 1
    }
    #expect(locks.waiterIndex.count == waiting && locks.requestIndex.count == requests)
    #expect(locks.grants.count == granted && locks.holderIndex.count == granted)
    for slot in 0..<UInt32(locks.records.slotCount) {
      guard let lock = locks.records[slot] else { continue }
      let modes = modes(of: lock.holders)
      #expect(!modes.contains(.exclusive) || modes.count == 1)
      var usedPermits: UInt64 = 0
      for case .permits(let count, _) in modes { usedPermits += UInt64(count) }
      #expect(usedPermits <= UInt64(lock.totalPermits))
      guard isSettled else { continue }
      #expect(locks.firstRevokedRequest(of: slot) == nil)
      #expect(lock.holders.count + lock.waiters.count > 0 || lock.delayDeadline > time)
      guard let first = locks.entries[lock.waiters.first, orNone: LockTable.none] else { continue }
      #expect(!locks.canGrant(first.requestSlot, at: time))
    }
  }

  private func modes(of list: LockEntryList) -> [Acquire.Mode] {
    var modes: [Acquire.Mode] = []
    var entrySlot = list.first
    while let current = locks.entries[entrySlot, orNone: LockTable.none] {
      modes.append(current.mode)
      entrySlot = current.next
    }
    #expect(modes.count == list.count)
    return modes
  }
}

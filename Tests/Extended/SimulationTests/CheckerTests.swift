import RoostBase
import RoostRaft
@testable import RoostSimulation
import RoostStore
import RoostWire
import Testing
import TestSupport

/// Tests that the lock, session, lease, and time checkers detect invariant violations.
@Suite struct CheckerTests {
  private static let lock = Array("lock".utf8)
  private static let millisecond: UInt64 = 1_000_000

  private static func request(
    _ session: UInt64,
    _ sequenceNumber: UInt64,
    _ command: Command
  ) -> Request {
    let sequence = SequenceNumber(sequenceNumber)
    return Request(
      .session(SessionID(session), sequence, firstIncomplete: sequence),
      command
    )
  }

  /// Returns a model with sessions 1 and 2, both opened at time 0 with a one-second TTL.
  private static func makeModel() -> LockModel {
    var model = LockModel()
    for session in 1...2 as ClosedRange<UInt64> {
      let opened = OpenSessionReply(session: SessionID(session), ttl: 1000, time: .zero)
      let openRequest = Request(
        .oneShot(OneShotID(high: 0, low: session), expiry: .zero),
        .openSession(OpenSession(ttl: 1000))
      )
      #expect(model.observe(openRequest, .sessionOpened(opened), at: .zero, isFirst: true) == nil)
    }
    return model
  }

  private static func acquire(
    _ model: inout LockModel,
    _ session: UInt64,
    token: UInt64,
    _ mode: Acquire.Mode = .exclusive,
    delay: UInt64 = 0,
    at milliseconds: UInt64 = 1
  ) -> String? {
    model.beginEntry()
    let acquire = Acquire([Acquire.Target(lock, mode)], wait: 0, delay: delay)
    return model.observe(
      request(session, token, .acquire(acquire)),
      .lock(.granted(token: token)),
      at: ClusterTime(milliseconds * millisecond),
      isFirst: true
    )
  }

  @Test func detectsGrantOfHeldLock() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 1) == nil)
    #expect(Self.acquire(&model, 2, token: 2) != nil)
  }

  @Test func detectsConcurrentHoldersOfExpiringLock() {
    var checker = ExpiringLockChecker()
    #expect(checker.acquire(1, by: 1, until: 100, at: 10) == nil)
    #expect(checker.acquire(2, by: 2, until: 100, at: 20) == nil, "locks are independent")
    #expect(checker.acquire(1, by: 2, until: 200, at: 99) != nil, "the lock is still held")
    #expect(checker.acquire(1, by: 2, until: 200, at: 100) == nil, "the lock has expired")
    checker.release(1, by: 1)
    #expect(checker.acquire(1, by: 3, until: 300, at: 150) != nil, "only the holder can release")
    checker.release(1, by: 2)
    #expect(checker.acquire(1, by: 3, until: 300, at: 150) == nil)
    #expect(
      checker.acquire(1, by: 1, until: 140, at: 160) == nil,
      "a grant that arrives after its expiry must not conflict"
    )
  }

  @Test func detectsExclusiveGrantWhileLockIsShared() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 1, .shared) == nil)
    #expect(Self.acquire(&model, 2, token: 2, .shared) == nil)
    #expect(Self.acquire(&model, 2, token: 3) != nil)
  }

  @Test func detectsSemaphoreOverCapacity() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 1, .permits(2, of: 3)) == nil)
    #expect(Self.acquire(&model, 2, token: 2, .permits(1, of: 3)) == nil)
    #expect(Self.acquire(&model, 2, token: 3, .permits(1, of: 3)) != nil)
  }

  @Test func detectsNonIncreasingFencingToken() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 5) == nil)
    let release = Self.request(1, 9, .release(Release(token: 5, name: Self.lock)))
    #expect(model.observe(release, .released, at: .zero, isFirst: true) == nil)
    #expect(Self.acquire(&model, 2, token: 5) != nil)
    #expect(Self.acquire(&model, 2, token: 4) != nil)
    #expect(Self.acquire(&model, 2, token: 6) == nil)
  }

  @Test func detectsGrantDuringLockDelay() {
    var duringDelay = Self.makeModel()
    #expect(Self.acquire(&duringDelay, 1, token: 1, delay: 300) == nil)
    let renewal = Self.request(2, 0, .keepAlive)
    #expect(
      duringDelay.observe(renewal, .done, at: ClusterTime(900 * Self.millisecond), isFirst: true)
        == nil
    )
    var afterDelay = duringDelay
    #expect(Self.acquire(&duringDelay, 2, token: 2, at: 1200) != nil)
    #expect(Self.acquire(&afterDelay, 2, token: 2, at: 1300) == nil)
  }

  /// The expired holder's permits are blocked during the lock delay, but the others stay available.
  @Test func lockDelayAppliesOnlyToExpiredPermits() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 1, .permits(2, of: 3), delay: 300) == nil)
    let renewal = Self.request(2, 0, .keepAlive)
    let time = ClusterTime(900 * Self.millisecond)
    #expect(model.observe(renewal, .done, at: time, isFirst: true) == nil)
    var overcommitted = model
    #expect(Self.acquire(&model, 2, token: 2, .permits(1, of: 3), at: 1200) == nil)
    #expect(Self.acquire(&overcommitted, 2, token: 2, .permits(2, of: 3), at: 1200) != nil)
  }

  @Test func detectsEarlyOrLateSessionExpiry() {
    for (milliseconds, code) in [(999, ErrorCode.sessionExpired), (1000, .conditionFailed)] {
      var model = Self.makeModel()
      let time = ClusterTime(UInt64(milliseconds) * Self.millisecond)
      let put = Self.request(1, 1, .operation(.put(Put(key: [1], value: []))))
      #expect(model.observe(put, .failure(Failure(code)), at: time, isFirst: true) != nil)
    }
  }

  @Test func detectsWriteWithStaleFencingToken() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 1) == nil)
    let release = Self.request(1, 9, .release(Release(token: 1, name: Self.lock)))
    #expect(model.observe(release, .released, at: .zero, isFirst: true) == nil)
    let options = WriteOptions(fence: Fence(lock: Self.lock, token: 1))
    let put = Self.request(1, 10, .operation(.put(Put(key: [1], value: [], options: options))))
    let written = Reply.written(WriteReply(revision: Revision(1), version: 1))
    #expect(model.observe(put, written, at: .zero, isFirst: true) != nil)
  }

  @Test func detectsReleaseByNonOwner() {
    var model = Self.makeModel()
    #expect(Self.acquire(&model, 1, token: 1) == nil)
    let release = Self.request(2, 9, .release(Release(token: 1, name: Self.lock)))
    #expect(model.observe(release, .released, at: .zero, isFirst: true) != nil)
  }

  @Test func detectsAcquireThatBypassesQueue() {
    var model = Self.makeModel()
    let queuedAcquire = Self.request(1, 1, .acquire(Acquire([Acquire.Target(Self.lock)])))
    #expect(
      model.observe(queuedAcquire, .lock(.waiting(ahead: 0)), at: .zero, isFirst: true) == nil
    )
    #expect(Self.acquire(&model, 2, token: 1) == nil, "queue order is checked after the entry")
    #expect(model.endEntry() != nil)
  }

  @Test func detectsGrantOutOfFIFOOrder() {
    var model = Self.makeModel()
    for session in 1...2 as ClosedRange<UInt64> {
      let queuedAcquire = Self.request(session, 1, .acquire(Acquire([Acquire.Target(Self.lock)])))
      let reply = Reply.lock(.waiting(ahead: session - 1))
      #expect(model.observe(queuedAcquire, reply, at: .zero, isFirst: true) == nil)
    }
    var fair = model
    let first = SequenceNumber(1)
    let granted = Reply.lock(.granted(token: 1))
    fair.beginEntry()
    #expect(fair.observe(SessionID(1), first, granted, at: .zero) == nil)
    #expect(fair.endEntry() == nil)
    model.beginEntry()
    #expect(model.observe(SessionID(2), first, granted, at: .zero) == nil)
    #expect(model.endEntry() != nil)
  }

  @Test func detectsGrantWithoutWaiter() {
    var model = Self.makeModel()
    let granted = Reply.lock(.granted(token: 1))
    #expect(model.observe(SessionID(1), SequenceNumber(1), granted, at: .zero) != nil)
  }

  @Test func detectsEarlyLeaseExpiry() {
    var model = Self.makeModel()
    let grant = Self.request(1, 1, .grantLease(ttl: 500))
    #expect(model.observe(grant, .leaseGranted(id: 7, ttl: 500), at: .zero, isFirst: true) == nil)
    #expect(model.checkExpiration(of: 7, at: ClusterTime(499 * Self.millisecond)) != nil)
    #expect(model.checkExpiration(of: 7, at: ClusterTime(500 * Self.millisecond)) == nil)
  }

  private static func change(
    _ key: String,
    lease: UInt64,
    isRemoval: Bool = false
  )
    -> WatchEvent.Change
  {
    let entry = KeyValue(
      key: Array(key.utf8),
      value: [],
      revisions: (Revision(1), Revision(1)),
      version: 1,
      lease: lease
    )
    return WatchEvent.Change(isRemoval: isRemoval, entry: entry)
  }

  /// Returns a model with a key attached to lease 7, which was granted at time 0 with a 500 ms TTL.
  private static func makeModelWithLeasedKey() -> LockModel {
    var model = Self.makeModel()
    let grant = Self.request(1, 1, .grantLease(ttl: 500))
    #expect(model.observe(grant, .leaseGranted(id: 7, ttl: 500), at: .zero, isFirst: true) == nil)
    #expect(model.observe(change("k", lease: 7), previous: nil, at: .zero) == nil)
    return model
  }

  @Test func detectsKeyRemovedBeforeLeaseExpires() {
    let previous = Self.change("k", lease: 7).entry
    for (milliseconds, isValid) in [(499, false), (500, true)] as [(UInt64, Bool)] {
      var model = Self.makeModelWithLeasedKey()
      let removal = Self.change("k", lease: 0, isRemoval: true)
      let time = ClusterTime(milliseconds * Self.millisecond)
      #expect((model.observe(removal, previous: previous, at: time) == nil) == isValid)
    }
  }

  /// Regression test for a false positive in the checker (seed 74002273).
  ///
  /// One entry attached a key to a lease, gave the key its own TTL, and revoked the lease. The
  /// checker processes requests before changes, so it mistook the revoked lease for the key's TTL
  /// lease.
  @Test func allowsLeaseAttachAndRevokeInSameEntry() {
    var model = Self.makeModelWithLeasedKey()
    let options = WriteOptions(lifetime: .milliseconds(9000))
    let put = Put(key: Array("k".utf8), value: [], options: options)
    let written = Reply.written(WriteReply(revision: Revision(2), version: 2))
    let putWithTTL = Self.request(1, 2, .operation(.put(put)))
    #expect(model.observe(putWithTTL, written, at: .zero, isFirst: true) == nil)
    let revoked = Reply.deleted(DeleteReply(revision: .zero, count: 0))
    #expect(
      model.observe(Self.request(1, 3, .revokeLease(7)), revoked, at: .zero, isFirst: true) == nil
    )
    let attached = Self.change("k", lease: 7)
    #expect(model.observe(attached, previous: nil, at: .zero) == nil)
    let removal = Self.change("k", lease: 0, isRemoval: true)
    #expect(model.observe(removal, previous: attached.entry, at: .zero) == nil)
  }

  @Test func detectsKeyThatOutlivesLease() {
    var model = Self.makeModelWithLeasedKey()
    for time in 1...70 as ClosedRange<UInt64> {
      #expect(model.checkOrphans(at: ClusterTime((500 + time) * Self.millisecond)) == nil)
    }
    #expect(model.checkOrphans(at: ClusterTime(5000 * Self.millisecond)) != nil)
  }

  @Test func detectsUnexplainedKeyRemoval() {
    var model = Self.makeModel()
    let previous = Self.change("k", lease: 0).entry
    let removal = Self.change("k", lease: 0, isRemoval: true)
    #expect(model.observe(removal, previous: previous, at: .zero) != nil)
    model.beginEntry()
    let delete = Self.request(1, 1, .operation(.delete(Delete(key: Array("k".utf8)))))
    let deleted = Reply.deleted(DeleteReply(revision: Revision(2), count: 1))
    #expect(model.observe(delete, deleted, at: .zero, isFirst: true) == nil)
    #expect(model.observe(removal, previous: previous, at: .zero) == nil)
  }

  @Test func detectsKeyRemovedBeforeTTL() {
    var model = Self.makeModel()
    model.beginEntry()
    let options = WriteOptions(lifetime: .milliseconds(200))
    let put = Put(key: Array("k".utf8), value: [], options: options)
    let written = Reply.written(WriteReply(revision: Revision(1), version: 1))
    let request = Self.request(1, 1, .operation(.put(put)))
    #expect(model.observe(request, written, at: .zero, isFirst: true) == nil)
    let change = Self.change("k", lease: 9)
    #expect(model.observe(change, previous: nil, at: .zero) == nil)
    let removal = Self.change("k", lease: 0, isRemoval: true)
    let early = ClusterTime(199 * Self.millisecond)
    #expect(model.observe(removal, previous: change.entry, at: early) != nil)
  }

  @Test func detectsClientRelyingOnExpiredSession() {
    var checker = ClusterChecker(ReplicatedState(), checksTime: true)
    let openRequest = Request(
      .oneShot(OneShotID(high: 0, low: 1), expiry: ClusterTime(1_000_000_000)),
      .openSession(OpenSession(ttl: 100))
    )
    func add(_ request: Request?, _ index: UInt64, at milliseconds: UInt64) {
      var payload: [UInt8] = []
      if let request { RequestBatch.append(request.encoded().span, to: &payload) }
      let entry = LogEntry(
        term: Term(1),
        index: LogIndex(index),
        time: ClusterTime(milliseconds * Self.millisecond),
        kind: .requests,
        payload: payload
      )
      #expect(checker.didApply(entry, in: Term(1), at: milliseconds * Self.millisecond) == nil)
    }
    add(openRequest, 1, at: 1)
    let session = checker.locks.sessions.keys.first ?? 0
    let now = Instant(nanoseconds: 5)
    let later = Instant(nanoseconds: 6)
    #expect(checker.checkAssumedValidity(in: session, until: later, at: now) == nil)
    add(nil, 2, at: 101)
    #expect(checker.checkAssumedValidity(in: session, until: later, at: now) != nil)
    #expect(checker.checkAssumedValidity(in: session, until: now, at: now) == nil)
    #expect(checker.checkAssumedValidity(in: session, until: nil, at: now) == nil)
  }

  private func timedEntry(_ index: UInt64, term: UInt64, _ time: ClusterTime) -> LogEntry {
    LogEntry(term: Term(term), index: LogIndex(index), time: time, kind: .requests, payload: [])
  }

  @Test func detectsClusterTimeAdvancingTooFast() {
    func check(_ timestamp: UInt64) -> String? {
      var checker = TimeChecker()
      for (index, time) in [(1, 1000), (2, 2000)] as [(UInt64, UInt64)] {
        checker.willWrite(
          LogPosition(term: Term(1), index: LogIndex(index)),
          at: time * Self.millisecond
        )
      }
      let first = ClusterTime(500 * Self.millisecond)
      _ = checker.didApply(timedEntry(1, term: 1, first), at: 1001 * Self.millisecond)
      return checker.didApply(
        timedEntry(2, term: 1, ClusterTime(timestamp * Self.millisecond)),
        at: 2001 * Self.millisecond
      )
    }
    #expect(check(1500) == nil)
    #expect(check(1600) != nil)
  }

  /// Regression test: the checker lost track of when an entry was first written.
  ///
  /// A stale leader wrote a different entry at the same index. When the original entry was written
  /// again, the checker treated that write as the first.
  @Test func tracksFirstWriteTimePerIndexAndTerm() {
    var checker = TimeChecker()
    let second = 1000 * Self.millisecond
    checker.willWrite(LogPosition(term: Term(2), index: LogIndex(1)), at: second)
    checker.willWrite(LogPosition(term: Term(1), index: LogIndex(1)), at: 3 * second)
    checker.willWrite(LogPosition(term: Term(2), index: LogIndex(1)), at: 4 * second)
    checker.willWrite(LogPosition(term: Term(2), index: LogIndex(2)), at: 4 * second)
    let first = ClusterTime(500 * Self.millisecond)
    let later = ClusterTime(3400 * Self.millisecond)
    #expect(checker.didApply(timedEntry(1, term: 2, first), at: 4 * second) == nil)
    #expect(checker.didApply(timedEntry(2, term: 2, later), at: 4 * second) == nil)
  }
}

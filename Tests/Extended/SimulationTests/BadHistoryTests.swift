import RoostBase
@testable import RoostClientCore
import RoostRaft
@testable import RoostSimulation
import RoostStore
import RoostWire
import Testing
import TestSupport

/// Tests that the simulator's checkers reject invalid client histories.
@Suite struct BadHistoryTests {
  private static let millisecond: UInt64 = 1_000_000

  /// A committed log that passes each appended entry to a `ClusterChecker`.
  private struct Log {
    var checker = ClusterChecker(ReplicatedState(), checksTime: false)
    var count: UInt64 = 0

    mutating func add(_ requests: Request...) -> ClusterChecker.Finding? {
      add(payload: entry(requests, at: 1).payload)
    }

    mutating func add(payload: [UInt8]) -> ClusterChecker.Finding? {
      count += 1
      return checker.didApply(entry(payload: payload, at: count), in: Term(1), at: count * 1000)
    }

    func entry(_ requests: [Request], at index: UInt64) -> LogEntry {
      var payload: [UInt8] = []
      for request in requests { RequestBatch.append(request.encoded().span, to: &payload) }
      return entry(payload: payload, at: index)
    }

    private func entry(payload: [UInt8], at index: UInt64) -> LogEntry {
      LogEntry(
        term: Term(1),
        index: LogIndex(index),
        time: ClusterTime(index * millisecond),
        kind: .requests,
        payload: payload
      )
    }
  }

  private static func oneShotIdentity(_ id: UInt64) -> RequestIdentity {
    .oneShot(OneShotID(high: 0, low: id), expiry: ClusterTime(1_000_000_000))
  }

  private static func put(_ key: String, _ id: UInt64) -> Operation {
    .put(Put(key: Array(key.utf8), value: Array("\(id):".utf8)))
  }

  private static func request(_ key: String, _ id: UInt64) -> Request {
    Request(oneShotIdentity(id), .operation(put(key, id)))
  }

  /// Returns a log with three puts to key `a` followed by one put to key `b`.
  private static func log() -> Log {
    var log = Log()
    for id in 1...3 as ClosedRange<UInt64> { #expect(log.add(request("a", id)) == nil) }
    #expect(log.add(request("b", 4)) == nil)
    return log
  }

  private static func call(
    _ kind: CallKind,
    _ result: CallResult?,
    as identity: RequestIdentity? = nil,
    during times: ClosedRange<UInt64> = 0...1_000_000
  ) -> RecordedCall {
    var call = RecordedCall(client: 0, kind: kind, startedAt: times.lowerBound)
    call.identity = identity
    call.result = result
    call.endedAt = times.upperBound
    return call
  }

  // MARK: Watches

  private static func watch(from start: UInt64 = 1) -> (RecordedWatch, ChangeRecord) {
    let request = WatchRequest(watch: 1, range: .all, start: Revision(start))
    let watch = RecordedWatch(client: 0, generation: 0, request: request, knownRevision: .zero)
    return (watch, log().checker.record)
  }

  @Test func acceptsCompleteOrderedWatchEvents() {
    var (watch, record) = Self.watch()
    #expect(watch.didStart(at: Revision(1), in: record) == nil)
    #expect(watch.didReceive([record.changes[0]], through: Revision(2), in: record) == nil)
    let remaining = Array(record.changes[1...])
    #expect(watch.didReceive(remaining, through: Revision(5), in: record) == nil)
  }

  @Test(arguments: [[1], [0, 2], [1, 0], [0, 0], [0, 1, 0]])
  func detectsSkippedDuplicateOrReorderedWatchEvents(indices: [Int]) {
    var (watch, record) = Self.watch()
    #expect(watch.didStart(at: Revision(1), in: record) == nil)
    let delivered = indices.map { record.changes[$0] }
    #expect(watch.didReceive(delivered, through: nil, in: record) != nil)
  }

  @Test func detectsWatchProgressPastUndeliveredEvents() {
    var (watch, record) = Self.watch()
    #expect(watch.didStart(at: Revision(1), in: record) == nil)
    #expect(watch.didReceive([record.changes[0]], through: Revision(3), in: record) != nil)
  }

  @Test func detectsWatchEventWithWrongValue() {
    var (watch, record) = Self.watch()
    #expect(watch.didStart(at: Revision(1), in: record) == nil)
    let entry = record.changes[0].entry
    let wrongEntry = KeyValue(
      key: entry.key,
      value: [1],
      revisions: (entry.created, entry.modified),
      version: entry.version
    )
    let change = WatchEvent.Change(isRemoval: false, entry: wrongEntry)
    #expect(watch.didReceive([change], through: nil, in: record) != nil)
  }

  @Test func detectsWrongWatchStartRevision() {
    var (watch, record) = Self.watch(from: 2)
    #expect(watch.didStart(at: Revision(3), in: record) != nil)
    #expect(watch.didStart(at: Revision(2), in: record) == nil)
    let request = WatchRequest(watch: 1, range: .all)
    var lateWatch = RecordedWatch(
      client: 0,
      generation: 0,
      request: request,
      knownRevision: Revision(3)
    )
    #expect(lateWatch.didStart(at: Revision(3), in: record) != nil, "revision 3 was already seen")
    #expect(lateWatch.didStart(at: Revision(4), in: record) == nil)
  }

  // MARK: Replies

  @Test func detectsReplyThatContradictsLog() throws {
    let checker = Self.log().checker
    let kind = CallKind.command(.operation(Self.put("a", 2)))
    let reply = try #require(checker.execution(of: Self.oneShotIdentity(2))).reply
    #expect(checker.check(Self.call(kind, .replied(reply), as: Self.oneShotIdentity(2))) == nil)
    let wrongReply = try #require(checker.execution(of: Self.oneShotIdentity(3))).reply
    #expect(
      checker.check(Self.call(kind, .replied(wrongReply), as: Self.oneShotIdentity(2)))?.kind
        == "reply mismatch"
    )
    let lost = checker.check(Self.call(kind, .replied(reply), as: Self.oneShotIdentity(9)))
    #expect(lost?.kind == "acknowledged write lost")
    let rejection = Reply.failure(Failure(.busy)).encoded()
    let mismatch = checker.check(Self.call(kind, .replied(rejection), as: Self.oneShotIdentity(2)))
    #expect(mismatch?.kind == "reply mismatch", "an executed request was reported as rejected")
  }

  @Test func detectsReplyDiscardedBeforeAcknowledgment() {
    let stale = Reply.failure(Failure(.alreadyAcknowledged)).encoded()
    let call = Self.call(
      .command(.operation(Self.put("a", 2))),
      .replied(stale),
      as: Self.oneShotIdentity(2)
    )
    #expect(Self.log().checker.check(call)?.kind == "reply discarded")
  }

  @Test func detectsExecutedRequestReportedAsRejected() {
    func failure(_ mayHaveExecuted: Bool) -> CallResult {
      .failed(
        CallFailure(
          reason: .timedOut,
          mayHaveExecuted: mayHaveExecuted,
          endpoints: [],
          request: nil
        )
      )
    }
    let checker = Self.log().checker
    let kind = CallKind.command(.operation(Self.put("a", 2)))
    let violation = checker.check(Self.call(kind, failure(false), as: Self.oneShotIdentity(2)))
    #expect(violation?.kind == "rejected but executed")
    #expect(checker.check(Self.call(kind, failure(true), as: Self.oneShotIdentity(2))) == nil)
    #expect(checker.check(Self.call(kind, failure(false), as: Self.oneShotIdentity(9))) == nil)
  }

  #if INJECTED_BUGS
  @Test func matchesPutsByKeyAndValue() {
    var log = Log()
    let puts = ["a", "b"].map { Put(key: Array($0.utf8), value: Array("1:".utf8)) }
    for (id, put) in zip(UInt64(1)..., puts) {
      #expect(log.add(Request(Self.oneShotIdentity(id), .operation(.put(put)))) == nil)
    }
    #expect(log.checker.identities(of: puts[1]) == [Self.oneShotIdentity(2)])
  }

  /// An aborted request fails with `requestAborted` even if its user lacks the permission.
  @Test func abortedRequestSkipsPermissionCheck() {
    var log = Log()
    func execute(_ identity: RequestIdentity, _ command: Command, as token: [UInt8]) -> Reply? {
      let bytes = Request(identity, command).encoded()
      var payload: [UInt8] = []
      RequestBatch.append(bytes.span, of: Credential(token: token.span), to: &payload)
      #expect(log.add(payload: payload) == nil)
      return log.checker.execution(of: identity).flatMap { try? Reply(decodingAll: $0.reply) }
    }
    let admin = PermissionsModel.adminToken
    let guest = PermissionsModel.guestToken
    for id in UInt64(1)...10 {
      let step = log.checker.permissions.nextSetupStep ?? .user(.set(Array("guest".utf8), []))
      _ = execute(Self.oneShotIdentity(id), step, as: admin)
    }
    let reply = execute(Self.oneShotIdentity(11), .openSession(OpenSession(ttl: 1000)), as: guest)
    guard case .sessionOpened(let opened) = reply else {
      Issue.record("the guest couldn't open a session")
      return
    }
    let identities = (UInt64(1)...3).map {
      RequestIdentity.session(
        opened.session,
        SequenceNumber($0),
        firstIncomplete: SequenceNumber(1)
      )
    }
    let outcome = Outcome(session: opened.session, sequence: SequenceNumber(1))
    #expect(execute(identities[1], .outcome(outcome), as: guest) == .outcome(.aborted))
    let put = Command.operation(Self.put("a", 1))
    #expect(execute(identities[0], put, as: guest) == .failure(Failure(.requestAborted)))
    #expect(execute(identities[2], put, as: guest) == .failure(Failure(.permissionDenied)))
  }

  @Test func detectsDuplicateExecution() {
    var log = Log(
      checker: ClusterChecker(ReplicatedState().injecting(.oneShotExecutedTwice), checksTime: false)
    )
    #expect(log.add(Self.request("a", 1)) == nil)
    #expect(log.add(Self.request("a", 1)) != nil, "the duplicate execution must be detected")
    var correctLog = Self.log()
    #expect(correctLog.add(Self.request("a", 1)) == nil, "a retry must return the original reply")
  }
  #endif

  @Test func allowsAcquireTimeoutOnlyWhileQueued() {
    let acquire = Acquire([Acquire.Target([1])], wait: .max)
    let kind = CallKind.command(.acquire(acquire))
    let failure = CallFailure(
      reason: .timedOut,
      mayHaveExecuted: true,
      endpoints: [],
      request: nil
    )
    let checker = Self.log().checker
    #expect(
      !checker.timedOutInQueue(
        Self.call(kind, .failed(failure), as: Self.oneShotIdentity(9)),
        failure
      )
    )
    let endTime = 1000 + 3_000_000_000 as UInt64
    let completedCall = Self.call(
      kind,
      .failed(failure),
      as: Self.oneShotIdentity(1),
      during: 0...endTime
    )
    #expect(
      !checker.timedOutInQueue(completedCall, failure),
      "the request completed three seconds earlier"
    )
    let put = CallKind.command(.operation(Self.put("a", 1)))
    #expect(
      !checker.timedOutInQueue(
        Self.call(put, .failed(failure), as: Self.oneShotIdentity(1)),
        failure
      )
    )
  }

  // MARK: Reads

  @Test func detectsReadInconsistentWithRevision() throws {
    let record = Self.log().checker.record
    let get = CallKind.query(.serializable, .get(Get(key: Array("a".utf8))))
    func checkRead(_ entry: KeyValue?, at revision: UInt64) -> String? {
      let reply = Reply.value(revision: Revision(revision), entry).encoded()
      return record.check(Self.call(get, .replied(reply)))
    }
    let first = record.changes[0].entry
    let second = record.changes[1].entry
    #expect(checkRead(first, at: 2) == nil, "a stale but consistent read is valid")
    #expect(checkRead(second, at: 2) != nil)
    #expect(checkRead(first, at: 3) != nil)
    #expect(checkRead(nil, at: 2) != nil)
  }

  @Test func detectsIncorrectRangeOrCount() {
    let record = Self.log().checker.record
    var query = RangeQuery(.all)
    func checkRead(_ entries: [KeyValue], _ count: UInt64, at revision: UInt64) -> String? {
      let page = Page(revision: Revision(revision), count: count, next: nil, entries: entries)
      let kind = CallKind.query(.serializable, .range(query))
      return record.check(Self.call(kind, .replied(Reply.page(page).encoded())))
    }
    let a = record.changes[2].entry
    let b = record.changes[3].entry
    #expect(checkRead([a, b], 2, at: 5) == nil)
    #expect(checkRead([a], 1, at: 4) == nil)
    #expect(checkRead([a], 1, at: 5) != nil)
    #expect(checkRead([a, b], 2, at: 4) != nil)
    query.countOnly = true
    #expect(checkRead([], 2, at: 5) == nil)
    #expect(checkRead([], 1, at: 5) != nil)
  }

  // MARK: Nodes

  @Test func detectsStateHashMismatch() {
    let checker = Self.log().checker
    let hash = checker.oracle.stateHash
    #expect(checker.checkStateHash(hash, at: LogIndex(4)) == nil)
    #expect(checker.checkStateHash(hash ^ 1, at: LogIndex(4)) != nil)
    #expect(
      checker.checkStateHash(hash, at: LogIndex(3)) != nil,
      "the hash belongs to a different index"
    )
  }

  @Test func detectsLogDivergenceAndGaps() {
    var log = Self.log()
    let matching = log.entry([Self.request("a", 2)], at: 2)
    #expect(log.checker.didApply(matching, in: Term(1), at: 1) == nil)
    let conflicting = log.entry([Self.request("a", 7)], at: 2)
    #expect(log.checker.didApply(conflicting, in: Term(1), at: 1)?.kind == "logs differ")
    let afterGap = log.entry([Self.request("a", 7)], at: 9)
    #expect(log.checker.didApply(afterGap, in: Term(1), at: 1)?.kind == "log gap")
  }

  @Test func detectsTwoLeadersInSameTerm() {
    var checker = Self.log().checker
    #expect(checker.recordLeader(NodeID(1), in: Term(3)) == nil)
    #expect(checker.recordLeader(NodeID(1), in: Term(3)) == nil)
    #expect(checker.recordLeader(NodeID(2), in: Term(4)) == nil)
    #expect(checker.recordLeader(NodeID(2), in: Term(3)) != nil)
  }

  @Test func judgesRepeatedReadByEarliestAttemptThatMayBePending() {
    var checker = ReadChecker()
    checker.didReceive(1, commitIndex: LogIndex(10))
    checker.didReceive(1, commitIndex: LogIndex(11))
    #expect(checker.didAnswer(1, isSuccess: false, applied: LogIndex(5)) == nil)
    checker.didReceive(1, commitIndex: LogIndex(12))
    #expect(checker.didAnswer(1, isSuccess: true, applied: LogIndex(10)) == nil)
    #expect(checker.didAnswer(1, isSuccess: true, applied: LogIndex(9)) != nil)
    // Every attempt has been answered, so the next one has its own bound.
    checker.didReceive(1, commitIndex: LogIndex(13))
    #expect(checker.didAnswer(1, isSuccess: true, applied: LogIndex(12)) != nil)
  }

  @Test func detectsMemoryUsageOverLimit() {
    let bounds = MemoryChecker.Bounds(uncommittedBytes: 100, watches: 2)
    #expect(
      MemoryChecker.check(MemoryChecker.Usage(uncommittedBytes: 100, watches: 2), bounds) == nil
    )
    #expect(MemoryChecker.check(MemoryChecker.Usage(uncommittedBytes: 101), bounds) != nil)
    #expect(MemoryChecker.check(MemoryChecker.Usage(watches: 3), bounds) != nil)
    #expect(MemoryChecker.check(MemoryChecker.Usage(unsentBytes: 17 << 20), bounds) != nil)
    #expect(MemoryChecker.check(MemoryChecker.Usage(pendingResponses: 2000), bounds) != nil)
  }
}

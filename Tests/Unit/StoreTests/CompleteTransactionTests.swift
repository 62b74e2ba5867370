import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

extension Driver {
  mutating func transact(
    _ operations: [Operation],
    mode: TransactionOperation.Mode = .complete,
    as credential: Credential = .none
  ) throws -> Reply {
    var transaction = TransactionOperation(then: operations)
    transaction.mode = mode
    return try applyOneShot(.operation(.transaction(transaction)), as: credential)
  }

  /// Returns a reply with its deferred results filled in, or throws if a page can't be read.
  func completing(
    _ reply: Reply,
    to operation: Operation,
    superseded: [SupersededVersion]? = nil
  ) throws -> Reply {
    switch (operation, reply) {
    case (.transaction(let transaction), .transaction(let result)):
      let operations = result.succeeded ? transaction.then : transaction.otherwise
      let results = try zip(operations, result.results).map {
        try completing($1, to: $0, superseded: superseded ?? result.superseded)
      }
      return .transaction(
        TransactionReply(revision: result.revision, succeeded: result.succeeded, results: results)
      )
    case (_, .deferred(let deferred)):
      var reader = try #require(DeferredReader(operation, deferred, superseded: superseded ?? []))
      var entries: [KeyValue] = []
      while let query = reader.nextQuery {
        let reply = try read(.range(query))
        if case .failure(let failure) = reply { throw failure }
        guard case .page(let page) = reply else { throw Failure(.malformed) }
        entries += reader.advance(past: page)
      }
      return reader.reply(with: entries)
    default: return reply
    }
  }
}

/// Tests transactions whose results are deferred and read from the history.
@Suite struct CompleteTransactionTests {
  private static let deleteAll = Operation.deleteRange(DeleteRange(.all, wantsPrevious: true))
  private static let list = Operation.range(RangeQuery(.all))

  private static func puts(_ range: Range<Int>, byteCount: Int = 100) -> [Operation] {
    range.map {
      .put(Put(key: Array("k\(1000 + $0)".utf8), value: Array(repeating: 7, count: byteCount)))
    }
  }

  /// Returns a store with 40 keys, whose replies, pages, and history are far smaller than that.
  private static func smallStore() throws -> Driver {
    var limits = StateLimits()
    limits.replyBytes = 3000
    limits.pageKeys = 4
    limits.scanKeys = 5
    limits.historyBytes = 2000
    var driver = Driver(limits: limits)
    for start in [0, 20] { _ = try driver.transact(puts(start..<(start + 20))) }
    return driver
  }

  private static func previousCount(_ reply: Reply, in driver: Driver) throws -> Int? {
    let operation = Operation.transaction(TransactionOperation(then: [deleteAll]))
    guard case .transaction(let result) = try driver.completing(reply, to: operation),
      case .deleted(let deleted) = result.results[0]
    else { return nil }
    return deleted.previous.count
  }

  /// Removes the cursors from pages, which only say that more keys may follow.
  private static func withoutCursors(_ reply: Reply) -> Reply {
    switch reply {
    case .page(let page):
      .page(Page(revision: page.revision, count: page.count, next: nil, entries: page.entries))
    case .transaction(let result):
      .transaction(
        TransactionReply(
          revision: result.revision,
          succeeded: result.succeeded,
          results: result.results.map(withoutCursors)
        )
      )
    default: reply
    }
  }

  /// Returns an operation that is unlikely to fail, so that most transactions commit.
  private static func randomOperation(_ workload: inout RandomWorkload) -> Operation {
    let options = WriteOptions(wantsPrevious: workload.random.chance(1, in: 2))
    let value = [UInt8](repeating: UInt8(workload.random.below(256)), count: 60)
    switch workload.random.below(12) {
    case 0..<5: return .put(Put(key: workload.key(), value: value, options: options))
    case 5: return .delete(Delete(key: workload.key(), options: options))
    case 6: return .update(Update(key: workload.key(), .append([1]), options: options))
    case 7 where workload.random.chance(1, in: 2):
      let limit: UInt32? = workload.random.chance(1, in: 2) ? 5 : nil
      return .deleteRange(DeleteRange(workload.range(), wantsPrevious: true, limit: limit))
    case 7: return .get(workload.get())
    case 8:
      return .transaction(
        TransactionOperation(then: (0..<2).map { _ in randomOperation(&workload) })
      )
    default:
      var query = workload.rangeQuery()
      query.byteLimit = 0
      return .range(query)
    }
  }

  // Invariants: S2, S4.
  @Test(arguments: UInt64(1)...scaled(1, full: 20))
  func deferredResultsMatchInlineResults(seed: UInt64) throws {
    var workload = RandomWorkload(seed: seed)
    var reference = Driver()
    var driver = Driver()
    driver.state.limits.replyBytes = 2400
    driver.state.limits.pageKeys = 2
    var deferredCount = 0
    var supersededCount = 0
    for step in 0..<150 {
      let operations = (0..<8).map { _ in Self.randomOperation(&workload) }
      let expected = try reference.transact(operations, mode: .paged)
      let reply = try driver.transact(operations)
      _ = try reference.transact(Self.puts(0..<1))
      _ = try driver.transact(Self.puts(0..<1))
      if step % 20 == 0 { try driver.reload() }
      workload.revision = reference.state.revision.rawValue
      let operation = Operation.transaction(TransactionOperation(then: operations))
      let actual = try driver.completing(reply, to: operation)
      try #require(Self.withoutCursors(actual) == Self.withoutCursors(expected), "\(operations)")
      if reply.hasDeferredResults { deferredCount += 1 }
      if case .transaction(let result) = reply { supersededCount += result.superseded.count }
    }
    #expect(deferredCount > 30 && supersededCount > 3)
  }

  @Test func countAtStepExcludesLaterChanges() throws {
    var driver = try Self.smallStore()
    _ = try driver.transact(Self.puts(40..<43))
    for changeCount in [0, 1, 2, 3, UInt64.max] {
      var query = RangeQuery(.all)
      query.revision = Revision(3)
      query.changeCount = changeCount
      query.countOnly = true
      let page = Page(
        revision: Revision(3),
        count: 40 + min(changeCount, 3),
        next: nil,
        entries: []
      )
      #expect(try driver.read(.range(query)) == .page(page))
      query.revision = Revision(changeCount == 0 ? .max : 4)
      #expect(try driver.read(.range(query)).code == .futureRevision)
    }
  }

  // Invariants: S3, S5.
  @Test func holdOutlastsCompactionAndRestartUntilItExpires() throws {
    var driver = try Self.smallStore()
    let reply = try driver.transact([Self.deleteAll])
    _ = try driver.transact(Self.puts(0..<1))
    _ = try driver.applyOneShot(.compact(driver.state.revision), as: .none)
    try driver.reload()
    driver.time += 59_000_000_000
    _ = try driver.apply([Request]())
    #expect(try Self.previousCount(reply, in: driver) == 40)
    #expect(try driver.read(.get(Get(key: [1], revision: Revision(3)))).code == .compacted)
    let deadline = try #require(driver.state.nextDeadline).rawValue
    #expect(deadline > driver.time, "held history must not cause an endless series of entries")
    #expect(!driver.state.hasCompactedChanges, "nor may a leader that is short of disk space")
    driver.time = deadline
    _ = try driver.apply([Request]())
    #expect(driver.state.status.historyBytes == 0)
    let failure = #expect(throws: Failure.self) { try Self.previousCount(reply, in: driver) }
    #expect(failure?.code == .compacted)
  }

  // Invariants: S5.
  @Test func holdEndsWhenLaterWritesExceedHistoryLimit() throws {
    var driver = try Self.smallStore()
    let reply = try driver.transact([Self.deleteAll])
    for _ in 0..<30 { _ = try driver.transact(Self.puts(0..<1)) }
    #expect(driver.state.status.historyBytes <= 2000)
    #expect(throws: Failure.self) { try Self.previousCount(reply, in: driver) }
  }

  @Test func repeatedLargeDeletionsDoNotAccumulateInHistory() throws {
    var driver = Driver()
    driver.state.limits.historyBytes = 100_000
    for _ in 0..<8 {
      for key in 0..<5 { _ = try driver.transact(Self.puts(key..<key + 1, byteCount: 500_000)) }
      _ = try driver.applyOneShot(.operation(.deleteRange(DeleteRange(.all))), as: .none)
    }
    #expect(driver.state.keyspace.historyBytes < 10_000_000)
  }

  /// Watchers receive a large revision over many turns, and later writes used to evict it.
  @Test(arguments: [false, true])
  func largeRevisionOutlastsHistorySizeButNotCompaction(isCompacted: Bool) throws {
    var driver = Driver()
    driver.state.limits.historyBytes = 100_000
    for key in 0..<10 { _ = try driver.transact(Self.puts(key..<key + 1, byteCount: 500_000)) }
    let revision = driver.state.revision
    for range in [KeyRange(from: [], to: Array("k1005".utf8)), .all] {
      _ = try driver.applyOneShot(.operation(.deleteRange(DeleteRange(range))), as: .none)
    }
    for _ in 0..<20 { _ = try driver.transact(Self.puts(0..<1)) }
    try driver.reload()
    #expect(driver.state.oldestRevision <= revision && !driver.state.isHistoryOverLimit)
    if isCompacted {
      _ = try driver.applyOneShot(.compact(driver.state.revision), as: .none)
    } else {
      driver.time = try #require(driver.state.keyspace.holds.nextDeadline).rawValue
    }
    for _ in 0..<20 { _ = try driver.apply([Request]()) }
    #expect(driver.state.status.historyBytes <= 100_000)
  }

  @Test func rejectedTransactionChangesNothingAndHoldsNothing() throws {
    var driver = try Self.smallStore()
    let hash = driver.state.keyspace.hash
    let failing = Operation.delete(Delete(key: [1], options: WriteOptions(condition: .present)))
    #expect(try driver.transact([Self.deleteAll, failing]).code == .conditionFailed)
    // The reply would have to carry the value that the deletion removes from the history.
    let oversized = Self.puts(0..<1, byteCount: 3000) + [Self.list, Self.deleteAll]
    #expect(try driver.transact(oversized).code == .replyTooLarge)
    #expect(driver.state.keyspace.hash == hash && driver.state.keyspace.holds.isEmpty)
  }

  @Test func retryReturnsSameDeferredResultWhenReplyCacheIsFull() throws {
    var driver = Driver()
    driver.state.limits.oneShotBytes = 100
    _ = try driver.transact(Self.puts(0..<20))
    var transaction = TransactionOperation(then: [Self.deleteAll])
    transaction.mode = .complete
    let id = RequestIdentity.oneShot(
      OneShotID(high: 1, low: 1),
      expiry: ClusterTime(driver.time + 9)
    )
    let reply = try driver.apply(id, .operation(.transaction(transaction)))
    _ = try driver.transact(Self.puts(0..<1))
    try driver.reload()
    #expect(try driver.apply(id, .operation(.transaction(transaction))) == reply)
    #expect(reply.hasDeferredResults && driver.state.status.keys == 1)
    #expect(try Self.previousCount(reply, in: driver) == 20)
  }

  @Test func deferredResultsRevealOnlyReadableKeys() throws {
    var driver = try Driver.withAuthEnabled()
    driver.state.limits.pageKeys = 4
    let user = try driver.setUser("app", ["write k"])
    let secret = Operation.put(Put(key: Array("secret".utf8), value: [1]))
    _ = try driver.transact(Self.puts(0..<9) + [secret], as: .admin)
    let list = Operation.range(RangeQuery(KeyRange(prefix: Array("k".utf8))))
    #expect(try driver.transact(Self.puts(0..<1) + [list], as: user).hasDeferredResults)
    var query = RangeQuery(.all)
    query.revision = Revision(2)
    query.changeCount = 1
    #expect(try driver.read(.range(query), as: user).code == .permissionDenied)
    let transaction = TransactionOperation(then: [list], otherwise: [Self.list])
    #expect(try driver.read(.transaction(transaction), as: user).code == .permissionDenied)
  }

  @Test func queryRejectsWritesAndLimitsVisitedKeys() throws {
    let driver = try Self.smallStore()
    let write = TransactionOperation(then: [], otherwise: Self.puts(0..<1))
    #expect(try driver.read(.transaction(write)).code == .malformed)
    let compare = Compare(.allKeys(.all, .version(1)))
    for (count, code) in [(3, nil), (4, ErrorCode.tooManyOperations)] {
      var transaction = TransactionOperation(
        compares: Array(repeating: compare, count: count),
        then: []
      )
      transaction.mode = .complete
      #expect(try driver.read(.transaction(transaction)).code == code)
    }
  }
}

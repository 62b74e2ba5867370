import RoostBase
@testable import RoostStore
import RoostWire
import Testing
import TestSupport

/// Tests the transaction size limit, and transactions that take many steps to apply.
@Suite struct LargeTransactionTests {
  private static let limit = CommandLimits.maxTransactionSize
  private var driver = Driver()
  private var requestCount: UInt64 = 0

  private static func key(_ index: Int) -> [UInt8] { Array("a/\(100_000 + index)".utf8) }

  private static func puts(
    _ range: Range<Int>,
    _ options: WriteOptions = WriteOptions()
  )
    -> [Operation]
  {
    range.map { .put(Put(key: key($0), value: [1], options: options)) }
  }

  private mutating func request(_ transaction: TransactionOperation) -> Request {
    requestCount += 1
    let id = OneShotID(high: 7, low: requestCount)
    let identity = RequestIdentity.oneShot(id, expiry: ClusterTime(driver.time + 1_000_000_000))
    return Request(identity, .operation(.transaction(transaction)))
  }

  private mutating func apply(_ transaction: TransactionOperation) throws -> Reply {
    let request = request(transaction)
    return try #require(try driver.apply([request]).first)
  }

  /// Applies a transaction one turn at a time, and checks that no turn is over budget.
  private mutating func applyInTurns(_ transaction: TransactionOperation) throws -> Reply {
    var payload: [UInt8] = []
    RequestBatch.append(request(transaction), to: &payload)
    var output = AppliedOutput()
    let index = LogIndex(driver.state.appliedIndex.rawValue + 1)
    var entry = driver.state.begin(
      payload,
      at: index,
      time: ClusterTime(driver.time),
      into: &output
    )
    var progress = ApplyProgress.paused
    while progress != .finished {
      var budget = WorkBudget(limit: 1 << 20)
      let isDecoding = progress == .paused
      progress = driver.state.resume(with: &entry, budget: &budget, into: &output)
      #expect(budget.spent <= (isDecoding ? WorkBudget.maxAtomicCost : 2 << 20))
    }
    return try Reply(decodingAll: output.replyBytes)
  }

  @Test func countsComparisonsAndBranchesSeparately() {
    func violation(
      _ compares: [Compare] = [],
      then: [Operation] = [],
      otherwise: [Operation] = []
    ) -> String? {
      TransactionSize(TransactionOperation(compares: compares, then: then, otherwise: otherwise))
        .violation
    }
    let get = Operation.get(Get(key: [1]))
    let compare = Compare(.exists(key: [1], true))
    let gets = Array(repeating: get, count: Self.limit)
    let compares = Array(repeating: compare, count: Self.limit)
    let fences = Array(repeating: Compare(.lockHeld(Fence(lock: [1], token: 1))), count: 64)
    let guarded = Operation.transaction(TransactionOperation(compares: [compare], then: [get]))
    let nested = Array(repeating: guarded, count: Self.limit)
    let empty = Operation.transaction(TransactionOperation(then: []))
    let suffix = "; the limit is 10000"
    #expect(violation(compares + fences, then: gets, otherwise: gets) == nil)
    #expect(violation(then: nested) == nil)
    #expect(violation(otherwise: gets + [get]) == "transaction has 10001 operations" + suffix)
    #expect(violation(then: nested + [get]) == "transaction has 10001 operations" + suffix)
    #expect(violation([compare], then: nested) == "transaction has 10001 comparisons" + suffix)
    #expect(violation(compares + fences + [fences[0]]) != nil)
    #expect(violation(then: nested + [empty])?.contains("10001 nested transactions") == true)
  }

  // Invariants: S6.
  @Test mutating func appliesTransactionAtLimitWithinTurnBudget() throws {
    let compares = (0...Self.limit).map { Compare(.modified(key: Self.key($0), 0)) }
    let puts = Self.puts(0..<(Self.limit + 1))
    for oversized in [TransactionOperation(then: puts), .init(compares: compares, then: [])] {
      #expect(try apply(oversized) == .failure(Failure(.tooManyOperations)))
    }
    let largest = TransactionOperation(compares: compares.dropLast(), then: puts.dropLast())
    guard case .transaction(let result) = try applyInTurns(largest) else {
      return #expect(Bool(false))
    }
    #expect(result.succeeded && result.results.count == Self.limit)
    #expect(driver.state.status.keys == 10_000 && driver.state.revision == Revision(2))
  }

  // Invariants: S3, S6.
  @Test mutating func rangeCountsAsOneOperation() throws {
    for start in [0, 6000] { _ = try apply(.init(then: Self.puts(start..<(start + 6000)))) }
    let transaction = TransactionOperation(
      compares: [Compare(.allKeys(.all, .modified(3)), .lessOrEqual)],
      then: [.deleteRange(DeleteRange(.all))] + Self.puts(0..<1)
    )
    guard case .transaction(let result) = try applyInTurns(transaction) else {
      return #expect(Bool(false))
    }
    #expect(result.results.first == .deleted(DeleteReply(revision: Revision(4), count: 12_000)))
    #expect(driver.state.status.keys == 1)
  }

  @Test mutating func rangeComparisonSeesEveryBatch() throws {
    _ = try apply(.init(then: Self.puts(0..<600)))
    for index in [255, 256, 599] {
      let compare = Compare(.allKeys(.all, .modified(driver.state.revision.rawValue)), .lessOrEqual)
      _ = try apply(.init(then: Self.puts(index..<(index + 1))))
      guard case .transaction(let result) = try apply(.init(compares: [compare], then: [])) else {
        return #expect(Bool(false))
      }
      #expect(!result.succeeded)
    }
  }

  @Test mutating func limitsKeysVisitedByRanges() throws {
    var limits = StateLimits()
    limits.scanKeys = 30
    driver = Driver(limits: limits)
    for start in [0, 450] { _ = try apply(.init(then: Self.puts(start..<(start + 450)))) }
    let deletion = TransactionOperation(then: [.deleteRange(DeleteRange(.all))])
    var withExtraKey = driver
    _ = try withExtraKey.applyOneShot(put("b", ""), as: .none)
    let reply = try withExtraKey.applyOneShot(.operation(.transaction(deletion)), as: .none)
    #expect(reply == .failure(Failure(.tooManyOperations, detail: 901)))
    #expect(try apply(deletion).code == nil && driver.state.status.keys == 0)
  }

  // Invariants: S3.
  @Test mutating func rollsBackLargeTransactionAndItsLeases() throws {
    let expiring = WriteOptions(lifetime: .milliseconds(60_000))
    _ = try apply(.init(then: Self.puts(0..<600, expiring)))
    let hash = driver.state.keyspace.hash
    let operations = [.deleteRange(DeleteRange(.all))] + Self.puts(300..<1000, expiring)
    let failing = Self.puts(0..<1, WriteOptions(condition: .present))
    #expect(try applyInTurns(.init(then: operations + failing)).code == .conditionFailed)
    #expect(driver.state.keyspace.hash == hash && driver.state.status.leases == 600)
    #expect(try applyInTurns(.init(then: operations)).code == nil)
    #expect(driver.state.status.keys == 700 && driver.state.status.leases == 700)
    try driver.reload()
  }

  @Test mutating func retryReturnsOriginalReplyAndIsAuditedOnce() throws {
    driver.output.auditLevel = .writes
    let request = request(.init(then: Self.puts(0..<600)))
    let replies = try driver.apply([request, request])
    #expect(replies.count == 2 && replies[0] == replies[1] && driver.state.revision == Revision(2))
    #expect(driver.output.auditRecords.map(\.subjects.count) == [600])
  }

  @Test mutating func fullStoreRejectsLargeWriteAndAcceptsLargeDeletion() throws {
    _ = try apply(.init(then: Self.puts(0..<600)))
    driver.state.settings[.storageQuota] = 1000
    #expect(try apply(.init(then: Self.puts(600..<1200))).code == .storageQuotaExceeded)
    #expect(
      try apply(.init(then: (0..<600).map { .delete(Delete(key: Self.key($0))) })).code == nil
    )
    #expect(driver.state.status.keys == 0)
  }

  @Test mutating func limitsBytesCopiedByAppends() throws {
    let value = [UInt8](repeating: 0, count: CommandLimits.maxUpdatedBytes / 8)
    _ = try apply(.init(then: [.put(Put(key: [1], value: value))]))
    let append = Operation.update(Update(key: [1], .append([])))
    #expect(try apply(.init(then: Array(repeating: append, count: 8))).code == nil)
    #expect(try apply(.init(then: Array(repeating: append, count: 9))).code == .tooManyOperations)
  }
}

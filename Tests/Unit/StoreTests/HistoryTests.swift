import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests MVCC history lookups and incremental compaction.
@Suite struct HistoryTests {
  // Invariants: S4.
  @Test func versionLookupTakesLogarithmicSteps() {
    var keyspace = MVCCStore()
    let key: [UInt8] = [1]
    let count: UInt64 = scaled(4000, full: 20_000)
    for revision in 2...count {
      keyspace.begin(at: .zero)
      keyspace.put(key.span, revision.bigEndianBytes.span, lease: .zero)
      keyspace.commit()
    }
    guard let newest = keyspace.find(key.span) else { return #expect(Bool(false)) }
    var maxSteps = 0
    for revision in stride(from: UInt64(2), through: count, by: 7) {
      var work = WorkBudget.unlimited
      let record = keyspace.version(of: newest, at: Revision(revision), &work)
      #expect(record?.value == revision.bigEndianBytes)
      maxSteps = max(maxSteps, work.spent / WorkBudget.stepCost)
    }
    #expect(maxSteps <= 3 * 15, "lookup took \(maxSteps) steps for \(count) versions")
    var work = WorkBudget.unlimited
    let first = keyspace.version(of: newest, at: .initial, &work)
    #expect(first == nil)
  }

  /// Compares every key at every readable revision with a full list of past states.
  // Invariants: S4.
  @Test(arguments: UInt64(1)...scaled(1, full: 6))
  func historicalReadsMatchPastStates(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    var keyspace = MVCCStore()
    var work = WorkBudget.unlimited
    var states: [[UInt8: UInt64]] = [[:], [:]]
    for revision in UInt64(2)...1500 {
      var state = states[states.count - 1]
      keyspace.begin(at: ClusterTime(revision))
      for _ in 0...random.below(3) {
        let key = UInt8(random.below(4))
        if random.chance(1, in: 5), state[key] != nil {
          keyspace.remove([key].span)
          state[key] = nil
        } else {
          let value = random.next()
          keyspace.put([key].span, value.bigEndianBytes.span, lease: .zero)
          state[key] = value
        }
      }
      keyspace.commit()
      states.append(state)
      if random.chance(1, in: 3), revision > 300 {
        keyspace.compact(to: Revision(revision - 250))
        while let first = keyspace.changes.count > 0 ? keyspace.changes.firstPosition : nil,
          keyspace.changes[first].revision <= keyspace.oldestRevision
        {
          _ = keyspace.discardOldestChange()
        }
      }
      guard revision % 50 == 0 else { continue }
      for pastRevision in max(keyspace.oldestRevision.rawValue, 1)...keyspace.revision.rawValue {
        for key in UInt8(0)..<4 {
          let record = keyspace.tree.find([key].span).flatMap {
            keyspace.version(of: $0, at: Revision(pastRevision), &work)
          }
          #expect(record?.value == states[Int(pastRevision)][key]?.bigEndianBytes)
        }
      }
    }
  }

  // Invariants: S6.
  @Test func rangeReadSkipsManyTombstonesInOnePage() throws {
    var driver = Driver()
    let session = try driver.openSession()
    var sequence: UInt64 = 0
    func run(_ operation: Operation) throws -> Reply {
      sequence += 1
      return try driver.apply(requestID(session, sequence, acked: sequence), .operation(operation))
    }
    for index in UInt64(0)..<scaled(1800, full: 6000) {
      _ = try run(.put(Put(key: index.bigEndianBytes, value: [])))
    }
    var commandCount = 0
    while case .deleted(let deleted) = try run(.deleteRange(DeleteRange(.all, limit: 600))) {
      commandCount += 1
      guard deleted.hasMore, commandCount < 100 else { break }
    }
    #expect(commandCount < 20)
    _ = try run(.put(Put(key: UInt64.max.bigEndianBytes, value: [])))
    for isReverse in [false, true] {
      var query = RangeQuery(.all)
      query.isReverse = isReverse
      guard case .page(let page) = try driver.read(.range(query)) else {
        return #expect(Bool(false))
      }
      #expect(page.count == 1 && page.next == nil)
    }
    let reply = try run(.deleteRange(DeleteRange(.all)))
    guard case .deleted(let deleted) = reply else { return #expect(Bool(false), "\(reply)") }
    #expect(deleted.count == 1 && !deleted.hasMore)
  }

  // Invariants: S6.
  @Test func transactionRangesShareScanBudget() throws {
    var limits = StateLimits()
    limits.scanKeys = 4
    var driver = Driver(limits: limits)
    let session = try driver.openSession()
    for sequence in UInt64(1)...8 {
      _ = try driver.apply(requestID(session, sequence), put("\(sequence)", ""))
    }
    func readRanges(_ count: Int) throws -> Reply {
      let range = Operation.range(RangeQuery(.all))
      let transaction = TransactionOperation(
        compares: [],
        then: Array(repeating: range, count: count),
        otherwise: []
      )
      return try driver.apply(
        .oneShot(OneShotID(high: 5, low: UInt64(count)), expiry: ClusterTime(driver.time)),
        .operation(.transaction(transaction))
      )
    }
    guard case .transaction(let result) = try readRanges(4),
      case .page(let last)? = result.results.last
    else { return #expect(Bool(false)) }
    // Each range may scan 4 keys, and all of them together may scan 16.
    #expect(last.count == 4 && last.next == Array("5".utf8))
    #expect(try readRanges(5) == .failure(Failure(.tooManyOperations)))
  }

  /// Regression test: the history of a deleted key still used 840 MB after 11 minutes.
  ///
  /// The key had been overwritten 800 times with 1 MB values.
  // Invariants: S5.
  @Test func largeOverwritesRespectHistoryByteLimit() throws {
    var limits = StateLimits()
    limits.historyBytes = 200_000
    var driver = Driver(limits: limits)
    let session = try driver.openSession()
    let value = [UInt8](repeating: 1, count: 10_000)
    for sequence in UInt64(1)...300 {
      let put = Operation.put(Put(key: [1], value: value))
      _ = try driver.apply(requestID(session, sequence, acked: sequence), .operation(put))
      try #require(driver.state.keyspace.historyBytes <= 200_000)
    }
    #expect(driver.state.keyspace.historyBytes > 180_000, "too much history was discarded")
    let oldest = driver.state.oldestRevision.rawValue
    #expect((270...285).contains(oldest), "unexpected oldest revision: \(oldest)")
  }

  // Invariants: S6.
  @Test func compactionDiscardsLargeValuesIncrementally() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 100_000)
    let value = [UInt8](repeating: 1, count: 1 << 20)
    for sequence in UInt64(1)...12 {
      let put = Put(key: [1], value: sequence == 12 ? [] : value)
      _ = try driver.apply(requestID(session, sequence, acked: sequence), .operation(.put(put)))
    }
    _ = try driver.apply(requestID(session, 13, acked: 13), .compact(driver.state.revision))
    var entryCount = 0
    while driver.state.keyspace.changes.count > 0 {
      let previousBytes = driver.state.keyspace.historyBytes
      let deadline = try #require(driver.state.nextDeadline).rawValue
      #expect(deadline < driver.time + 100_000_000, "an idle leader must append the next entry")
      _ = try driver.apply([UInt8]())
      #expect(previousBytes - driver.state.keyspace.historyBytes <= 3 << 20)
      entryCount += 1
      guard entryCount < 50 else { return #expect(Bool(false), "history compaction stalled") }
    }
    #expect(entryCount > 4)
  }

  // Invariants: S6, H4.
  @Test func rejectsOversizedTransactionDuringDecoding() throws {
    var driver = Driver()
    let session = try driver.openSession()
    let get = Operation.get(Get(key: [1]))
    let inner = TransactionOperation(then: Array(repeating: get, count: 7000))
    let outer = TransactionOperation(
      compares: [Compare(.exists(key: [9], false))],
      then: [],
      otherwise: Array(repeating: .transaction(inner), count: 6)
    )
    let reply = try driver.apply(requestID(session, 1), .operation(.transaction(outer)))
    #expect(reply == .failure(Failure(.tooManyOperations)))
  }
}

import RoostBase
import RoostRaft
import RoostStore
import RoostWire
import Testing

@testable import RoostReplica
import TestSupport

@Suite struct EntryApplierTests {
  private var applier = EntryApplier(applied: .zero)
  private var state = ReplicatedState()

  private static func entry(_ index: UInt64, _ operations: [Operation]) -> LogEntry {
    var payload: [UInt8] = []
    for (offset, operation) in operations.enumerated() {
      let id = OneShotID(high: index, low: UInt64(offset))
      let request = Request(.oneShot(id, expiry: ClusterTime(100)), .operation(operation))
      RequestBatch.append(request, to: &payload)
    }
    let term = Term(1)
    let time = ClusterTime(index)
    return LogEntry(
      term: term,
      index: LogIndex(index),
      time: time,
      kind: .requests,
      payload: payload
    )
  }

  private static func puts(_ count: Int) -> [Operation] {
    (0..<count).map { .put(Put(key: Array("k\($0)".utf8), value: [1])) }
  }

  private mutating func step(_ entry: LogEntry, work: Int = .max) -> Bool {
    var budget = WorkBudget(limit: work)
    return applier.step(entry, on: &state, budget: &budget)
  }

  @Test mutating func appliesThroughHighestCommitIndex() {
    applier.commit(through: LogIndex(1))
    applier.commit(through: .zero)
    #expect(applier.canApply)
    let isFinished = step(Self.entry(1, []))
    #expect(isFinished && !applier.canApply && state.appliedIndex == LogIndex(1))
  }

  @Test(arguments: [1, 5000, 400_000])
  mutating func resultsDoNotDependOnWhereEntriesPause(work: Int) {
    let deleteAll = Operation.deleteRange(DeleteRange(.all))
    let entry = Self.entry(
      1,
      Self.puts(600) + [deleteAll] + Self.puts(300) + [deleteAll, deleteAll]
    )
    var reference = state
    var expected = AppliedOutput()
    reference.apply(entry.requests, at: entry.index, time: entry.time, into: &expected)
    let initialHash = state.stateHash
    var replies: [UInt8] = []
    while !step(entry, work: work) {
      replies += applier.output.replyBytes
      #expect(applier.applied == .zero && applier.hashBeforeCurrentEntry == initialHash)
    }
    #expect(replies + applier.output.replyBytes == expected.replyBytes)
    #expect(applier.applied == entry.index && state.stateHash == reference.stateHash)
  }

  @Test mutating func readsNeverSeePartialRangeDeletion() {
    _ = step(Self.entry(1, Self.puts(1000)))
    let entry = Self.entry(2, [.deleteRange(DeleteRange(.all))] + Self.puts(1))
    var keyCounts: [UInt64] = []
    while !step(entry, work: 1) { keyCounts.append(state.status.keys) }
    #expect(keyCounts.count > 4 && keyCounts.drop { $0 == 1000 }.allSatisfy { $0 == 0 })
    #expect(state.status.keys == 1)
  }

  @Test(arguments: [true, false])
  mutating func readsNeverSeePartialTransaction(commits: Bool) {
    let last = Put(key: [1], value: [], options: WriteOptions(condition: commits ? nil : .present))
    let transaction = TransactionOperation(then: Self.puts(999) + [.put(last)])
    let entry = Self.entry(1, [.transaction(transaction)])
    var keyCounts: [UInt64] = []
    while !step(entry, work: 200_000) { keyCounts.append(state.status.keys) }
    #expect(keyCounts.count > 4 && keyCounts.allSatisfy { $0 == 0 })
    #expect(state.status.keys == (commits ? 1000 : 0))
  }

  @Test mutating func latestSnapshotSupersedesPendingSnapshotAndEntry() {
    applier.commit(through: LogIndex(9))
    _ = step(Self.entry(1, Self.puts(2)), work: 1)
    #expect(applier.currentEntry != nil)
    applier.awaitSnapshot(.fixture(at: 3))
    applier.awaitSnapshot(.fixture(at: 5))
    #expect(!applier.canApply)
    let accepted = [3, 5].map { applier.advance(to: .fixture(at: $0)) }
    #expect(accepted == [false, true])
    #expect(applier.canApply && applier.currentEntry == nil)
  }
}

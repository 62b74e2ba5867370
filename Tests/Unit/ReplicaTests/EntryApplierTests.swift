import RoostBase
import RoostRaft
import RoostStore
import Testing

@testable import RoostReplica

@Suite struct EntryApplierTests {
  private var applier = EntryApplier(applied: .zero)
  private var state = ReplicatedState()
  private let entry = LogEntry(
    term: Term(1),
    index: LogIndex(1),
    time: ClusterTime(1),
    kind: .requests,
    payload: []
  )

  @Test mutating func appliesThroughHighestCommitIndex() {
    applier.commit(through: entry.index)
    applier.commit(through: .zero)
    #expect(applier.canApply)
    applier.apply(entry, to: &state)
    #expect(!applier.canApply && state.appliedIndex == entry.index)
  }

  @Test mutating func advancesAppliedIndexOnlyAfterLongEntryCompletes() {
    applier.beginLongEntry(entry, on: state)
    #expect(applier.applied == .zero)
    #expect(applier.resumeLongEntry(on: &state)?.index == entry.index)
    #expect(applier.applied == entry.index && state.appliedIndex == entry.index)
  }

  @Test mutating func latestSnapshotSupersedesPendingSnapshotAndEntry() {
    applier.commit(through: LogIndex(9))
    applier.beginLongEntry(entry, on: state)
    applier.awaitSnapshot(.fixture(at: 3))
    applier.awaitSnapshot(.fixture(at: 5))
    #expect(!applier.canApply)
    let accepted = [3, 5].map { applier.advance(to: .fixture(at: $0)) }
    #expect(accepted == [false, true])
    #expect(applier.canApply && !applier.hasLongEntry)
  }
}

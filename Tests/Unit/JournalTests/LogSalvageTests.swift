import RoostBase
import RoostJournal
import RoostRaft
import Testing

@Suite struct LogSalvageTests {
  /// The entries that a leader's snapshot replaced may never have committed.
  @Test func skipsUncommittedEntriesThatSnapshotReplaced() throws {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10], committed: LogIndex(2))
    harness.runUntilIdle()
    let sender = try SnapshotTests.makeSender()
    try SnapshotTests.transfer(from: sender, to: harness.journal, finish: harness.runUntilIdle)
    let position = SnapshotTests.makeHeader(50).metadata.position
    harness.journal.append(ticket: 8, restartAfter: position)
    harness.journal.append(ticket: 9, entries: [JournalHarness.entry(51, byteCount: 7)])
    harness.runUntilIdle()
    var salvage = LogSalvage(of: try JournalInspection(of: harness.disk), after: .zero)
    var indexes: [UInt64] = []
    try salvage.run(
      progress: { _ in },
      apply: { entry in
        indexes.append(entry.index.rawValue)
        return true
      }
    )
    #expect(indexes == [1, 2, 51])
    #expect(salvage.lostRanges == [LogIndex(3)...LogIndex(50)])
  }
}

import RoostBase
import RoostRaft

/// Checks Raft's Log Matching and Leader Completeness properties across all nodes.
struct LogChecker {
  private struct WrittenEntry {
    let entry: LogEntry
    let previousTerm: Term?
  }

  private var writtenEntries: [LogPosition: WrittenEntry] = [:]
  /// The term in which each entry was first observed to be committed.
  private var commitTerms: [Term] = []

  /// Returns the entry that was written at `position`, and the position before it if it is known.
  func entry(at position: LogPosition) -> (entry: LogEntry, previous: LogPosition?)? {
    guard let written = writtenEntries[position] else { return nil }
    let index = LogIndex(position.index.rawValue - 1)
    return (written.entry, written.previousTerm.map { LogPosition(term: $0, index: index) })
  }

  /// Records appended entries, returning any Log Matching violation.
  ///
  /// `term` is the term of the entry that precedes them.
  mutating func willWrite(_ entries: [LogEntry], after term: Term?) -> String? {
    var previousTerm = term
    for entry in entries {
      // The bootstrap entry is recreated if power fails before any node has persisted it.
      if entry.index == LogIndex(1), entry.kind == .membership {
        writtenEntries[entry.position] = nil
      }
      if let other = writtenEntries[entry.position] {
        guard other.entry == entry else {
          return "found two different entries at \(entry.position.traceDescription)"
        }
        if let expectedTerm = other.previousTerm, let actualTerm = previousTerm,
          expectedTerm != actualTerm
        {
          return
            """
            \(entry.position.traceDescription) follows term \(actualTerm) here, but term \
            \(expectedTerm) elsewhere
            """
        }
      } else {
        writtenEntries[entry.position] = WrittenEntry(entry: entry, previousTerm: previousTerm)
      }
      previousTerm = entry.term
    }
    return nil
  }

  /// Records that a node in `term` observed the next entry as committed.
  mutating func didCommit(in term: Term) { commitTerms.append(term) }

  /// Returns a violation if a leader lacks the last entry committed in an earlier term.
  ///
  /// The leader's log starts at `first`, and `term` looks up the term at an index in that log.
  func checkLeader(
    in leaderTerm: Term,
    committed: [LogEntry],
    from first: LogIndex,
    term: (LogIndex) -> Term?
  ) -> String? {
    guard let offset = commitTerms.lastIndex(where: { $0 < leaderTerm }) else { return nil }
    let entry = committed[offset]
    guard entry.index >= first, term(entry.index) != entry.term else { return nil }
    return
      "became leader in term \(leaderTerm) without \(entry.position.traceDescription), "
      + "which was committed in term \(commitTerms[offset])"
  }
}

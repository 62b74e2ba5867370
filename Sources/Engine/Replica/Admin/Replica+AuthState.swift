import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Changes to the auth setting that haven't been applied yet.
extension Replica {
  /// Records that the leader is about to add a request that enables auth to its batch.
  package mutating func willProposeAuthChange() {
    if consensus.isLeader { proposals.markAuthChangeInBatch() }
  }

  /// Whether this leader has a request or entry in flight that may enable auth.
  package var hasPendingAuthChange: Bool {
    consensus.isLeader && proposals.hasAuthChange(after: applied)
  }

  /// Returns whether auth will be enabled once the entries in the log have been applied.
  ///
  /// A restarted node may not apply its log until it hears from a leader, but it needs this answer
  /// to decide which leaders to trust. If the log changes the setting, this method applies the log
  /// to a copy of the state, so call it only at startup.
  package func isAuthEnabledAtEndOfLog() -> Bool {
    var entries: [LogEntry] = []
    while let entry = consensus.entry(at: LogIndex(applied.rawValue + UInt64(entries.count) + 1)) {
      entries.append(entry)
    }
    guard let last = entries.lastIndex(where: { ReplicatedState.changesAuthSetting($0.requests) })
    else { return state.isAuthEnabled }
    var (copy, output) = (state, AppliedOutput())
    for entry in entries[...last] {
      if entry.kind == .level, let change = try? LevelChange(decodingAll: entry.payload) {
        copy.applyLevelChange(change)
      }
      output.removeAll()
      copy.apply(entry.requests, at: entry.index, time: entry.time, into: &output)
    }
    return copy.isAuthEnabled
  }
}

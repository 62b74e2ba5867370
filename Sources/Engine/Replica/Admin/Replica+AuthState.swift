import RoostBase
import RoostRaft
import RoostStore
package import RoostWire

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

  /// Records the last of the recovered entries that could change who may read the state.
  mutating func noteAuthChanges(in entries: [LogEntry]) {
    let unapplied = entries.drop { $0.index <= applied }
    guard let last = unapplied.last(where: { ReplicatedState.changesUsers($0.requests) }),
      state.isAuthEnabled
        || unapplied.contains(where: { ReplicatedState.changesAuthSetting($0.requests) })
    else { return }
    lastRecoveredAuthChange = last.position
  }

  /// Returns whether the state may grant a client access that was revoked before the restart.
  ///
  /// The commit index on disk lags behind the log, so a restart can undo an auth change that this
  /// node had already applied. Only a leader can tell whether the change was committed.
  ///
  /// Any entry lost to corruption may have been an auth change. That doesn't restrict the status,
  /// which operators need to diagnose the corruption.
  func hasStalePermissions(for credential: Credential, isStatus: Bool = false) -> Bool {
    let change = isStatus || lastLostEntry == .start ? lastRecoveredAuthChange : lastLostEntry
    guard applied < change.index, credential != .owner else { return false }
    // Terms never decrease along the log. If the last applied entry precedes the change but has a
    // later term, the change was overwritten.
    return consensus.snapshotMetadata(at: applied).map { $0.term <= change.term } ?? true
  }

  /// Returns the error for a status request or local backup that can't be authorized yet, if any.
  ///
  /// A node that has applied nothing has no data to protect, so it can report its status.
  package func stalePermissionsError(for credential: Credential, isStatus: Bool) -> Failure? {
    guard applied > .zero, hasStalePermissions(for: credential, isStatus: isStatus) else {
      return nil
    }
    return .permissionDenied(
      """
      the node restarted and needs a leader to confirm who may read its data; retry later, \
      or use the admin socket in its data directory
      """
    )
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
    var copy = state
    var output = AppliedOutput()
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

import RoostBase
package import RoostJournal
package import RoostRaft

extension InitialState {
  /// Creates Raft's initial state from a recovered journal.
  package init(_ recovered: RecoveryResult) {
    let metadata =
      recovered.appliedLog?.metadata ?? recovered.snapshot?.header.metadata
      ?? SnapshotMetadata(bootstrap: .none)
    self.init(
      incarnation: recovered.incarnation,
      hardState: recovered.hardState,
      metadata: metadata,
      entries: recovered.entries,
      snapshot: recovered.snapshot?.descriptor,
      lastPositionBeforeCorruption: recovered.lastPositionBeforeCorruption ?? .start
    )
    commitHint = recovered.commitHint
  }
}

import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica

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
      snapshot: recovered.snapshot.flatMap { $0.isSelfContained ? $0.descriptor : nil },
      incoming: recovered.incomingSnapshot.flatMap {
        $0.snapshot.metadata.index > metadata.index ? $0 : nil
      },
      lastPositionBeforeCorruption: recovered.lastPositionBeforeCorruption ?? .start
    )
  }
}

extension Replica {
  /// Records the snapshot found at startup and the number of log bytes applied after it.
  package mutating func didStart(from recovered: RecoveryResult) {
    didStart(
      from: recovered.snapshot?.descriptor,
      isSelfContained: recovered.snapshot?.isSelfContained ?? true,
      appliedByteCount: recovered.appliedLog?.byteCount ?? 0
    )
    for case .corruptValues in recovered.findings { checkEvictedValues() }
  }
}

import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica

extension InitialState {
  /// Creates Raft's initial state from a recovered journal.
  ///
  /// A journal with incarnation 0 predates the bootstrap handshake. Its initial membership comes
  /// only from the command line, which must list the same members on every node.
  package init(_ recovered: RecoveryResult, bootstrapMembers: [Member]) {
    let members = recovered.incarnation == .zero ? bootstrapMembers : []
    let bootstrapMetadata = SnapshotMetadata(
      bootstrap: members.isEmpty ? .none : Membership(bootstrap: members)
    )
    let metadata =
      recovered.appliedLog?.metadata ?? recovered.snapshot?.header.metadata ?? bootstrapMetadata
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

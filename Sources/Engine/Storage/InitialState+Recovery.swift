import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica

extension InitialState {
  /// What consensus starts from: what a journal has, or a new log.
  ///
  /// A journal of incarnation 0 founded its cluster when founders did not ask each other: its first membership stands on the
  /// command line alone, the same for all of them.
  package init(_ recovered: RecoveryResult, founders: [Member]) {
    let members = recovered.incarnation == .zero ? founders : []
    let founding = SnapshotMetadata(
      bootstrap: members.isEmpty ? .none : Membership(bootstrap: members)
    )
    let mark = recovered.applied?.mark ?? recovered.snapshot?.label.mark ?? founding
    self.init(
      incarnation: recovered.incarnation,
      hardState: recovered.hardState,
      mark: mark,
      entries: recovered.entries,
      snapshot: recovered.snapshot.flatMap { $0.isSelfContained ? $0.descriptor : nil },
      incoming: recovered.incoming.flatMap { $0.snapshot.mark.index > mark.index ? $0 : nil },
      lastPositionBeforeCorruption: recovered.lastPositionBeforeCorruption ?? .start
    )
  }
}

extension Replica {
  /// Takes note of the snapshot that a start found, and of how much log was applied behind it.
  package mutating func didStart(from recovered: RecoveryResult) {
    guard let snapshot = recovered.snapshot else { return }
    didStart(
      from: snapshot.descriptor,
      isSelfContained: snapshot.isSelfContained,
      appliedByteCount: recovered.applied?.byteCount ?? 0
    )
  }
}

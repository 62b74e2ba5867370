/// The sizes that a replica needs to manage its disk space.
extension ReplicatedState {
  /// The approximate size of a snapshot, computed without scanning.
  ///
  /// The estimate omits sessions, locks, and the application's state machine.
  package var estimatedSnapshotByteCount: Int {
    // The bytes that a snapshot stores for each record and change, besides keys and values.
    let recordOverhead = 51
    let changeOverhead = 32
    let changeCount = keyspace.changes.count
    let oldVersions = Int(keyspace.historyBytes) - changeCount * Int(MVCCStore.changeByteCount)
    return Int(keyspace.liveBytes) + Int(keyspace.tree.liveCount) * recordOverhead
      + oldVersions + changeCount * changeOverhead + storedReplyBytes
  }

  /// Whether the history holds compacted changes, which the next entries will discard.
  package var hasCompactedChanges: Bool {
    // No entry can discard a held change, so a leader must not keep proposing entries for it.
    guard keyspace.changes.count > 0, !isOldestChangeHeld else { return false }
    let (revision, _) = keyspace.changes.revisionAndTime(of: keyspace.changes.firstPosition)
    return revision <= keyspace.oldestRevision
  }
}

package import RoostBase
package import RoostRaft

/// The state that a node recovers from disk at startup.
package struct RecoveryResult: Equatable, Sendable {
  /// The identifier that distinguishes this journal from the node's previous journals.
  package let incarnation: Incarnation
  package let hardState: HardState
  /// The newest valid snapshot.
  package let snapshot: StoredSnapshot?
  /// The portion of the log that was applied during recovery.
  package let appliedLog: AppliedLog?
  /// The position before the first of ``entries``.
  ///
  /// This is the snapshot's position or the start of the log, unless applied entries were
  /// discarded.
  package let base: LogPosition
  /// The contiguous entries after ``base``.
  package let entries: [LogEntry]
  /// The highest index known to be committed at the time of the last write.
  package let commitHint: LogIndex
  /// The end of the log before corruption truncated it, or `nil` if no repair is pending.
  ///
  /// The node may have acknowledged every entry up to this position. Until its log catches up, it
  /// must not campaign, and it must vote only for candidates whose logs are at least as up to date
  /// as this position. With these two rules, ordinary replication from the leader repairs the log
  /// safely.
  package let lastPositionBeforeCorruption: LogPosition?
  package let findings: [RecoveryFinding]
  /// Whether the directory was a copy, which now replaces the original.
  package let wasCopied: Bool
}

/// The portion of the log after the snapshot that was applied during recovery.
package struct AppliedLog: Equatable, Sendable {
  /// The position, time, and membership as of the last applied entry.
  package private(set) var metadata: SnapshotMetadata
  /// The total size of the applied entries.
  package private(set) var byteCount = 0

  init(after metadata: SnapshotMetadata) { self.metadata = metadata }

  mutating func add(_ entry: LogEntry) {
    metadata = SnapshotMetadata(
      index: entry.index,
      term: entry.term,
      time: entry.time,
      membership: entry.membership ?? metadata.membership
    )
    byteCount += entry.byteCount
  }
}

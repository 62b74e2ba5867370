package import RoostBase
package import RoostRaft

/// The state that a node recovers from disk at startup.
package struct RecoveryResult: Equatable, Sendable {
  /// The identifier that distinguishes this journal from the node's previous journals.
  package let incarnation: Incarnation
  package let hardState: HardState
  /// The newest valid snapshot.
  package let snapshot: StoredSnapshot?
  /// A newer, partially received snapshot that ``Journal/receive(_:at:of:)`` can resume.
  package let incomingSnapshot: IncomingSnapshot?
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

  package init(
    incarnation: Incarnation = .zero,
    hardState: HardState,
    snapshot: StoredSnapshot? = nil,
    incomingSnapshot: IncomingSnapshot? = nil,
    appliedLog: AppliedLog? = nil,
    base: LogPosition,
    entries: [LogEntry],
    commitHint: LogIndex,
    lastPositionBeforeCorruption: LogPosition?,
    findings: [RecoveryFinding],
    wasCopied: Bool = false
  ) {
    self.incarnation = incarnation
    self.hardState = hardState
    self.snapshot = snapshot
    self.incomingSnapshot = incomingSnapshot
    self.appliedLog = appliedLog
    self.base = base
    self.entries = entries
    self.commitHint = commitHint
    self.lastPositionBeforeCorruption = lastPositionBeforeCorruption
    self.findings = findings
    self.wasCopied = wasCopied
  }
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

/// The results of the work that a ``Journal`` completed since the last poll.
package struct JournalReport: Sendable {
  /// The latest durable ticket, which implies that all earlier tickets are durable.
  package var durableTicket: UInt64?
  /// A local snapshot that was saved and replaced the previous one.
  package var savedSnapshot: StoredSnapshot?
  /// An incoming snapshot that was completely received, verified, and installed.
  package var receivedSnapshot: StoredSnapshot?
  /// An incoming snapshot that didn't match its descriptor or couldn't be written.
  package var rejectedSnapshot: SnapshotDescriptor?
  /// The disk error that caused `rejectedSnapshot`, if any.
  package var rejectionReason: DiskError?
  /// The disk error that prevented saving a local snapshot, which can be retried later.
  package var snapshotFailure: DiskError?
  /// The results of ``Journal/startReadingLog(_:byteLimit:tag:)``, with `nil` for unavailable
  /// entries.
  package var logReads: [(tag: UInt64, found: EntryReadResult?)] = []
  /// The chunks of incoming snapshots whose writes have completed.
  package var writtenChunks: [(snapshot: SnapshotDescriptor, byteCount: Int)] = []
  /// The reason a local snapshot wasn't saved, if it wasn't a disk error.
  package var snapshotAbortReason: String?
  /// The results of ``Journal/startReading(_:at:byteCount:tag:)``, with `nil` for failed reads.
  package var snapshotReads: [(tag: UInt64, bytes: [UInt8]?)] = []
  /// The files that were deleted because they couldn't be archived, and the error.
  package var archiveFailure: String?
  /// The files that were newly found to be corrupt or missing.
  package var damagedFiles: [Corruption] = []
  /// The names of the damaged files that have been rewritten or are no longer needed.
  package var repairedFiles: [String] = []
  /// The snapshot that ``Journal/startLoading(into:)`` loaded, and the finished sink.
  package var loadResult: (snapshot: SnapshotDescriptor, sink: any SnapshotSink)?
  /// The completed jobs that were submitted with ``Journal/start(_:tag:)``.
  package var finishedJobs: [(tag: UInt64, work: any DiskWork)] = []
  /// The error from loading the newest snapshot.
  package var loadFailure: JournalError?
  /// A fatal error that leaves the on-disk state unknown, so the process must exit without
  /// retrying.
  package var failure: DiskError?

  package init(durableTicket: UInt64? = nil) {
    self.durableTicket = durableTicket
  }
}

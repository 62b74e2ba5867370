package import RoostBase
package import RoostRaft

/// What a node knows when it starts, as its files tell it.
package struct RecoveryResult: Equatable, Sendable {
  /// Which journal of this node's it is: a new one has another.
  package let incarnation: Incarnation
  package let hardState: HardState
  /// The newest snapshot that is good.
  package let snapshot: StoredSnapshot?
  /// A newer one of which a part came from another node; ``Journal/receive(_:at:of:)`` takes what follows.
  package let incoming: IncomingSnapshot?
  /// What was applied of the log while it was read.
  package let applied: AppliedLog?
  /// The place that ``entries`` start after: the end of the snapshot, or the origin; if some were applied, a later one.
  package let base: LogPosition
  /// The log after ``base``, without a gap.
  package let entries: [LogEntry]
  /// As far as the log was known to be committed when it was last written.
  package let commitHint: LogIndex
  /// The end of the log that this node once had, if damage has taken a part of it.
  ///
  /// It may have acknowledged everything up to there, and others may count on that. Until its log
  /// reaches that place again (``LogPosition`` compares as votes do) it must not become a candidate,
  /// and must grant its vote only to candidates whose last entry is not before this place. With
  /// these two rules damage is healed by plain replication: the leader sends what is missing.
  package let lastPositionBeforeCorruption: LogPosition?
  package let findings: [Finding]
  /// Whether the directory is a copy, which takes the place of the original from now on.
  package let wasCopied: Bool

  package init(
    incarnation: Incarnation = .zero,
    hardState: HardState,
    snapshot: StoredSnapshot? = nil,
    incoming: IncomingSnapshot? = nil,
    applied: AppliedLog? = nil,
    base: LogPosition,
    entries: [LogEntry],
    commitHint: LogIndex,
    lastPositionBeforeCorruption: LogPosition?,
    findings: [Finding],
    wasCopied: Bool = false
  ) {
    self.incarnation = incarnation
    self.hardState = hardState
    self.snapshot = snapshot
    self.incoming = incoming
    self.applied = applied
    self.base = base
    self.entries = entries
    self.commitHint = commitHint
    self.lastPositionBeforeCorruption = lastPositionBeforeCorruption
    self.findings = findings
    self.wasCopied = wasCopied
  }
}

/// The part of the log behind a snapshot that was applied while it was read.
package struct AppliedLog: Equatable, Sendable {
  /// Where it ends, and what the log knew there.
  package private(set) var mark: SnapshotMetadata
  /// The bytes of its entries.
  package private(set) var byteCount = 0

  init(after mark: SnapshotMetadata) { self.mark = mark }

  mutating func add(_ entry: LogEntry) {
    mark = SnapshotMetadata(
      index: entry.index,
      term: entry.term,
      time: entry.time,
      membership: entry.membership ?? mark.membership
    )
    byteCount += entry.byteCount
  }
}

/// What became of the writes of a ``Journal`` since it was last asked.
package struct JournalReport: Sendable {
  /// The newest ticket that is durable, with all before it.
  package var durable: UInt64?
  /// A snapshot that was saved, and took the place of the one before.
  package var savedSnapshot: StoredSnapshot?
  /// A snapshot from another node that is whole, was read back, and is the newest now.
  package var receivedSnapshot: StoredSnapshot?
  /// A snapshot from another node that is not what it was said to be, or that could not be written.
  package var rejectedSnapshot: SnapshotDescriptor?
  /// Why it could not be written.
  package var rejectionReason: DiskError?
  /// Why a snapshot of our own state could not be saved; it may be tried again later.
  package var snapshotFailure: DiskError?
  /// What ``Journal/startReadingLog(_:byteLimit:tag:)`` asked for; nil if the first of these entries is not there.
  package var logParts: [(tag: UInt64, found: FoundEntries?)] = []
  /// Bytes of snapshots from another node that were written.
  package var writtenParts: [(snapshot: SnapshotDescriptor, byteCount: Int)] = []
  /// Why there can be no snapshot of that state, however well the disk works.
  package var unsavedState: String?
  /// What ``Journal/startReading(_:at:byteCount:tag:)`` asked for; nil if that file is gone or can't be read.
  package var snapshotParts: [(tag: UInt64, bytes: [UInt8]?)] = []
  /// Why bytes of a snapshot could not be read, if its file is there.
  package var readFailure: DiskError?
  /// The snapshot that ``Journal/startLoading(into:)`` has read, and the sink that took all of its pieces.
  package var loaded: (snapshot: SnapshotDescriptor, sink: any SnapshotSink)?
  /// What ``Journal/start(_:tag:)`` was given, as it is after its end.
  package var finished: [(tag: UInt64, work: any DiskWork)] = []
  /// Why the newest snapshot could not be loaded.
  package var loadFailure: JournalError?
  /// Why the process must end now: what is on the disk is unknown, and it may not be tried again.
  package var failure: DiskError?

  package init(durable: UInt64? = nil) {
    self.durable = durable
  }
}

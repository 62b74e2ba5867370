package import RoostBase

/// The term and index that identify a log entry.
package struct LogPosition: Hashable, Sendable {
  package let term: Term
  package let index: LogIndex

  package init(term: Term, index: LogIndex) {
    self.term = term
    self.index = index
  }

  /// The position before the first entry.
  package static let start = LogPosition(term: .zero, index: .zero)

  /// Returns whether a log ending here is at least as up-to-date as one ending at `other` (Raft
  /// §5.4.1).
  func isAtLeastAsUpToDate(as other: LogPosition) -> Bool {
    term != other.term ? term > other.term : index >= other.index
  }
}

/// The index, term, cluster time, and membership as of the last entry included in a snapshot.
package struct SnapshotMetadata: Hashable, Sendable {
  package let index: LogIndex
  package let term: Term
  package let time: ClusterTime
  package let membership: Membership

  package init(index: LogIndex, term: Term, time: ClusterTime, membership: Membership) {
    precondition((index == .zero) == (term == .zero), "index and term must both be zero or nonzero")
    self.index = index
    self.term = term
    self.time = time
    self.membership = membership
  }

  /// Creates metadata for the start of a new cluster's log.
  package init(bootstrap membership: Membership) {
    self.init(index: .zero, term: .zero, time: .zero, membership: membership)
  }

  package var position: LogPosition { LogPosition(term: term, index: index) }
}

/// The metadata, size, and checksum that identify a snapshot file.
package struct SnapshotDescriptor: Hashable, Sendable {
  package let metadata: SnapshotMetadata
  package let byteCount: UInt64
  /// The checksum of the entire file, which ensures that a transfer resumes only from an identical
  /// file.
  package let checksum: UInt64

  package init(metadata: SnapshotMetadata, byteCount: UInt64, checksum: UInt64) {
    self.metadata = metadata
    self.byteCount = byteCount
    self.checksum = checksum
  }
}

/// The state that a node recovers from disk at startup.
package struct InitialState: Hashable, Sendable {
  package var incarnation: Incarnation
  package var hardState: HardState
  /// The latest snapshot's metadata, or the bootstrap membership at index 0.
  package var metadata: SnapshotMetadata
  /// Contiguous log entries, which may overlap the snapshot but must not leave a gap after it.
  package var entries: [LogEntry]
  /// The latest snapshot, if there is one.
  package var snapshot: SnapshotDescriptor?
  /// The log's last position before entries were lost to corruption, or `.start` if none were lost.
  ///
  /// The node may have acknowledged entries up to this position. Until it catches up, it doesn't
  /// campaign and votes only for candidates that are at least this up-to-date.
  package var lastPositionBeforeCorruption: LogPosition
  /// The commit index as of the last log write, on which Raft itself doesn't rely.
  package var commitHint = LogIndex.zero

  package init(
    incarnation: Incarnation = .zero,
    hardState: HardState = HardState(),
    metadata: SnapshotMetadata,
    entries: [LogEntry] = [],
    snapshot: SnapshotDescriptor? = nil,
    lastPositionBeforeCorruption: LogPosition = .start
  ) {
    self.incarnation = incarnation
    self.hardState = hardState
    self.metadata = metadata
    self.entries = entries
    self.snapshot = snapshot
    self.lastPositionBeforeCorruption = lastPositionBeforeCorruption
  }
}

extension LogPosition: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    term = try Term(decoding: &input)
    index = try LogIndex(decoding: &input)
    guard term.isInSafeRange, index.isInSafeRange, (term == .zero) == (index == .zero) else {
      throw .invalid("log position")
    }
  }

  package func encode(into output: inout [UInt8]) {
    term.encode(into: &output)
    index.encode(into: &output)
  }
}

extension SnapshotMetadata: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let position = try LogPosition(decoding: &input)
    term = position.term
    index = position.index
    time = try ClusterTime(decoding: &input)
    membership = try Membership(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    position.encode(into: &output)
    time.encode(into: &output)
    membership.encode(into: &output)
  }
}

extension SnapshotDescriptor: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    metadata = try SnapshotMetadata(decoding: &input)
    byteCount = try input.read()
    checksum = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    metadata.encode(into: &output)
    output.append(littleEndian: byteCount)
    output.append(littleEndian: checksum)
  }
}

extension WireNumber {
  /// Whether the value is small enough that repeated increments can't realistically overflow.
  package var isInSafeRange: Bool { rawValue <= UInt64.max / 2 }

  var next: Self { Self(rawValue &+ 1) }
  /// The preceding value, saturating at 0.
  var previous: Self { Self(rawValue == 0 ? 0 : rawValue - 1) }
}

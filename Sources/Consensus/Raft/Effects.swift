package import RoostBase

/// A monotonically increasing identifier for a journal write.
package struct WriteTicket: WireNumber {
  package let rawValue: UInt64

  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// A caller-assigned identifier for a read or batch of reads, which must not be reused.
package struct ReadID: WireNumber {
  package let rawValue: UInt64

  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The work that ``Consensus`` needs its driver to perform.
///
/// The driver reuses one value: it passes it to any number of inputs, performs the accumulated
/// work, and calls ``removeAll()``.
///
/// Perform ``write`` as one append, in field order, followed by an fsync, and then call
/// ``Consensus/didPersist(through:now:into:)``. All other effects may run before, during, or after
/// the write. Messages that depend on durable state, such as votes and acknowledgments, are only
/// emitted once that state is durable.
package struct Effects: Hashable, Sendable {
  /// The messages to send, in order for each recipient.
  package internal(set) var messages: [Envelope] = []
  /// The changes to write and fsync.
  ///
  /// Several writes may be in flight, but they must become durable in order.
  package internal(set) var write = Write()
  /// The new commit index, or `nil` if it hasn't changed.
  package internal(set) var commitIndex: LogIndex?
  /// The reads that can be served once their read index has been applied.
  package internal(set) var readsReady: [ReadyRead] = []
  /// The reads that couldn't be confirmed.
  ///
  /// The caller can retry them with new IDs.
  package internal(set) var readsFailed: [ReadID] = []
  /// The entries to read from disk for lagging followers.
  ///
  /// Pass each result to ``Consensus/didReadEntries(_:result:now:into:)``.
  package internal(set) var entryReads: [EntryRead] = []
  /// The snapshot chunks to read from disk for followers.
  ///
  /// Pass each result to ``Consensus/didReadSnapshot``.
  package internal(set) var snapshotReads: [SnapshotRead] = []
  /// Consecutive snapshot chunks received from the leader, to be written in order.
  package internal(set) var snapshotChunks: [SnapshotChunk] = []
  /// A fully received snapshot to verify and fsync before calling ``Consensus/didReceiveSnapshot``.
  package internal(set) var snapshotToCheck: SnapshotDescriptor?
  /// A received snapshot that must replace the applied state.
  package var snapshotToLoad: SnapshotDescriptor?
  /// Whether a follower needs a newer snapshot, either to repair its state or because the entries
  /// it lacks can't be read from disk.
  package internal(set) var needsSnapshot = false
  /// Whether the node's role, term, or leader changed.
  package internal(set) var leaderChanged = false
  /// Whether a different membership took effect or the current one was committed.
  package internal(set) var membershipChanged = false
  /// An entry of the leader's whose term differs from that of the entry committed at its index.
  ///
  /// This happens only if disks have lost synced data. The node must stop and keep its log.
  package internal(set) var conflict: LogPosition?
  private let addressOnlyMarker = AddressOnlyMarker()

  package init() {}

  package var isEmpty: Bool {
    messages.isEmpty && write.isEmpty && commitIndex == nil && readsReady.isEmpty
      && readsFailed.isEmpty && entryReads.isEmpty && snapshotReads.isEmpty
      && snapshotChunks.isEmpty && !leaderChanged && !membershipChanged && !needsSnapshot
      && conflict == nil
      // Comparing the descriptors themselves with `nil` would copy them.
      && snapshotToCheck?.byteCount == nil && snapshotToLoad?.byteCount == nil
  }

  /// Removes all effects, keeping the allocated capacity.
  package mutating func removeAll() {
    removeAllExceptWrite()
    write.removeAll()
  }

  /// Removes all effects except the write, which continues to accumulate changes.
  ///
  /// This lets the driver defer a write while another is in flight.
  package mutating func removeAllExceptWrite() {
    messages.clear()
    commitIndex = nil
    readsReady.clear()
    readsFailed.clear()
    entryReads.clear()
    snapshotReads.clear()
    snapshotChunks.clear()
    snapshotToCheck = nil
    snapshotToLoad = nil
    needsSnapshot = false
    leaderChanged = false
    membershipChanged = false
    conflict = nil
  }
}

/// A batch of journal changes to apply in field order and then fsync.
package struct Write: Hashable, Sendable {
  /// The write's identifier, or 0 if the write is empty.
  package internal(set) var ticket: WriteTicket = .zero
  /// A snapshot, already on disk, that replaces the entire log.
  package internal(set) var restart: SnapshotDescriptor?
  /// The index of the first entry to truncate.
  package internal(set) var truncateFrom: LogIndex?
  package internal(set) var entries: [LogEntry] = []
  package internal(set) var hardState: HardState?
  /// The commit index to record with this write.
  package var commitIndex: LogIndex = .zero

  package init() {}

  package var isEmpty: Bool { ticket == .zero }

  #if INJECTED_BUGS
  /// Drops the term and vote to simulate a bug in the driver.
  package mutating func dropHardState() { hardState = nil }
  #endif

  package mutating func removeAll() {
    ticket = .zero
    restart = nil
    truncateFrom = nil
    entries.clear()
    hardState = nil
    commitIndex = .zero
  }
}

/// A read that can be served once `index` has been applied.
package struct ReadyRead: Hashable, Sendable {
  package let id: ReadID
  package let index: LogIndex
}

/// A request to read log entries from disk for a follower.
///
/// The entries are committed, so they can't change during the read.
package struct EntryRead: Hashable, Sendable {
  package let follower: NodeID
  package let first: LogIndex
  package let last: LogIndex
  /// A soft limit on the size of the result, which always includes at least one entry.
  package let byteLimit: Int

  package init(follower: NodeID, first: LogIndex, last: LogIndex, byteLimit: Int) {
    self.follower = follower
    self.first = first
    self.last = last
    self.byteLimit = byteLimit
  }
}

/// A prefix of the entries requested by an ``EntryRead``, and the position of the preceding entry.
package struct EntryReadResult: Hashable, Sendable {
  package let previous: LogPosition
  package let entries: [LogEntry]

  package init(after previous: LogPosition, _ entries: [LogEntry]) {
    self.previous = previous
    self.entries = entries
  }
}

/// A request to read a chunk of this node's snapshot for a follower.
package struct SnapshotRead: Hashable, Sendable {
  package let follower: NodeID
  package let snapshot: SnapshotDescriptor
  package let offset: UInt64
  package let byteCount: Int

  package init(follower: NodeID, snapshot: SnapshotDescriptor, offset: UInt64, byteCount: Int) {
    self.follower = follower
    self.snapshot = snapshot
    self.offset = offset
    self.byteCount = byteCount
  }
}

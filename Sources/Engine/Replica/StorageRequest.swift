package import RoostBase
package import RoostRaft
package import RoostStore

/// A disk operation for the driver to perform.
///
/// Large payloads are boxed with `indirect` because the server's `Step` enum contains this type.
/// Storing a `ReplicatedState` inline would make every `Step` 870 bytes long.
package enum StorageRequest: Sendable {
  indirect case write(Write)
  indirect case save(SnapshotToSave)
  /// Read log entries for a follower.
  indirect case readEntries(EntryRead)
  /// Keep the log from this index if space allows, even if a snapshot covers it. `nil` clears the
  /// request.
  case retainLog(from: LogIndex?)
  /// Read a chunk of the local snapshot for a follower.
  indirect case read(SnapshotRead)
  /// Write a snapshot chunk received from the leader.
  indirect case receive(SnapshotChunk)
  /// Load the state from the latest snapshot.
  indirect case load(SnapshotDescriptor)
  /// Deallocate an obsolete state in the background.
  indirect case free(ReplicatedState)
  /// Measure the disk, and retry operations that failed because it was full.
  case retry
  /// Start or stop using small segments and removing all files that aren't essential.
  case conserveSpace(Bool)
  /// Start the background file checks that are due. If the log is idle, also append a confirmation,
  /// which records that the last write is durable.
  case scrub(now: Instant)
  /// Run a closure in the background, because it encodes the application's state machine.
  indirect case compute(@Sendable () -> StorageCompletion)

  /// The order in which a turn's requests start.
  ///
  /// Log writes go first, because commits wait on them.
  var rank: Int {
    switch self {
    case .write: 0
    case .save: 1
    case .readEntries: 2
    case .read: 3
    case .receive: 4
    case .load, .retainLog, .free, .retry, .conserveSpace, .scrub, .compute: 5
    }
  }
}

/// The result of a ``StorageRequest``, to be passed to ``Replica/handle(_:now:)``.
package enum StorageCompletion: Sendable {
  /// All writes up to and including this one are durable.
  case persisted(WriteTicket)
  indirect case saved(SnapshotDescriptor)
  case saveFailed(reason: SnapshotFailure)
  indirect case readEntries(EntryRead, found: EntryReadResult?)
  indirect case read(SnapshotRead, bytes: [UInt8]?)
  /// A chunk of an incoming snapshot was written.
  indirect case wrotePart(SnapshotDescriptor, byteCount: Int)
  indirect case received(SnapshotDescriptor)
  /// An incoming snapshot was invalid or couldn't be stored.
  indirect case rejected(SnapshotDescriptor, reason: String)
  indirect case loaded(SnapshotDescriptor, ReplicatedState)
  /// The disk's free space or the size of the journal's files has changed.
  indirect case diskSpace(DiskUsage)
  /// The scrubber made progress, or a file was found damaged or was repaired.
  indirect case scrubbed(ScrubStatus)
  case hashedMachine(UInt64)
  /// A chunk of a backup is ready. Only the server knows its type.
  indirect case encodedBackup(any Sendable)
}

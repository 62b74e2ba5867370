package import RoostBase
package import RoostRaft

/// The result of work that a ``Journal`` has completed.
package enum JournalEvent: Sendable {
  /// The changes with this ticket and all earlier ones are durable.
  case persisted(ticket: UInt64)
  /// The entries for another member, or `nil` if they are unavailable.
  indirect case readEntries(EntryRead, EntryReadResult?)
  /// Part of a snapshot for another member, or `nil` if it couldn't be read.
  indirect case readSnapshot(SnapshotRead, [UInt8]?)
  /// A local snapshot was saved and replaced the previous one.
  indirect case saved(StoredSnapshot)
  /// A local snapshot wasn't saved, which can be retried later.
  case saveFailed(reason: SnapshotFailure)
  /// The write of a chunk of an incoming snapshot has completed.
  indirect case wroteChunk(SnapshotDescriptor, byteCount: Int)
  /// An incoming snapshot was completely received, verified, and installed.
  indirect case received(StoredSnapshot)
  /// An incoming snapshot couldn't be written or didn't match its descriptor.
  ///
  /// The error is `nil` if the snapshot didn't match.
  indirect case rejected(SnapshotDescriptor, DiskError?)
  /// The outcome of ``Journal/startLoading(into:)``, with the finished sink.
  indirect case loaded(SnapshotDescriptor, Result<any SnapshotSink, JournalError>)
  /// A job that was submitted with ``Journal/start(_:)``.
  indirect case finished(any DiskWork)
  /// A file was found to be corrupt or missing.
  indirect case damaged(Corruption)
  /// A damaged file has been rewritten or is no longer needed.
  case repaired(file: String)
}

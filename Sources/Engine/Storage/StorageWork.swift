package import RoostBase
package import RoostRaft
package import RoostReplica
package import RoostStore
import RoostWire

/// What a server asks of its disk.
///
/// Payloads are boxed: a step that held a state inline would make every step 870 bytes long.
package enum StorageWork: Sendable {
  indirect case write(Write)
  indirect case save(SnapshotToSave)
  /// Entries of the log, for a follower.
  indirect case readEntries(EntryRead)
  /// Keep the log from this entry on, if there is room, also where a snapshot holds it; nil: no longer.
  case keepLog(from: LogIndex?)
  /// A part of this node's snapshot, for a follower.
  indirect case read(SnapshotRead)
  /// A part of a snapshot that came from the leader.
  indirect case receive(SnapshotChunk)
  /// The state of the newest snapshot.
  indirect case load(SnapshotDescriptor)
  /// Look for more values in the file of a snapshot.
  case findValues(SoughtValues)
  /// Values that answers need, and that are not at hand.
  indirect case readValues(ValueRead)
  /// Free a state that is of no use any more.
  indirect case free(ReplicatedState)
  /// Try again what a full disk has refused.
  case retry
}

/// What the disk has done.
package enum StorageResult: Sendable {
  /// All writes up to this one are there for good.
  case persisted(WriteTicket)
  /// If it is not whole it leans on earlier ones, and can't be sent to others.
  case saved(SnapshotDescriptor, isWhole: Bool)
  /// Nil: there are no more.
  indirect case foundValues(LeftValues?, SoughtValues)
  indirect case readValues(ValueRead)
  case notSaved(reason: String)
  indirect case readEntries(EntryRead, found: FoundEntries?)
  case read(SnapshotRead, bytes: [UInt8]?)
  /// Some bytes of a snapshot that comes in are written.
  case wrotePart(SnapshotDescriptor, byteCount: Int)
  case received(SnapshotDescriptor)
  /// A snapshot that came in is not what it should be, or could not be stored.
  case refused(SnapshotDescriptor, reason: String)
  indirect case loaded(SnapshotDescriptor, ReplicatedState)
  /// Whether there is room for clients' writes.
  case room(Bool)
}

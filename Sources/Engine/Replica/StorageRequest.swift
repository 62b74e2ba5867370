package import RoostBase
package import RoostRaft
package import RoostStore

/// A disk operation for the driver to perform.
///
/// Payloads are boxed: a step that held a state inline would make every step 870 bytes long.
package enum StorageRequest: Sendable {
  indirect case write(Write)
  indirect case save(SnapshotToSave)
  /// Entries of the log, for a follower.
  indirect case readEntries(EntryRead)
  /// Keep the log from this entry on, if there is room, also where a snapshot holds it; nil: no longer.
  case retainLog(from: LogIndex?)
  /// A part of this node's snapshot, for a follower.
  indirect case read(SnapshotRead)
  /// A part of a snapshot that came from the leader.
  indirect case receive(SnapshotChunk)
  /// The state of the newest snapshot.
  indirect case load(SnapshotDescriptor)
  /// Look for more values in the file of a snapshot.
  case findValues(ValueScanRequest)
  /// Values that answers need, and that are not at hand.
  indirect case readValues(ValueRead)
  /// Free a state that is of no use any more.
  indirect case free(ReplicatedState)
  /// Try again what a full disk has refused.
  case retry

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
    case .findValues: 5
    case .readValues: 6
    case .load, .retainLog, .free, .retry: 7
    }
  }
}

/// The result of a ``StorageRequest``, to be passed to ``Replica/handle(_:now:)``.
package enum StorageCompletion: Sendable {
  /// All writes up to this one are there for good.
  case persisted(WriteTicket)
  /// If it is not whole it leans on earlier ones, and can't be sent to others.
  case saved(SnapshotDescriptor, isWhole: Bool)
  /// Nil: there are no more.
  indirect case foundValues(ValueScanResult?, ValueScanRequest)
  indirect case readValues(ValueRead)
  case saveFailed(reason: String)
  indirect case readEntries(EntryRead, found: FoundEntries?)
  case read(SnapshotRead, bytes: [UInt8]?)
  /// Some bytes of a snapshot that comes in are written.
  case wrotePart(SnapshotDescriptor, byteCount: Int)
  case received(SnapshotDescriptor)
  /// A snapshot that came in is not what it should be, or could not be stored.
  case rejected(SnapshotDescriptor, reason: String)
  indirect case loaded(SnapshotDescriptor, ReplicatedState)
  /// Whether there is room for clients' writes.
  case diskSpace(Bool)
}

extension Replica {
  /// Handles the result of a storage request.
  ///
  /// - Returns: A request to free the state that loading a snapshot made obsolete, or `nil` for any
  ///   other completion. Freeing a large state can take seconds, so it runs in the background.
  @discardableResult
  package mutating func handle(_ completion: StorageCompletion, now: Instant) -> StorageRequest? {
    switch completion {
    case .persisted(let ticket):
      proposals.didPersist(through: ticket)
      consensus.didPersist(through: ticket, now: now, into: &raftEffects)
    case .saved(let snapshot, let isWhole): didSaveSnapshot(snapshot, isSelfContained: isWhole)
    case .saveFailed: snapshotScheduler.didFailToSave()
    case .foundValues(let found, let sought): evictor.didScan(found, for: sought, in: &state)
    case .readValues(let read): coldQueries.didRead(read.query)
    case .readEntries(let read, let found):
      consensus.didReadEntries(read, found: found, now: now, into: &raftEffects)
    case .read(let read, let bytes):
      consensus.didReadSnapshot(read, bytes: bytes, now: now, into: &raftEffects)
    case .wrotePart(let snapshot, let byteCount):
      consensus.didWritePart(of: snapshot, byteCount: byteCount, into: &raftEffects)
    case .received(let snapshot):
      consensus.didReceiveSnapshot(snapshot, isValid: true, now: now, into: &raftEffects)
      snapshotBackoff = SnapshotBackoff()
    case .rejected(let snapshot, _):
      consensus.didReceiveSnapshot(snapshot, isValid: false, now: now, into: &raftEffects)
      snapshotBackoff.didFail(now: now)
    case .loaded(let snapshot, let state): return .free(didLoadSnapshot(snapshot, state))
    case .diskSpace(let hasRoom):
      // Another member may still have disk space.
      if admission.updateDisk(hasSpace: hasRoom), !hasRoom { _ = transferLeadership(now: now) }
    }
    return nil
  }

  /// Whether the last snapshot received from a leader was corrupt or couldn't be stored.
  package var wasLastSnapshotRejected: Bool { snapshotBackoff.hasFailed }
}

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
  /// Scan the next batch of values in a snapshot file.
  case findValues(ValueScanRequest)
  /// Read evicted values that a query or entry needs.
  indirect case readValues(ValueRead)
  /// Deallocate an obsolete state in the background.
  indirect case free(ReplicatedState)
  /// Measure the disk, and retry operations that failed because it was full.
  case retry
  /// Start or stop using small segments and removing all files that aren't essential.
  case conserveSpace(Bool)
  /// Start the background file checks that are due.
  case scrub(now: Instant)
  /// Hash a copy of the application's state machine in the background.
  indirect case hashMachine(any ReplicatedMachine)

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
    case .load, .retainLog, .free, .retry, .conserveSpace, .scrub, .hashMachine: 7
    }
  }
}

/// The result of a ``StorageRequest``, to be passed to ``Replica/handle(_:now:)``.
package enum StorageCompletion: Sendable {
  /// All writes up to and including this one are durable.
  case persisted(WriteTicket)
  /// A snapshot was saved. It can be sent to followers only if it is self-contained.
  case saved(SnapshotDescriptor, isSelfContained: Bool)
  /// A value scan finished. The result is `nil` if no values remain.
  indirect case foundValues(ValueScanResult?, ValueScanRequest)
  indirect case readValues(ValueRead)
  case saveFailed(reason: String)
  /// Obsolete files couldn't be moved to the archive and were deleted.
  case archiveFailed(reason: String)
  indirect case readEntries(EntryRead, found: EntryReadResult?)
  case read(SnapshotRead, bytes: [UInt8]?)
  /// A chunk of an incoming snapshot was written.
  case wrotePart(SnapshotDescriptor, byteCount: Int)
  case received(SnapshotDescriptor)
  /// An incoming snapshot was invalid or couldn't be stored.
  case rejected(SnapshotDescriptor, reason: String)
  indirect case loaded(SnapshotDescriptor, ReplicatedState)
  /// The disk's free space or the size of the journal's files has changed.
  indirect case diskSpace(DiskUsage)
  /// The scrubber made progress, or a file was found damaged or was repaired.
  indirect case scrubbed(ScrubStatus)
  case hashedMachine(UInt64)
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
      writeMonitor.didPersist(through: ticket, now: now)
      consensus.didPersist(through: ticket, now: now, into: &raftEffects)
    case .saved(let snapshot, let isSelfContained):
      didSaveSnapshot(snapshot, isSelfContained: isSelfContained)
    case .saveFailed:
      snapshotScheduler.didFailToSave()
      scheduleRepair(of: valueRepair.foundBySave?.values ?? [])
      disk.didFailToSave()
    case .archiveFailed: break
    case .foundValues(let result, let request): evictor.didScan(result, for: request, in: &state)
    case .readValues(let read):
      if let member = read.member {
        valueRepair.didRead(for: member)
      } else {
        coldQueries.didRead(read.query)
      }
    case .readEntries(let read, let entries):
      consensus.didReadEntries(read, result: entries, now: now, into: &raftEffects)
    case .read(let read, let bytes):
      consensus.didReadSnapshot(read, bytes: bytes, now: now, into: &raftEffects)
    case .wrotePart(let snapshot, let byteCount):
      consensus.didWriteChunk(of: snapshot, byteCount: byteCount, into: &raftEffects)
    case .received(let snapshot):
      consensus.didReceiveSnapshot(snapshot, isValid: true, now: now, into: &raftEffects)
      snapshotBackoff = SnapshotBackoff()
    case .rejected(let snapshot, _):
      consensus.didReceiveSnapshot(snapshot, isValid: false, now: now, into: &raftEffects)
      snapshotBackoff.didFail(now: now)
    case .loaded(let snapshot, let state): return .free(didLoadSnapshot(snapshot, state))
    case .diskSpace(let usage):
      disk.usage = usage
      capacity.diskByteCount = UInt64(usage.supportedQuota)
    case .scrubbed(let status): snapshotScheduler.repairIndex = status.repairIndex
    case .hashedMachine(let hash): didHashMachine(hash, now: now)
    }
    return nil
  }

  /// Whether the last snapshot received from a leader was corrupt or couldn't be stored.
  package var wasLastSnapshotRejected: Bool { snapshotBackoff.hasFailed }
}

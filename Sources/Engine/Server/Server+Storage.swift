import RoostBase
import RoostRaft
import RoostReplica
package import RoostStorage
import RoostWire

/// The disk: what is asked for, and what it answers.
extension Server {
  /// Asks for everything that the replica wants stored or read.
  mutating func askDisk() {
    for write in effects.writes {
      syncing.append((write.ticket.rawValue, now))
      steps.append(.store(.write(write)))
    }
    effects.writes.removeAll(keepingCapacity: true)
    if let snapshot = effects.snapshotToSave {
      effects.snapshotToSave = nil
      steps.append(.store(.save(snapshot)))
    }
    for read in effects.entryReads { steps.append(.store(.readEntries(read))) }
    effects.entryReads.removeAll()
    for read in effects.snapshotReads { steps.append(.store(.read(read))) }
    effects.snapshotReads.removeAll()
    for chunk in effects.snapshotChunks {
      counters.snapshotBytes += UInt64(chunk.bytes.count)
      steps.append(.store(.receive(chunk)))
    }
    effects.snapshotChunks.removeAll()
    if let sought = effects.valuesToFind {
      effects.valuesToFind = nil
      steps.append(.store(.findValues(sought)))
    }
    if effects.hasFreedMemory {
      effects.hasFreedMemory = false
      steps.append(.returnMemory)
    }
    for read in effects.valueReads { steps.append(.store(.readValues(read))) }
    effects.valueReads.removeAll()
    if let snapshot = effects.snapshotToLoad {
      effects.snapshotToLoad = nil
      steps.append(.store(.load(snapshot)))
    }
  }

  /// Tells the disk how much of the log is still needed by others.
  mutating func keepNeededLog() {
    let needed = replica.neededLog(now: now)
    guard needed != neededLog else { return }
    neededLog = needed
    steps.append(.store(.keepLog(from: needed)))
  }

  /// Takes in what the disk has done.
  package mutating func didWork(_ results: [StorageResult]) {
    for result in results {
      switch result {
      case .persisted(let ticket):
        measureSyncs(through: ticket.rawValue)
        replica.didPersist(through: ticket, now: now)
      case .foundValues(let found, let sought): replica.didFind(found, sought)
      case .readValues(let read): replica.didRead(read)
      case .saved(let snapshot, let isWhole):
        say(
          .info,
          "has a snapshot through \(snapshot.mark.index), \(snapshot.byteCount) bytes"
            + (isWhole ? "" : ", which leans on earlier ones")
        )
        steps.append(.notify(.savedSnapshot(through: snapshot.mark.index)))
        note(.snapshotWritten, number: UInt64(snapshot.byteCount))
        replica.didSaveSnapshot(snapshot, isWhole: isWhole)
      case .notSaved(let reason):
        say(.warning, "a snapshot was not written: \(reason)")
        replica.didFailToSaveSnapshot()
      case .readEntries(let read, let found):
        replica.didReadEntries(read, found: found, now: now)
      case .wrotePart(let snapshot, let byteCount):
        replica.didWritePart(of: snapshot, byteCount: byteCount)
      case .read(let read, let bytes): replica.didReadSnapshot(read, bytes: bytes, now: now)
      case .received(let snapshot):
        say(.info, "received a snapshot through \(snapshot.mark.index)")
        note(.snapshotReceived, number: UInt64(snapshot.byteCount))
        replica.didReceiveSnapshot(snapshot, isValid: true, now: now)
      case .refused(let snapshot, let reason):
        guard replica.didReceiveSnapshot(snapshot, isValid: false, now: now) else { continue }
        say(.warning, "a snapshot through \(snapshot.mark.index) is not used: \(reason)")
      case .loaded(let snapshot, let state):
        steps.append(.store(.free(replica.didLoadSnapshot(snapshot, state))))
      case .room(let hasRoom): noteRoom(hasRoom)
      }
    }
  }

  /// A full disk refuses clients' writes until there is room again.
  ///
  /// Another member may have some, so leadership is handed over.
  private mutating func noteRoom(_ hasRoom: Bool) {
    guard hasRoom != replica.admitsRequests else { return }
    replica.admitsRequests = hasRoom
    if hasRoom {
      say(.warning, "the disk has room again: writes go on")
    } else {
      say(.error, "the disk is full: writes are refused until there is room; reads go on")
      _ = replica.handOver(now: now)
    }
  }
}

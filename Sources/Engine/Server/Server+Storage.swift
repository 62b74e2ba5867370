import RoostBase
import RoostRaft
package import RoostReplica
import RoostWire

/// The disk: what is asked for, and what it answers.
extension Server {
  /// Asks for everything that the replica wants stored or read.
  mutating func submitStorageRequests() {
    for request in effects.storageRequests {
      switch request {
      case .write(let write): metrics.didBeginWrite(write.ticket.rawValue, now: now)
      case .receive(let chunk): metrics.increment(\.snapshotBytes, by: UInt64(chunk.bytes.count))
      case .readValues, .load: returnFreedMemory()
      default: break
      }
      steps.append(.store(request))
    }
    effects.storageRequests.removeAll(keepingCapacity: true)
    returnFreedMemory()
  }

  /// Returns memory that eviction freed to the operating system, before any load allocates more.
  private mutating func returnFreedMemory() {
    guard effects.hasFreedMemory else { return }
    effects.hasFreedMemory = false
    steps.append(.returnMemory)
  }

  /// Tells the disk how much of the log is still needed by others.
  mutating func updateLogRetention() {
    steps.retainLog(from: replica.logRetentionIndex(now: now))
  }

  /// Takes in what the disk has done.
  package mutating func handleStorageCompletions(_ results: [StorageCompletion]) {
    for result in results {
      observe(result)
      if let request = replica.handle(result, now: now) { steps.append(.store(request)) }
    }
  }

  /// Updates logs and metrics for a completion that the replica hasn't handled yet.
  private mutating func observe(_ completion: StorageCompletion) {
    switch completion {
    case .persisted(let ticket): measureSyncs(through: ticket.rawValue)
    case .saved(let snapshot, let isWhole):
      log(
        .info,
        "has a snapshot through \(snapshot.mark.index), \(snapshot.byteCount) bytes"
          + (isWhole ? "" : ", which leans on earlier ones")
      )
      steps.append(.notify(.savedSnapshot(through: snapshot.mark.index)))
      recordEvent(.snapshotWritten, number: UInt64(snapshot.byteCount))
    case .saveFailed(let reason): log(.warning, "a snapshot was not written: \(reason)")
    case .received(let snapshot):
      log(.info, "received a snapshot through \(snapshot.mark.index)")
      recordEvent(.snapshotReceived, number: UInt64(snapshot.byteCount))
    case .rejected(let snapshot, let reason) where !replica.wasLastSnapshotRejected:
      log(.warning, "a snapshot through \(snapshot.mark.index) is not used: \(reason)")
    case .diskSpace(true) where !replica.admitsRequests:
      log(.warning, "the disk has room again: writes go on")
    case .diskSpace(false) where replica.admitsRequests:
      log(.error, "the disk is full: writes are refused until there is room; reads go on")
    case .rejected, .diskSpace, .foundValues, .readValues, .readEntries, .wrotePart, .read, .loaded:
      break
    }
  }
}

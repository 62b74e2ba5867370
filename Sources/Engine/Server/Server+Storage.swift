import RoostBase
import RoostCodec
import RoostRaft
package import RoostReplica
import RoostWire

/// Storage requests and completions.
extension Server {
  /// Queues the replica's storage requests for the driver.
  mutating func submitStorageRequests() {
    for request in effects.storageRequests {
      switch request {
      case .write(let write): metrics.didBeginWrite(write.ticket.rawValue, now: now)
      case .receive(let chunk): metrics.increment(\.snapshotBytes, by: UInt64(chunk.bytes.count))
      default: break
      }
      steps.append(.store(request))
    }
    effects.storageRequests.removeAll(keepingCapacity: true)
  }

  /// Asks storage to retain the log entries that followers still need.
  mutating func updateLogRetention() {
    steps.retainLog(from: replica.logRetentionIndex(now: now))
  }

  /// Passes completed storage operations to the replica.
  package mutating func handleStorageCompletions(_ results: [StorageCompletion]) {
    for result in results {
      observe(result)
      if case .encodedBackup(let chunk as Backups.Chunk) = result {
        backups.pendingChunkCount -= 1
        sendPart(of: chunk.id, from: chunk.offset, to: chunk.client, encoded: chunk)
      }
      let applied = replica.applied
      if let request = replica.handle(result, now: now) { steps.append(.store(request)) }
      finishBootstrapIfMember()
      if replica.isLoadingState { backups.cancel(because: "it is loading a newer snapshot") }
      if replica.applied > applied { recordSkippedEntries(after: applied) }
    }
  }

  private mutating func recordScrubStatus(_ status: ScrubStatus) {
    for damage in status.newDamage { log(.error, "damaged file: \(damage); repairing it") }
    for name in status.newRepairs { log(.warning, "repaired or replaced damaged file \(name)") }
    shutdown.didScrub(damagedFileCount: status.damagedFileCount)
    metrics.recordScrub(status)
  }

  /// Updates logs and metrics for a completion that the replica hasn't handled yet.
  private mutating func observe(_ completion: StorageCompletion) {
    switch completion {
    case .persisted(let ticket): recordSyncs(through: ticket.rawValue)
    case .saved(let snapshot):
      let index = snapshot.metadata.index
      log(.info, "saved a snapshot through index \(index), \(snapshot.byteCount) bytes")
      steps.append(.notify(.savedSnapshot(through: index)))
      didMeasure(.snapshotTime, UInt64(clamping: context.wallTime / 1000))
      recordEvent(.snapshotWritten, number: UInt64(snapshot.byteCount))
    case .saveFailed(let reason):
      log(.warning, "failed to save snapshot: \(reason)")
      didFailToEncodeState(reason)
      didFailToSaveInitialData(reason.description)
    case .scrubbed(let status): recordScrubStatus(status)
    case .received(let snapshot):
      log(.info, "received a snapshot through index \(snapshot.metadata.index)")
      didMeasure(.snapshotTime, UInt64(clamping: context.wallTime / 1000))
      recordEvent(.snapshotReceived, number: UInt64(snapshot.byteCount))
    case .rejected(let snapshot, let reason) where !replica.wasLastSnapshotRejected:
      // Scripts match "is not used" here and "received a snapshot" above.
      log(.warning, "the snapshot at index \(snapshot.metadata.index) is not used: \(reason)")
    case .rejected, .diskSpace, .readEntries, .wrotePart, .read, .loaded,
      .hashedMachine, .encodedBackup:
      break
    }
  }
}

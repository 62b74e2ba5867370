import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica
package import RoostStore
import RoostWire

/// A fatal error that leaves the node's on-disk state unknown or unreadable.
package struct StorageFailure: Error, CustomStringConvertible {
  package let description: String
  /// Whether the files are intact, but this process can't use them even after a restart.
  package var isPermanent = false
}

/// An adapter that performs a server's storage requests on a journal.
///
/// It must be used from a single thread and never blocks on reads or writes.
package final class Storage {
  private let journal: Journal
  private let loader: StateLoader
  private var scrubStatus: ScrubStatus?
  private var results: [StorageCompletion] = []
  private var reportedUsage = DiskUsage()
  private var reportedMeasurement = 0
  private var nextIdentityRewrite = Instant(nanoseconds: 0)
  /// States to deallocate in the background once the current turn has released them.
  private var statesToFree: [ReplicatedState] = []
  /// Whether ``takeResults()`` may have anything to do.
  package private(set) var needsPoll = true

  /// Creates a storage adapter from a journal and the loader that opened it.
  package init(_ journal: Journal, _ loader: StateLoader) {
    self.journal = journal
    self.loader = loader
    journal.retry()
  }

  /// Whether there are no outstanding log writes or undelivered results.
  package var isIdle: Bool { journal.isIdle && results.isEmpty }

  /// Starts a request, whose result is returned by a later call to ``takeResults()``.
  package func perform(_ request: StorageRequest) {
    switch request {
    case .write(let write):
      journal.append(
        ticket: write.ticket.rawValue,
        hardState: write.hardState,
        restartAfter: write.restart?.metadata.position,
        truncateFrom: write.truncateFrom,
        entries: write.entries,
        committed: write.commitIndex
      )
      // Until the disk completes a write, it can change only the log's free space.
      if reportDiskUsage() { needsPoll = true }
      return
    case .save(let snapshot): save(snapshot)
    case .readEntries(let read): journal.startReading(read)
    case .retainLog(let first): journal.retainLog(from: first)
    case .read(let read): journal.startReading(read)
    case .receive(let chunk):
      do throws(SnapshotReceiveError) {
        try journal.receive(chunk.bytes, at: chunk.offset, of: chunk.snapshot)
      } catch {
        results.append(.rejected(chunk.snapshot, reason: "\(error)"))
      }
    case .load: journal.startLoading(into: StateSink(loader.makeDecoder()))
    case .free(let state): statesToFree.append(state)
    case .retry: journal.retry()
    case .conserveSpace(let isConserving): journal.conserveSpace(isConserving)
    case .scrub(let now):
      if now >= nextIdentityRewrite {
        nextIdentityRewrite = now.advanced(by: .seconds(60))
        journal.rewriteIdentityFile()
      }
      journal.scrub(now: now)
      journal.confirmLastWrite(now: now)
    case .compute(let body): journal.start(ComputeJob(body: body))
    }
    needsPoll = true
  }

  /// Records that the disk has signaled completions.
  package func diskDidSignal() { needsPoll = true }

  private func save(_ snapshot: SnapshotToSave) {
    let header = SnapshotFileHeader(of: snapshot.state, at: snapshot.mark)
    guard journal.isNewer(header) else {
      return results.append(.saveFailed(reason: .other("superseded by a snapshot from the leader")))
    }
    let estimate = snapshot.state.estimatedSnapshotByteCount
    let source = StateEncoder(of: snapshot.state)
    journal.saveSnapshot(header, from: source, estimatedByteCount: estimate + estimate / 8)
  }

  /// Checks for removed, truncated, and replaced files, so that a shutdown can repair them first.
  ///
  /// This method blocks, but doesn't read any file contents.
  package func checkFiles() {
    journal.checkFiles()
    needsPoll = true
  }

  /// Removes and returns the completions since the last call.
  ///
  /// Throws after a failed write, fsync, or load. The process must then exit and recover from disk.
  package func takeResults() throws(StorageFailure) -> [StorageCompletion] {
    while !statesToFree.isEmpty { journal.free(statesToFree.removeLast()) }
    let events: [JournalEvent]
    do throws(DiskError) {
      events = try journal.poll()
    } catch {
      throw StorageFailure(description: "cannot write the log: \(error)")
    }
    _ = reportDiskUsage()
    var status = ScrubStatus()
    for event in events { try handle(event, &status) }
    report(status)
    // Each poll advances the repairs by a step.
    needsPoll = scrubStatus?.damagedFileCount != 0
    if results.isEmpty { return [] }
    defer { results = [] }
    return results
  }

  /// Adds a result if the disk usage has changed, and returns whether it has.
  ///
  /// The result precedes that of a saved snapshot, so that the replica doesn't save another one to
  /// free the same space.
  private func reportDiskUsage() -> Bool {
    var usage = DiskUsage(logSpace: journal.logSpace)
    guard
      journal.measurementCount != reportedMeasurement || usage.logSpace != reportedUsage.logSpace
    else { return false }
    reportedMeasurement = journal.measurementCount
    usage.totalByteCount = journal.diskByteCount
    usage.availableByteCount = usage.totalByteCount == nil ? 0 : journal.availableByteCount
    usage.reserveByteCount = journal.reserveByteCount
    usage.logByteCount = journal.logByteCount
    usage.compactableLogByteCount = journal.compactableLogByteCount
    usage.snapshotByteCount = journal.snapshotByteCount
    usage.isChanging = journal.isChangingFreeSpace
    guard usage != reportedUsage else { return false }
    results.append(.diskSpace(usage))
    reportedUsage = usage
    return true
  }

  /// Adds the journal's totals to `findings`, and emits the status as a result if it has new
  /// findings or the totals have changed.
  private func report(_ findings: ScrubStatus) {
    var status = findings
    status.scrubbedByteCount = journal.scrubbedByteCount
    status.damagedFileCount = journal.damagedFileCount
    status.repairIndex = journal.repairIndex
    guard status != scrubStatus else { return }
    results.append(.scrubbed(status))
    status.newDamage = []
    status.newRepairs = []
    scrubStatus = status
  }

  // If this is inlined, every turn pays for the large temporary that holds a loaded state.
  @inline(never)
  private func handle(_ event: JournalEvent, _ status: inout ScrubStatus) throws(StorageFailure) {
    switch event {
    case .persisted(let ticket): results.append(.persisted(WriteTicket(ticket)))
    case .readEntries(let read, let found): results.append(.readEntries(read, found: found))
    case .readSnapshot(let read, let bytes): results.append(.read(read, bytes: bytes))
    case .saved(let snapshot): results.append(.saved(snapshot.descriptor))
    case .saveFailed(let reason): results.append(.saveFailed(reason: reason))
    case .wroteChunk(let snapshot, let byteCount):
      results.append(.wrotePart(snapshot, byteCount: byteCount))
    case .received(let snapshot): results.append(.received(snapshot.descriptor))
    case .rejected(let snapshot, let error):
      let reason = error.map { "\($0)" } ?? "the received data is corrupt"
      results.append(.rejected(snapshot, reason: reason))
    case .loaded(let snapshot, .success(let sink)):
      if let state = (sink as? StateSink)?.state { results.append(.loaded(snapshot, state)) }
    case .loaded(_, .failure(let error)):
      let isPermanent = if case .unusableState = error { true } else { false }
      throw StorageFailure(description: "cannot load the state: \(error)", isPermanent: isPermanent)
    case .finished(let job):
      if let result = (job as? ComputeJob)?.result { results.append(result) }
    case .damaged(let corruption): status.newDamage.append("\(corruption)")
    case .repaired(let file): status.newRepairs.append(file)
    }
  }
}

/// A job that runs a closure and uses no files.
private struct ComputeJob: DiskWork {
  var body: (@Sendable () -> StorageCompletion)?
  var result: StorageCompletion?

  var isLongRunning: Bool { true }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    if let body = body.take() { result = body() }
    return nil
  }
}

extension StateEncoder: SnapshotSource {}

extension SnapshotFileHeader {
  package init(of state: ReplicatedState, at metadata: SnapshotMetadata) {
    self.init(metadata: metadata, stateHash: state.stateHash, epoch: state.epoch)
  }
}

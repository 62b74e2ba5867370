package import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica
package import RoostStore
import RoostWire

/// A fatal error that leaves the node's on-disk state unknown or unreadable.
package struct StorageFailure: Error, CustomStringConvertible {
  package let description: String
}

/// An adapter that performs a server's storage requests on a journal.
///
/// It must be used from a single thread and never blocks on reads or writes.
package final class Storage {
  private let journal: Journal
  private let loader: StateLoader
  /// The value scan that is suspended between chunks, if any.
  private var valueScan: ScanValuesJob?
  private var valueReads: [UInt64: ValueRead] = [:]
  /// The snapshots whose files were rewritten while evicted values still refer to the old files.
  private var rewrittenSnapshots: Set<UInt64> = []
  /// Whether the last save copied evicted values, whose references must move to the new file.
  private var hasCopiedValues = false
  private var scrubStatus: ScrubStatus?
  /// The value to which `rewrittenSnapshots` reverts if the current save is aborted.
  private var rewrittenBeforeSave: Set<UInt64> = []
  private var results: [StorageCompletion] = []
  private var reportedUsage = DiskUsage()
  private var reportedMeasurement = 0
  /// In-flight snapshot reads for other members, keyed by tag.
  private var snapshotReads: [UInt64: SnapshotRead] = [:]
  private var entryReads: [UInt64: EntryRead] = [:]
  private var lastTag: UInt64 = 0
  /// States to deallocate in the background once the current turn has released them.
  private var statesToFree: [ReplicatedState] = []

  /// Creates a storage adapter from a journal and the loader that opened it.
  package init(_ journal: Journal, _ loader: StateLoader) {
    self.journal = journal
    self.loader = loader
    journal.retry()
  }

  /// Whether there are no outstanding log writes or undelivered results.
  package var isIdle: Bool { journal.isIdle && results.isEmpty }

  /// The end of the log, or `nil` if the log can't be copied consistently right now.
  package var stableLogEnd: Archive.LogEnd? { journal.stableLogEnd }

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
    case .save(let snapshot): save(snapshot)
    case .findValues(let scanRequest): scanValues(scanRequest)
    case .readValues(let read):
      lastTag += 1
      valueReads[lastTag] = read
      journal.start(FetchValuesJob(values: read.values), tag: lastTag)
    case .readEntries(let read):
      lastTag += 1
      entryReads[lastTag] = read
      journal.startReadingLog(read.first...read.last, byteLimit: read.byteLimit, tag: lastTag)
    case .retainLog(let first): journal.retainLog(from: first)
    case .read(let read):
      lastTag += 1
      snapshotReads[lastTag] = read
      journal.startReading(
        read.snapshot,
        at: read.offset,
        byteCount: read.byteCount,
        tag: lastTag
      )
    case .receive(let chunk):
      do throws(SnapshotReceiveError) {
        try journal.receive(chunk.bytes, at: chunk.offset, of: chunk.snapshot)
      } catch {
        results.append(.rejected(chunk.snapshot, reason: "\(error)"))
      }
    case .load: journal.startLoading(into: loader.makeSink())
    case .free(let state): statesToFree.append(state)
    case .retry: journal.retry()
    case .conserveSpace(let isConserving): journal.conserveSpace(isConserving)
    case .scrub(let now): journal.scrub(now: now)
    case .hashMachine(let machine):
      lastTag += 1
      journal.start(HashMachineJob(machine: machine), tag: lastTag)
    }
  }

  /// Checks for removed, truncated, and replaced files, so that a shutdown can repair them first.
  ///
  /// This method blocks, but doesn't read any file contents.
  package func checkFiles() { journal.checkFiles() }

  /// Removes and returns the completions since the last call.
  ///
  /// Throws after a failed write, fsync, or load. The process must then exit and recover from disk.
  package func takeResults() throws(StorageFailure) -> [StorageCompletion] {
    while !statesToFree.isEmpty { journal.free(statesToFree.removeLast()) }
    let report = journal.poll()
    if let failure = report.failure {
      throw StorageFailure(description: "cannot write the log: \(failure)")
    }
    if let failure = report.loadFailure {
      throw StorageFailure(description: "cannot load the state: \(failure)")
    }
    reportDiskUsage()
    if let ticket = report.durableTicket { results.append(.persisted(WriteTicket(ticket))) }
    if let reason = report.archiveFailure { results.append(.archiveFailed(reason: reason)) }
    handleSnapshots(from: report)
    updateScrubStatus(from: report)
    if results.isEmpty { return [] }
    defer { results = [] }
    return results
  }

  /// Adds a result if the disk usage has changed.
  ///
  /// The result precedes that of a saved snapshot, so that the replica doesn't save another one to
  /// free the same space.
  private func reportDiskUsage() {
    var usage = DiskUsage(logSpace: journal.logSpace)
    guard
      journal.measurementCount != reportedMeasurement || usage.logSpace != reportedUsage.logSpace
    else { return }
    reportedMeasurement = journal.measurementCount
    usage.totalByteCount = journal.diskByteCount
    usage.availableByteCount = usage.totalByteCount == nil ? 0 : journal.availableByteCount
    usage.reserveByteCount = journal.reserveByteCount
    usage.logByteCount = journal.logByteCount
    usage.compactableLogByteCount = journal.compactableLogByteCount
    usage.snapshotByteCount = journal.snapshotByteCount
    usage.isChanging = journal.isChangingFreeSpace
    if usage != reportedUsage { results.append(.diskSpace(usage)) }
    reportedUsage = usage
  }

  private func updateScrubStatus(from report: JournalReport) {
    var status = ScrubStatus()
    status.scrubbedByteCount = journal.scrubbedByteCount
    status.damagedFileCount = journal.damagedFileCount
    status.repairIndex = journal.repairIndex
    guard status != scrubStatus || !report.damagedFiles.isEmpty || !report.repairedFiles.isEmpty
    else { return }
    scrubStatus = status
    status.newDamage = report.damagedFiles.map { "\($0)" }
    status.newRepairs = report.repairedFiles
    results.append(.scrubbed(status))
  }

  private func handleSnapshots(from report: JournalReport) {
    if let snapshot = report.savedSnapshot {
      results.append(.saved(snapshot.descriptor, isSelfContained: snapshot.isSelfContained))
    }
    for (tag, work) in report.finishedJobs { didFinish(work, tag) }
    if let failure = report.snapshotFailure { results.append(.saveFailed(reason: "\(failure)")) }
    if let failure = report.snapshotAbortReason {
      rewrittenSnapshots = rewrittenBeforeSave
      results.append(.saveFailed(reason: failure))
    }
    if let snapshot = report.receivedSnapshot { results.append(.received(snapshot.descriptor)) }
    if let descriptor = report.rejectedSnapshot {
      let reason = report.rejectionReason.map { "\($0)" } ?? "the received data is corrupt"
      results.append(.rejected(descriptor, reason: reason))
    }
    for result in report.logReads {
      guard let read = entryReads.removeValue(forKey: result.tag) else { continue }
      results.append(.readEntries(read, found: result.found))
    }
    for result in report.writtenChunks {
      results.append(.wrotePart(result.snapshot, byteCount: result.byteCount))
    }
    for result in report.snapshotReads {
      guard let read = snapshotReads.removeValue(forKey: result.tag) else { continue }
      results.append(.read(read, bytes: result.bytes))
    }
    if let loaded = report.loadResult { didLoad(loaded.snapshot, into: loaded.sink) }
  }

  // If this is inlined, every turn pays for the large temporary that holds the state.
  @inline(never)
  private func didLoad(_ snapshot: SnapshotDescriptor, into sink: any SnapshotSink) {
    if let state = (sink as? StateSink)?.state { results.append(.loaded(snapshot, state)) }
  }
}

/// A loader that decodes state from snapshots.
///
/// Startup, snapshot installation, restores, quorum recovery, and backup verification all use it.
package struct StateLoader: Sendable {
  /// The application's state machine in its initial state.
  let machine: any ReplicatedMachine
  /// The limits that determine when values are evicted to snapshot files.
  let memoryLimits: MemoryLimits

  /// The changes to report while replaying the log at startup, and the first entry to report.
  package var audit = (level: AuditLevel.off, firstIndex: LogIndex.zero)
  /// The highest feature level to adopt while replaying the log at startup, or `nil` for none.
  package var supportedLevel: FeatureLevel?
  /// The entry at which the replay at startup stops, such as one that the node must halt before.
  package var replayEndIndex = LogIndex(.max)
  /// The maximum number of keys in a leaf of the tree, which only tests lower.
  package var leafCapacity = Int.max

  package init(machine: (any ReplicatedMachine)? = nil, memoryLimits: MemoryLimits = MemoryLimits())
  {
    self.machine = machine ?? OpaqueMachine()
    self.memoryLimits = memoryLimits
  }

  /// The initial state of a node that has no snapshot.
  package var emptyState: ReplicatedState {
    var state = ReplicatedState()
    state.setLeafCapacity(leafCapacity)
    state.machine = machine
    return state
  }

  /// Opens a journal and rebuilds the state from its newest snapshot and committed entries.
  ///
  /// The returned state is `nil` if no snapshot was loaded and no entry was applied. The audit
  /// records of the replayed entries are passed to `record`.
  package func openJournal(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation,
    settings: JournalSettings,
    wasMoved: Bool,
    record: @escaping (AuditRecord) -> Void = { _ in }
  ) throws(JournalError) -> (Journal, RecoveryResult, ReplicatedState?) {
    var state: ReplicatedState?
    let logByteCount = try Journal.logByteCount(on: disk)
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: identity,
      incarnation: incarnation,
      settings: settings,
      wasMoved: wasMoved,
      load: { reader throws(JournalError) in state = try load(&reader, reserving: logByteCount) },
      apply: { entry in
        // A log without a snapshot starts with the initial membership.
        if entry.index == LogIndex(1), entry.kind == .membership { state = emptyState }
        // The running node reports entries that this binary can't apply, and can evict values. Stop
        // only at the hard limit, because the remaining entries have to stay in memory too.
        guard state?.appliedIndex != nil, state?.memoryByteCount ?? 0 <= memoryLimits.maxByteCount,
          entry.index < replayEndIndex,
          state?.incompatibility(with: entry.requests, at: entry.index) == nil
        else { return false }
        if entry.kind == .level {
          guard let change = entry.levelChange, supportedLevel?.covers(change.level) == true else {
            return false
          }
          state?.applyLevelChange(change)
        }
        let level = entry.index >= audit.firstIndex ? audit.level : .off
        guard state?.replayIfPossible(entry, auditing: level, record) == true else { return false }
        if level != .off, let change = entry.auditRecord { record(change) }
        return true
      }
    )
    let hasState = recovered.snapshot != nil || recovered.appliedLog != nil
    return (journal, recovered, hasState ? state : nil)
  }

  /// Loads the state from a snapshot synchronously, calling `progress` with the bytes read.
  ///
  /// Values stay in the file unless they fit in memory with `reservedByteCount` bytes to spare.
  package func load(
    _ reader: inout RoostJournal.SnapshotFileReader,
    reserving reservedByteCount: Int = 0,
    progress: (Int) -> Void = { _ in }
  ) throws(JournalError) -> ReplicatedState {
    var sink = makeSink(reserving: reservedByteCount)
    while let chunk = try reader.nextChunk({ sink.begin($0) }) {
      try mapDecodingError { () throws(WireError) in try sink.add(chunk) }
      progress(reader.byteCount)
    }
    try mapDecodingError { () throws(WireError) in try sink.finish() }
    guard let state = sink.state else {
      preconditionFailure("finished sink has no state")
    }
    return state
  }

  /// Calls `body`, converting decoding errors to journal errors.
  ///
  /// The checksums have already been verified, so an error indicates an incompatible binary or a
  /// bug.
  func mapDecodingError<Result>(
    _ body: () throws(WireError) -> Result
  ) throws(JournalError) -> Result {
    do throws(WireError) {
      return try body()
    } catch {
      if case .incompatible(let reason) = error { throw .unusableState(reason) }
      throw .inconsistentData(Corruption(file: "snapshot", offset: 0, reason: "\(error)"))
    }
  }

  fileprivate func makeSink(reserving reservedByteCount: Int = 0) -> StateSink {
    var limits = memoryLimits
    limits.byteCount -= reservedByteCount
    return StateSink(machine: machine, memoryLimits: limits, leafCapacity: leafCapacity)
  }
}

extension ReplicatedState {
  /// Replays an entry, or changes nothing and returns `false` if it needs a corrupt value.
  fileprivate mutating func replayIfPossible(
    _ entry: LogEntry,
    auditing level: AuditLevel,
    _ record: (AuditRecord) -> Void
  ) -> Bool {
    let (batch, index, time) = (entry.requests, entry.index, entry.time)
    if prepareToReplay(batch) {
      let isApplied = replay(batch, at: index, time: time, auditing: level, record)
      precondition(isApplied, "entry needs a value that wasn't verified first")
      return true
    }
    var (copy, records) = (self, [AuditRecord]())
    guard copy.replay(batch, at: index, time: time, auditing: level, { records.append($0) }) else {
      return false
    }
    self = copy
    for change in records { record(change) }
    return true
  }
}

/// Snapshot saving and value eviction.
extension Storage {
  /// Starts saving a snapshot.
  ///
  /// Unless the snapshot must be self-contained, it refers to evicted values in earlier snapshots
  /// instead of copying them.
  private func save(_ snapshot: SnapshotToSave) {
    rewrittenBeforeSave = rewrittenSnapshots
    let usedSnapshots = snapshot.state.snapshotsInUse
    if journal.newestSnapshot?.header.index == snapshot.mark.index {
      rewrittenSnapshots.insert(snapshot.mark.index.rawValue)
    }
    rewrittenSnapshots.formIntersection(usedSnapshots)
    let baseSnapshots = snapshot.isSelfContained ? [] : chooseBaseSnapshots(for: snapshot)
    hasCopiedValues = baseSnapshots.count < usedSnapshots.count
    let header = SnapshotFileHeader(
      metadata: snapshot.mark,
      stateHash: snapshot.state.stateHash,
      baseSnapshots: baseSnapshots
    )
    guard journal.isNewer(header) else {
      return results.append(.saveFailed(reason: "superseded by a snapshot from the leader"))
    }
    let byteCount = snapshot.state.memoryByteCount + Int(snapshot.state.evictedByteCount)
    var source = StateSource(
      encoder: StateEncoder(
        of: snapshot.state,
        basedOn: Set(baseSnapshots.map(\.index)),
        reportingTo: snapshot.corruptValues
      )
    )
    // With small values, the key index is as large as the snapshot. It only speeds up startup.
    var estimate = snapshot.state.estimatedSnapshotByteCount
    if byteCount >= journal.settings.keyIndexThreshold, journal.availableByteCount / 3 > estimate {
      estimate *= 2
      source.keyIndex = KeyIndexEncoder(
        of: snapshot.mark.index,
        minValueSize: loader.memoryLimits.minValueSize
      )
    }
    journal.saveSnapshot(header, from: source, estimatedByteCount: estimate + estimate / 8)
  }

  /// Returns the files whose values an incremental snapshot refers to.
  private func chooseBaseSnapshots(for snapshot: SnapshotToSave) -> [SnapshotFileReference] {
    let state = snapshot.state
    let usableSnapshots = state.snapshotsInUse.subtracting(rewrittenSnapshots)
    let candidates = journal.availableBaseSnapshots.filter {
      usableSnapshots.contains($0.index.rawValue)
    }
    // Copying an unreadable value would fail the save.
    let pinned = snapshot.hasUnreadableValues ? journal.damagedSnapshots : []
    var byteCounts: [LogIndex: UInt64] = [:]
    for base in candidates where !pinned.contains(base.index) {
      byteCounts[base.index] = state.evictedByteCount(in: base.index)
    }
    let residentByteCount = state.estimatedSnapshotByteCount - Int(state.evictedByteCount)
    let freeByteCount = journal.availableByteCount - max(residentByteCount, 0)
    let retained = SnapshotMergePolicy.retainedBases(
      of: byteCounts,
      limit: journal.settings.maxSnapshotFiles - 1 - (candidates.count - byteCounts.count),
      maxMergedByteCount: journal.diskByteCount == nil ? .max : UInt64(clamping: freeByteCount / 2)
    )
    return candidates.filter { retained.contains($0.index) || pinned.contains($0.index) }
  }

  /// Starts or resumes a scan for the values in a snapshot.
  private func scanValues(_ scanRequest: ValueScanRequest) {
    if valueScan?.request != scanRequest {
      valueScan = journal.makeSnapshotIterator(at: scanRequest.snapshot).map {
        ScanValuesJob(
          for: scanRequest,
          $0,
          minValueSize: loader.memoryLimits.minValueSize,
          includesHistory: hasCopiedValues && !scanRequest.isReload
        )
      }
    }
    guard let job = valueScan.take() else {
      return results.append(.foundValues(nil, scanRequest))
    }
    lastTag += 1
    journal.start(job, tag: lastTag)
  }

  private func didFinish(_ work: any DiskWork, _ tag: UInt64) {
    if let read = valueReads.removeValue(forKey: tag) { return results.append(.readValues(read)) }
    if let job = work as? HashMachineJob { return results.append(.hashedMachine(job.hash)) }
    guard var job = work as? ScanValuesJob else { return }
    var result: ValueScanResult?
    if let values = job.takeValues(), let payload = job.payload {
      result = ValueScanResult(
        values: values,
        file: Self.valueFile(payload),
        isLast: job.isFinished
      )
    }
    results.append(.foundValues(result, job.request))
    valueScan = job.isFinished ? nil : job
  }

  static func valueFile(_ payload: SnapshotFilePayload) -> ValueFile {
    ValueFile(byteCount: payload.byteCount) { offset, byteCount, blocking in
      payload.read(at: offset, byteCount: byteCount, blocking: blocking)
    }
  }
}

/// A job that reads evicted values into the page cache so that the next read doesn't block.
private struct FetchValuesJob: DiskWork {
  let values: MissingValues

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    values.fetch()
    return nil
  }
}

/// A job that hashes a copy of the application's state machine.
private struct HashMachineJob: DiskWork {
  var machine: (any ReplicatedMachine)?
  var hash: UInt64 = 0

  var isLongRunning: Bool { true }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    if let machine = machine.take() { hash = machine.hashOfParts() }
    return nil
  }
}

/// A sink that decodes snapshot chunks into a replicated state.
struct StateSink: SnapshotSink {
  private let memoryLimits: MemoryLimits
  private var decoder: RoostStore.StateDecoder
  /// The decoded state, or `nil` until `finish()` succeeds.
  private(set) var state: ReplicatedState?

  init(machine: any ReplicatedMachine, memoryLimits: MemoryLimits, leafCapacity: Int) {
    self.memoryLimits = memoryLimits
    decoder = RoostStore.StateDecoder(machine: machine)
    decoder.leafCapacity = leafCapacity
  }

  mutating func begin(_ fileSet: SnapshotFileSet) {
    // Leave the values on disk if the snapshot exceeds the memory limit. Do the same when loading
    // from a key index, because the index omits the values.
    let byteCount = fileSet.files.values.reduce(0) { $0 + $1.byteCount }
    let keepsValuesOnDisk = fileSet.primaryIndex == nil || byteCount > memoryLimits.byteCount
    let minEvictedSize = keepsValuesOnDisk ? memoryLimits.minValueSize : nil
    guard fileSet.files.count > 1 || minEvictedSize != nil || fileSet.toleratesCorruptValues
    else { return }
    decoder.values = SnapshotValues(
      of: fileSet.primaryIndex,
      in: fileSet.files.mapValues { Storage.valueFile($0) },
      minEvictedSize: minEvictedSize,
      toleratesCorruption: fileSet.toleratesCorruptValues
    )
  }

  mutating func add(_ chunk: [UInt8]) throws(WireError) { try decoder.add(chunk) }

  mutating func finish() throws(WireError) {
    let finishedDecoder = decoder
    decoder = RoostStore.StateDecoder()
    state = try finishedDecoder.finish()
  }
}

/// A snapshot source that encodes a replicated state.
package struct StateSource: SnapshotSource {
  package var encoder: StateEncoder
  /// The key index builder, or `nil` if no index is needed.
  var keyIndex: KeyIndexEncoder?

  package init(encoder: StateEncoder, keyIndex: KeyIndexEncoder? = nil) {
    self.encoder = encoder
    self.keyIndex = keyIndex
  }

  package var failure: String? { encoder.failure }

  package var hasKeyIndex: Bool { keyIndex != nil }

  package mutating func nextChunk() -> [UInt8]? { encoder.nextChunk() }

  package mutating func keyIndexData(for chunk: [UInt8]) -> [UInt8] {
    do throws(WireError) {
      return try keyIndex?.add(chunk) ?? []
    } catch {
      preconditionFailure("state encoder produced a chunk with an incomplete item")
    }
  }
}

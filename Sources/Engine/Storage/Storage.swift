import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostReplica
package import RoostStore

/// Why a node can't go on: nobody can say what is on its disk, or its state can't be read.
package struct StorageFailure: Error, CustomStringConvertible {
  package let description: String
}

/// Performs the disk work of a ``Server`` on a journal, over real files or over a simulated disk.
///
/// It belongs to one thread and never waits: not for writes, and not for what has to be read.
package final class Storage {
  private let journal: Journal
  private let loader: StateLoader
  /// The way through a snapshot's values, between two pieces.
  private var search: ScanValuesJob?
  private var valueReads: [UInt64: ValueRead] = [:]
  /// A snapshot whose file was replaced by one that has the same values in other places.
  private var replaced: LogIndex?
  private var results: [StorageCompletion] = []
  private var hadDiskSpace = true
  /// Parts of snapshots that are being read for other members, by their tags; and entries.
  private var reads: [UInt64: SnapshotRead] = [:]
  private var entryReads: [UInt64: EntryRead] = [:]
  private var lastTag: UInt64 = 0
  /// What is to be freed once the turn that brought it has let go of it.
  private var outdated: [ReplicatedState] = []

  /// Goes on with a journal; the loader is that of the state which it was opened with.
  package init(_ journal: Journal, _ loader: StateLoader) {
    self.journal = journal
    self.loader = loader
  }

  /// Whether nothing of the log is under way.
  package var isIdle: Bool { journal.isIdle && results.isEmpty }

  /// What is wrong with a value that was read since the node started: it ends when it looks at the disk again, before anything leaves.
  package var corruption: String? { loader.fault.reason }

  /// Begins what a server asks for; the answer comes with ``takeResults()``.
  package func perform(_ work: StorageRequest) {
    switch work {
    case .write(let write):
      journal.append(
        ticket: write.ticket.rawValue,
        hardState: write.hardState,
        restartAfter: write.restart?.mark.position,
        truncateFrom: write.truncateFrom,
        entries: write.entries,
        committed: write.committed
      )
    case .save(let snapshot): save(snapshot)
    case .findValues(let sought): find(sought)
    case .readValues(let read):
      lastTag += 1
      valueReads[lastTag] = read
      journal.start(FetchValuesJob(values: read.values), tag: lastTag)
    case .readEntries(let read):
      lastTag += 1
      entryReads[lastTag] = read
      journal.startReadingLog(read.first...read.last, byteLimit: read.byteLimit, tag: lastTag)
    case .retainLog(let first): journal.keepLog(from: first)
    case .read(let read):
      lastTag += 1
      reads[lastTag] = read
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
    case .free(let state): outdated.append(state)
    case .retry: journal.retry()
    }
  }

  /// What the disk has done since the last call.
  ///
  /// - Throws: After a failed write or sync: the process must end, and what a restart reads is true.
  package func takeResults() throws(StorageFailure) -> [StorageCompletion] {
    while let state = outdated.popLast() { journal.free(state) }
    let report = journal.poll()
    if let failure = report.failure {
      throw StorageFailure(description: "the log can't be written: \(failure)")
    }
    if let reason = corruption {
      journal.invalidateKeyIndex()
      throw StorageFailure(description: "\(reason); the next start looks at all files")
    }
    if let failure = report.loadFailure {
      throw StorageFailure(description: "the state can't be loaded: \(failure)")
    }
    if journal.admitsWrites != hadDiskSpace {
      hadDiskSpace = journal.admitsWrites
      results.append(.diskSpace(hadDiskSpace))
    }
    if let ticket = report.durable { results.append(.persisted(WriteTicket(ticket))) }
    handleSnapshots(from: report)
    if results.isEmpty { return [] }
    defer { results = [] }
    return results
  }

  private func handleSnapshots(from report: JournalReport) {
    if let saved = report.savedSnapshot {
      results.append(.saved(saved.descriptor, isWhole: saved.isSelfContained))
    }
    for (tag, work) in report.finished { didFinish(work, tag) }
    if let failure = report.snapshotFailure { results.append(.saveFailed(reason: "\(failure)")) }
    if let failure = report.unsavedState { results.append(.saveFailed(reason: failure)) }
    if let received = report.receivedSnapshot { results.append(.received(received.descriptor)) }
    if let refused = report.rejectedSnapshot {
      let reason = report.rejectionReason.map { "\($0)" } ?? "it came in damaged"
      results.append(.rejected(refused, reason: reason))
    }
    for part in report.logParts {
      guard let read = entryReads.removeValue(forKey: part.tag) else { continue }
      results.append(.readEntries(read, found: part.found))
    }
    for part in report.writtenParts {
      results.append(.wrotePart(part.snapshot, byteCount: part.byteCount))
    }
    for part in report.snapshotParts {
      guard let read = reads.removeValue(forKey: part.tag) else { continue }
      results.append(.read(read, bytes: part.bytes))
    }
    if let loaded = report.loaded, let state = (loaded.sink as? StateSink)?.state {
      results.append(.loaded(loaded.snapshot, state))
    }
  }
}

/// Makes states of snapshots: of one when a node starts, and of those that come in later.
package struct StateLoader: Sendable {
  /// The application's own state machine, as new.
  private let machine: any ReplicatedMachine
  /// When values are left to the files of snapshots.
  fileprivate let memory: MemoryLimits
  /// What was noticed while values were read from there.
  fileprivate let fault = ValueFault()

  package init(machine: (any ReplicatedMachine)? = nil, memory: MemoryLimits = MemoryLimits()) {
    self.machine = machine ?? OpaqueMachine()
    self.memory = memory
  }

  /// The state of a node without a journal.
  package var emptyState: ReplicatedState {
    var state = ReplicatedState()
    state.machine = machine
    return state
  }

  /// Opens a journal, and makes the state that its node had: of the newest snapshot, and of the log behind it as far as that was
  /// committed.
  ///
  /// - Returns: The journal and what was in it, and the state; nil if there is no snapshot.
  package func openJournal(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation,
    settings: JournalSettings,
    wasMoved: Bool
  ) throws(JournalError) -> (Journal, RecoveryResult, ReplicatedState?) {
    var state: ReplicatedState?
    var output = AppliedOutput()
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: identity,
      incarnation: incarnation,
      settings: settings,
      wasMoved: wasMoved,
      load: { reader throws(JournalError) in state = try load(&reader) },
      apply: { entry in
        // The rest of the log is applied by the node that runs: it knows which levels it speaks, and makes room in memory.
        guard entry.kind != .level, (state?.memoryByteCount ?? .max) <= memory.byteCount,
          state?.incompatibility(with: entry.requests, at: entry.index) == nil
        else {
          return false
        }
        output.removeAll()
        let payload = entry.requests
        state?.apply(payload, at: entry.index, time: entry.time, into: &output)
        return true
      }
    )
    return (journal, recovered, state)
  }

  /// The state in a snapshot, read at once: for a start, before there is anything to wait for.
  package func load(
    _ reader: inout RoostJournal.SnapshotFileReader
  ) throws(JournalError) -> ReplicatedState {
    var sink = makeSink()
    while let piece = try reader.nextPiece({ sink.begin($0) }) {
      try mapDecodingError { () throws(WireError) in try sink.add(piece) }
    }
    try mapDecodingError { () throws(WireError) in try sink.finish() }
    guard let state = sink.state else {
      preconditionFailure("a sink that has finished has a state")
    }
    return state
  }

  /// The bytes are as they were written: if they make no state, this program is not the right one for them.
  private func mapDecodingError(_ body: () throws(WireError) -> Void) throws(JournalError) {
    do throws(WireError) {
      try body()
    } catch {
      if case .incompatible(let reason) = error { throw .unusableState(reason) }
      throw .contradiction(Corruption(file: "snapshot", offset: 0, reason: "\(error)"))
    }
  }

  fileprivate func makeSink() -> StateSink {
    StateSink(machine: machine, fault: fault, memory: memory)
  }
}

/// Values that leave memory for the files of snapshots, and those that are read from there.
extension Storage {
  /// Writes a state; values that lie in the files of earlier snapshots stay there, unless it has to be of use alone.
  private func save(_ snapshot: SnapshotToSave) {
    if journal.newestSnapshot?.label.index == snapshot.mark.index { replaced = snapshot.mark.index }
    let used = snapshot.isSelfContained ? [] : snapshot.state.snapshotsInUse
    let support = journal.availableBaseSnapshots.filter {
      used.contains($0.index.rawValue) && $0.index != replaced
    }
    let label = SnapshotFileHeader(
      mark: snapshot.mark,
      stateHash: snapshot.state.stateHash,
      baseSnapshots: support
    )
    let byteCount = snapshot.state.memoryByteCount + Int(snapshot.state.evictedByteCount)
    var source = StateSource(
      writer: StateEncoder(of: snapshot.state, basedOn: Set(support.map(\.index)))
    )
    if byteCount >= journal.settings.keyIndexThreshold {
      source.keys = SnapshotKeys(
        of: snapshot.mark.index,
        shortestValue: loader.memory.shortestValue
      )
    }
    journal.saveSnapshot(label, from: source)
  }

  /// Goes on looking for values in a snapshot, or begins.
  private func find(_ sought: ValueScanRequest) {
    if search?.request != sought {
      search = journal.walk(through: sought.snapshot).map {
        ScanValuesJob(for: sought, $0, shortest: loader.memory.shortestValue)
      }
    }
    guard let search = search.take() else {
      return results.append(.foundValues(nil, sought))
    }
    lastTag += 1
    journal.start(search, tag: lastTag)
  }

  private func didFinish(_ work: any DiskWork, _ tag: UInt64) {
    if let read = valueReads.removeValue(forKey: tag) { return results.append(.readValues(read)) }
    guard var next = work as? ScanValuesJob else { return }
    var found: ValueScanResult?
    if let values = next.takeFound(), let content = next.content {
      found = ValueScanResult(
        values: values,
        file: Self.valueFile(content, loader.fault),
        isLast: next.isFinished
      )
    }
    results.append(.foundValues(found, next.request))
    search = next.isFinished ? nil : next
  }

  fileprivate static func valueFile(
    _ content: SnapshotFilePayload,
    _ fault: ValueFault
  ) -> ValueFile {
    ValueFile(byteCount: content.byteCount, fault: fault) { offset, byteCount, waits in
      content.read(at: offset, byteCount: byteCount, waits: waits)
    }
  }
}

/// Reads values, so that the system has them at hand when they are asked for again.
private struct FetchValuesJob: DiskWork {
  let values: MissingValues

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    values.fetch()
    return nil
  }
}

/// Makes a state of the pieces of a snapshot.
struct StateSink: SnapshotSink {
  private let fault: ValueFault
  private let memory: MemoryLimits
  private var reader: RoostStore.StateDecoder
  /// The state, once it is whole.
  private(set) var state: ReplicatedState?

  /// A sink that tells `fault` of damaged values in files.
  init(
    machine: any ReplicatedMachine,
    fault: ValueFault = ValueFault(),
    memory: MemoryLimits = MemoryLimits()
  ) {
    self.fault = fault
    self.memory = memory
    reader = RoostStore.StateDecoder(machine: machine)
  }

  mutating func begin(_ contents: SnapshotFileSet) {
    // If the snapshot is longer than memory may be, values stay where they are. Beside its keys there are none.
    let byteCount = contents.files.values.reduce(0) { $0 + $1.byteCount }
    let leavesValues = contents.own == nil || byteCount > memory.byteCount
    let shortestStored = leavesValues ? memory.shortestValue : nil
    guard contents.files.count > 1 || shortestStored != nil else { return }
    reader.values = SnapshotValues(
      of: contents.own,
      in: contents.files.mapValues { Storage.valueFile($0, fault) },
      shortestStored: shortestStored
    )
  }

  mutating func add(_ piece: [UInt8]) throws(WireError) { try reader.add(piece) }

  mutating func finish() throws(WireError) {
    let whole = reader
    reader = RoostStore.StateDecoder()
    state = try whole.finish()
  }
}

/// The pieces of a state, for whichever thread writes them.
package struct StateSource: SnapshotSource {
  package var writer: StateEncoder
  /// What makes the file of the keys, if there is to be one.
  var keys: SnapshotKeys?

  package init(writer: StateEncoder, keys: SnapshotKeys? = nil) {
    self.writer = writer
    self.keys = keys
  }

  package var failure: String? { writer.failure }

  package var hasKeys: Bool { keys != nil }

  package mutating func nextPiece() -> [UInt8]? { writer.nextChunk() }

  package mutating func keys(of piece: [UInt8]) -> [UInt8] {
    do throws(WireError) {
      return try keys?.add(piece) ?? []
    } catch {
      preconditionFailure("a writer's chunk holds whole items")
    }
  }
}

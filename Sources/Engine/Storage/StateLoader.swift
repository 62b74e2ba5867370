package import RoostBase
package import RoostJournal
package import RoostRaft
import RoostReplica
package import RoostStore
package import RoostWire

/// A loader that decodes state from snapshots.
///
/// Startup, snapshot installation, restores, quorum recovery, and backup verification all use it.
package struct StateLoader: Sendable {
  /// The application's state machine in its initial state.
  package let machine: any ReplicatedMachine
  /// The memory in which the state must fit.
  package let budget: MemoryBudget

  /// The changes to report while replaying the log at startup, and the first entry to report.
  package var audit = (level: AuditLevel.off, firstIndex: LogIndex.zero)
  /// The highest feature level to adopt while replaying the log at startup, or `nil` for none.
  package var supportedLevel: FeatureLevel?
  /// The entry at which the replay at startup stops, such as one that the node must halt before.
  package var replayEndIndex = LogIndex(.max)
  /// The maximum number of keys in a leaf of the tree, which only tests lower.
  package var leafCapacity = Int.max
  /// The limits of ``emptyState``, which only tests lower.
  package var limits = StateLimits()
  /// Whether to verify the values without keeping them, in which case the state can't be used.
  package var omitsValues = false

  package init(machine: (any ReplicatedMachine)? = nil, budget: MemoryBudget = .unlimited) {
    self.machine = machine ?? OpaqueMachine()
    self.budget = budget
  }

  /// The initial state of a node that has no snapshot.
  package var emptyState: ReplicatedState {
    var state = ReplicatedState(limits: limits)
    state.setLeafCapacity(leafCapacity)
    state.machine = machine
    return state
  }

  /// Opens a journal and rebuilds the state from its newest snapshot and committed entries.
  ///
  /// The audit records of the replayed entries are passed to `record`.
  package func openJournal(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation,
    settings: JournalSettings,
    wasMoved: Bool,
    record: @escaping (AuditRecord) -> Void = { _ in }
  ) throws(JournalError) -> (Journal, RecoveryResult, ReplicatedState) {
    var state: ReplicatedState?
    var memory = ReplayMemory(budget)
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: identity,
      incarnation: incarnation,
      settings: settings,
      wasMoved: wasMoved,
      load: { reader throws(JournalError) in
        // Release the result of any earlier attempt first.
        state = nil
        memory = ReplayMemory(budget)
        state = try load(&reader, from: disk)
      },
      apply: { entry in
        // A log without a snapshot starts with the initial membership.
        if entry.index == LogIndex(1), entry.kind == .membership { state = emptyState }
        guard let footprint = state?.footprint, let quota = state?.storageQuota else {
          return false
        }
        guard memory.admit(entry, footprint: footprint, quota: quota) else { return true }
        return state?.replay(entry, for: self, record) == true
      }
    )
    if let reason = memory.shortage { throw .unusableState(reason) }
    let hasState = recovered.snapshot != nil || recovered.appliedLog != nil
    return (journal, recovered, (hasState ? state : nil) ?? emptyState)
  }

  /// Loads the state from a snapshot synchronously, calling `progress` with the bytes read.
  package func load(
    _ reader: inout SnapshotReader,
    from files: any ReadableFiles,
    progress: (Int) -> Void = { _ in }
  ) throws(JournalError) -> ReplicatedState {
    var decoder = makeDecoder()
    while let chunk = try reader.nextChunk(from: files) {
      try Self.mapDecodingError { () throws(WireError) in try decoder.add(chunk) }
      progress(reader.offset)
    }
    return try Self.mapDecodingError { () throws(WireError) in try decoder.finish() }
  }

  /// Calls `body`, converting decoding errors to journal errors.
  ///
  /// The checksums have already been verified, so an error indicates an incompatible binary or a
  /// bug.
  package static func mapDecodingError<Result>(
    _ body: () throws(WireError) -> Result
  ) throws(JournalError) -> Result {
    do throws(WireError) {
      return try body()
    } catch {
      if case .incompatible(let reason) = error { throw .unusableState(reason) }
      throw .inconsistentData(Corruption(file: "snapshot", offset: 0, reason: "\(error)"))
    }
  }

  package func makeDecoder() -> StateDecoder {
    var decoder = StateDecoder(machine: machine)
    decoder.budget = budget
    decoder.leafCapacity = leafCapacity
    decoder.omitsValues = omitsValues
    return decoder
  }
}

extension ReplicatedState {
  /// Replays an entry at startup, or returns `false` to leave it to the running node.
  fileprivate mutating func replay(
    _ entry: LogEntry,
    for loader: StateLoader,
    _ record: (AuditRecord) -> Void
  ) -> Bool {
    // The running node reports entries that this binary can't apply.
    guard entry.index < loader.replayEndIndex,
      incompatibility(with: entry.requests, at: entry.index) == nil
    else { return false }
    if entry.kind == .level {
      guard let change = entry.levelChange, loader.supportedLevel?.covers(change.level) == true
      else { return false }
      applyLevelChange(change)
    }
    let level = entry.index >= loader.audit.firstIndex ? loader.audit.level : .off
    replay(entry.requests, at: entry.index, time: entry.time, auditing: level, record)
    if level != .off, let change = entry.auditRecord { record(change) }
    return true
  }
}

/// Stops a log replay before the state outgrows memory, and estimates the memory that it needs.
package struct ReplayMemory {
  private let budget: MemoryBudget
  private var initialFootprint: UInt64?
  /// The size of all entries so far, including those that weren't admitted.
  private var logByteCount = 0
  /// The state's footprint and quota when it outgrew memory, and the log size at that point.
  private var overflow: (footprint: UInt64, quota: UInt64, logByteCount: Int)?

  package init(_ budget: MemoryBudget) { self.budget = budget }

  /// Returns whether to apply an entry to a state with the given footprint and quota.
  ///
  /// After the first `false`, the caller must still pass the remaining entries.
  package mutating func admit(_ entry: LogEntry, footprint: UInt64, quota: UInt64) -> Bool {
    initialFootprint = initialFootprint ?? footprint
    if overflow == nil, !budget.fits(footprint) { overflow = (footprint, quota, logByteCount) }
    logByteCount += entry.byteCount
    return overflow == nil
  }

  /// An error message if the state outgrew memory.
  ///
  /// The estimate assumes that the state would have kept growing at the same rate, up to its quota.
  package var shortage: String? {
    guard let overflow, let initialFootprint else { return nil }
    let rate = Double(overflow.footprint - initialFootprint) / Double(max(overflow.logByteCount, 1))
    let estimate = initialFootprint + UInt64(rate * Double(logByteCount))
    return budget.shortage(for: max(min(estimate, overflow.quota), overflow.footprint))
  }
}

/// A sink that decodes snapshot chunks into a replicated state.
struct StateSink: SnapshotSink {
  private var decoder: StateDecoder?
  /// The decoded state, or `nil` until `finish()` succeeds.
  private(set) var state: ReplicatedState?

  init(_ decoder: StateDecoder) { self.decoder = decoder }

  mutating func add(_ chunk: [UInt8]) throws(WireError) { try decoder?.add(chunk) }

  mutating func finish() throws(WireError) { state = try decoder.take()?.finish() }
}

extension LogEntry {
  /// The decoded change, or `nil` if this isn't a valid feature level entry.
  package var levelChange: LevelChange? {
    kind == .level ? try? LevelChange(decodingAll: payload) : nil
  }
}

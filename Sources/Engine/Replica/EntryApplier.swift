import RoostBase
import RoostRaft
import RoostStore

/// Applies committed entries to a state and tracks the state's position in the log.
struct EntryApplier: Sendable {
  private(set) var applied: LogIndex
  private(set) var committed: LogIndex
  /// The replies and events of the last step.
  private(set) var output = AppliedOutput()
  private var partialEntry: PartialEntry?
  /// The snapshot that must be loaded before any more entries are applied.
  private var pendingSnapshot: SnapshotDescriptor?
  private var isLoadRequested = false
  /// The commit index at the time when the last snapshot finished loading.
  private var committedAtLoad = LogIndex.zero
  /// The entry before which applying halts, because it may have crashed this node in an earlier
  /// run.
  var haltIndex: LogIndex?

  init(applied: LogIndex) {
    self.applied = applied
    committed = applied
  }

  var canApply: Bool { applied < committed && !isAwaitingSnapshot && !isHalted }
  var isHalted: Bool { haltIndex?.rawValue == applied.rawValue + 1 }
  var isAwaitingSnapshot: Bool { if case .some = pendingSnapshot { true } else { false } }
  /// Whether the load of the awaited snapshot has yet to be requested.
  var hasSnapshotToLoad: Bool { isAwaitingSnapshot && !isLoadRequested }
  /// Whether a snapshot is loading, or entries that were committed during the load are unapplied.
  var isRecoveringFromSnapshot: Bool { isAwaitingSnapshot || applied < committedAtLoad }
  var isBetweenEntries: Bool { hashBeforeCurrentEntry == nil }
  /// The entry that has been started but not finished, if any.
  var currentEntry: LogEntry? { partialEntry?.entry }
  /// The state hash at ``applied``, or `nil` unless an entry is partially applied.
  var hashBeforeCurrentEntry: UInt64? { partialEntry?.previousHash }
  /// The application's state machine in the copy on which a large operation is running, if any.
  var workingMachine: (any ReplicatedMachine)? {
    if case .running(let copy) = partialEntry?.workingState { copy.machine } else { nil }
  }

  var auditLevel: AuditLevel {
    get { output.auditLevel }
    set { output.auditLevel = newValue }
  }

  mutating func commit(through index: LogIndex) { committed = max(committed, index) }

  /// Starts or continues applying the entry after ``applied``, and returns whether it finished.
  ///
  /// Reads may use `state` between steps, because each request is atomic. A large transaction or
  /// range deletion runs on a copy, which replaces `state` once the operation is complete.
  mutating func step(
    _ entry: LogEntry,
    on state: inout ReplicatedState,
    budget: inout WorkBudget
  )
    -> Bool
  {
    assertInvariant(
      entry.index.rawValue == applied.rawValue + 1 && !isAwaitingSnapshot,
      "each entry must be applied to the state that the previous one produced"
    )
    output.removeAll()
    var partial =
      partialEntry.take()
      ?? PartialEntry(
        entry: entry,
        previousHash: state.stateHash,
        progress: state.begin(entry.requests, at: entry.index, time: entry.time, into: &output)
      )
    let progress: ApplyProgress
    if case .running = partial.workingState, var copy = partial.takeWorkingState() {
      progress = copy.resume(with: &partial.progress, budget: &budget, into: &output)
      // The replies of earlier requests must not be sent before reads can see their effects. If
      // the copy has reached the next large operation, it hasn't changed any keys for it yet.
      if progress != .executing || output.replyCount > 0 { state = copy }
      if progress == .executing { partial.workingState = .running(on: copy) }
    } else {
      progress = state.resume(with: &partial.progress, budget: &budget, into: &output)
      if progress == .executing { partial.workingState = .running(on: state) }
    }
    guard progress == .finished else {
      partialEntry = partial
      return false
    }
    applied = entry.index
    return true
  }

  /// Abandons the current entry, and suspends applying until `snapshot` is loaded.
  mutating func awaitSnapshot(_ snapshot: SnapshotDescriptor) {
    pendingSnapshot = snapshot
    isLoadRequested = false
    partialEntry = nil
  }

  /// Returns the snapshot that is awaited, unless it has been returned before.
  mutating func takeSnapshotToLoad() -> SnapshotDescriptor? {
    defer { isLoadRequested = true }
    return isLoadRequested ? nil : pendingSnapshot
  }

  /// Skips ahead to a loaded snapshot, or returns `false` if it isn't the pending one.
  mutating func advance(to snapshot: SnapshotDescriptor) -> Bool {
    guard pendingSnapshot == snapshot else { return false }
    precondition(snapshot.metadata.index > applied, "snapshot index must exceed the applied index")
    pendingSnapshot = nil
    applied = snapshot.metadata.index
    committedAtLoad = committed
    return true
  }
}

/// An entry that is applied over several turns.
private struct PartialEntry: Sendable {
  /// The copy of the state on which a large operation is running.
  ///
  /// It is boxed because every entry would otherwise move a state's worth of bytes.
  enum WorkingState: Sendable {
    case none
    indirect case running(on: ReplicatedState)
  }

  let entry: LogEntry
  let previousHash: UInt64
  var progress: EntryInProgress
  var workingState = WorkingState.none

  /// Removes and returns the copy, releasing its box so that the caller can mutate it in place.
  @inline(never)
  mutating func takeWorkingState() -> ReplicatedState? {
    defer { workingState = .none }
    return if case .running(let state) = workingState { state } else { nil }
  }
}

import RoostBase
import RoostRaft
import RoostStore

/// Applies committed entries to a state and tracks the state's position in the log.
struct EntryApplier: Sendable {
  /// The maximum number of keys that a large delete removes per turn.
  private static let deletionSteps = 512

  private(set) var applied: LogIndex
  private(set) var committed: LogIndex
  /// The replies and events of the last applied entry.
  private(set) var output = AppliedOutput()
  private var longEntry: LongEntry?
  /// The snapshot that must be loaded before any more entries are applied.
  private var pendingSnapshot: SnapshotDescriptor?

  init(applied: LogIndex) {
    self.applied = applied
    committed = applied
  }

  var canApply: Bool { applied < committed && !isAwaitingSnapshot }
  var isAwaitingSnapshot: Bool { pendingSnapshot != nil }
  var hasLongEntry: Bool { longEntry != nil }

  mutating func commit(through index: LogIndex) { committed = max(committed, index) }

  /// Applies an entry in one step.
  mutating func apply(_ entry: LogEntry, to state: inout ReplicatedState) {
    output.removeAll()
    state.apply(entry.requests, at: entry.index, time: entry.time, into: &output)
    applied = entry.index
  }

  /// Starts applying an entry to a copy of `state`, so that reads never see it partly applied.
  mutating func beginLongEntry(_ entry: LogEntry, on state: ReplicatedState) {
    output.removeAll()
    var workingState = state
    let progress = workingState.begin(
      entry.requests,
      at: entry.index,
      time: entry.time,
      into: &output
    )
    longEntry = LongEntry(entry: entry, progress: progress, state: workingState, output: output)
  }

  /// Runs one step of the entry that is being applied over several turns.
  ///
  /// After the last step, replaces `state` and returns the entry.
  mutating func resumeLongEntry(on state: inout ReplicatedState) -> LogEntry? {
    guard var pendingEntry = longEntry.take() else {
      preconditionFailure("no long entry is in progress")
    }
    guard
      pendingEntry.state.resume(
        with: &pendingEntry.progress,
        steps: Self.deletionSteps,
        into: &pendingEntry.output
      )
    else {
      longEntry = pendingEntry
      return nil
    }
    state = pendingEntry.state
    output = pendingEntry.output
    applied = pendingEntry.entry.index
    return pendingEntry.entry
  }

  /// Suspends applying until `snapshot` is loaded.
  mutating func awaitSnapshot(_ snapshot: SnapshotDescriptor) { pendingSnapshot = snapshot }

  /// Skips ahead to a loaded snapshot, or returns `false` if it isn't the pending one.
  mutating func advance(to snapshot: SnapshotDescriptor) -> Bool {
    guard pendingSnapshot == snapshot else { return false }
    precondition(snapshot.metadata.index > applied, "snapshot index must exceed the applied index")
    pendingSnapshot = nil
    longEntry = nil
    applied = snapshot.metadata.index
    return true
  }
}

/// An entry with a large delete that is applied over several turns.
private struct LongEntry: Sendable {
  let entry: LogEntry
  var progress: EntryInProgress
  /// A working copy of the state, which is published once the entry is fully applied.
  var state: ReplicatedState
  var output: AppliedOutput
}

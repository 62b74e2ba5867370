import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStorage
import RoostStore
import RoostWire

/// Applies an old cluster's log to a state, one entry at a time.
final class LogReplayer {
  private(set) var state: ReplicatedState
  /// The position of the last applied entry.
  private(set) var last = LogPosition.start
  private(set) var membership = Membership.none
  /// Whether the state lacks data that the next entries may depend on.
  var isIncomplete = false
  /// The number of requests that failed while the state was incomplete.
  private(set) var failedRequestCount = 0

  let loader: StateLoader
  let options: RestoreOptions
  private var failure: JournalError?
  private var memory: ReplayMemory

  init(_ loader: StateLoader, _ options: RestoreOptions) {
    self.loader = loader
    self.options = options
    state = loader.emptyState
    memory = ReplayMemory(loader.budget)
  }

  /// Starts from the state of a snapshot.
  func start(from state: ReplicatedState, at metadata: SnapshotMetadata) {
    self.state = state
    last = metadata.position
    membership = metadata.membership
  }

  /// Applies an entry unless it has already been applied, and returns whether to continue.
  ///
  /// Only a salvage continues after a gap.
  @discardableResult
  func apply(_ entry: LogEntry) -> Bool {
    guard failure == nil else { return false }
    guard entry.index > last.index else { return true }
    if entry.index.rawValue > last.index.rawValue + 1 {
      guard options.salvages else { return false }
      isIncomplete = true
      state.assumeRenewals(at: entry.time)
    }
    guard memory.admit(entry, footprint: state.footprint, quota: state.storageQuota) else {
      last = entry.position
      return true
    }
    do throws(JournalError) {
      try execute(entry)
    } catch {
      failure = error
    }
    return failure == nil
  }

  /// Removes and returns the state, or throws if an entry couldn't be applied correctly.
  func takeState() throws(JournalError) -> ReplicatedState {
    if let failure { throw failure }
    if let reason = memory.shortage { throw .unusableState(reason) }
    defer { state = ReplicatedState() }
    return state
  }

  private func execute(_ entry: LogEntry) throws(JournalError) {
    if let reason = state.incompatibility(with: entry.requests, at: entry.index) {
      throw .unusableState(reason)
    }
    if let change = entry.levelChange { state.applyLevelChange(change) }
    if isIncomplete {
      failedRequestCount += state.replayAfterLoss(entry.requests, at: entry.index, time: entry.time)
    } else {
      state.replay(entry.requests, at: entry.index, time: entry.time)
    }
    membership = entry.membership ?? membership
    last = entry.position
  }
}

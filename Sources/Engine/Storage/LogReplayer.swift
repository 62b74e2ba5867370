import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Applies an old cluster's log to a state, one entry at a time and in bounded memory.
///
/// When the replayed values exceed the memory limit, they are written to a scratch snapshot and
/// evicted, as on a running node. This doesn't affect the resulting state.
final class LogReplayer {
  private(set) var state: ReplicatedState
  /// The position of the last applied entry.
  private(set) var last = LogPosition.start
  private(set) var membership = Membership.none
  /// Whether the replay stopped at an entry after the end time.
  private(set) var hasReachedEndTime = false
  /// Whether the state lacks data that the next entries may depend on.
  var isIncomplete = false
  /// The number of requests that failed while the state was incomplete.
  private(set) var failedRequestCount = 0

  let loader: StateLoader
  let options: RestoreOptions
  private let endTime: ClusterTime?
  private var failure: JournalError?
  /// The memory in use after the last load or eviction.
  private var baselineByteCount = 0

  init(_ loader: StateLoader, until endTime: ClusterTime?, _ options: RestoreOptions) {
    self.loader = loader
    self.endTime = endTime
    self.options = options
    state = loader.emptyState
  }

  /// Starts from the state of a snapshot.
  func start(from state: ReplicatedState, at metadata: SnapshotMetadata) {
    self.state = state
    last = metadata.position
    membership = metadata.membership
    baselineByteCount = state.memoryByteCount
  }

  /// Applies an entry unless it has already been applied, and returns whether to continue.
  ///
  /// Only a salvage continues after a gap.
  @discardableResult
  func apply(_ entry: LogEntry) -> Bool {
    guard failure == nil, !hasReachedEndTime else { return false }
    guard entry.index > last.index else { return true }
    if entry.index.rawValue > last.index.rawValue + 1 {
      guard options.salvages else { return false }
      isIncomplete = true
      state.assumeRenewals(at: min(entry.time, endTime ?? entry.time))
    }
    hasReachedEndTime = entry.time > endTime ?? entry.time
    guard !hasReachedEndTime else { return false }
    do throws(JournalError) {
      try execute(entry)
      try evictIfNeeded()
    } catch {
      failure = error
    }
    return failure == nil
  }

  /// Removes and returns the state, or throws if an entry couldn't be applied correctly.
  func takeState() throws(JournalError) -> ReplicatedState {
    if let failure { throw failure }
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
    } else if !state.replay(entry.requests, at: entry.index, time: entry.time) {
      throw .unusableState("entry \(entry.index) needs a value that is corrupt or unreadable")
    }
    membership = entry.membership ?? membership
    last = entry.position
  }

  private func evictIfNeeded() throws(JournalError) {
    let limits = options.memoryLimits
    // Each scratch snapshot repeats all keys, so require enough growth to justify one.
    let minGrowth = max(limits.minHeadroom, baselineByteCount / 8)
    guard let disk = options.scratch,
      state.memoryByteCount > max(limits.byteCount, baselineByteCount + minGrowth)
    else { return }
    options.progress(RestoreProgress("moving values through entry \(last.index) to disk"))
    state.prepareForEviction()
    let metadata = SnapshotMetadata(
      index: last.index,
      term: last.term,
      time: state.time,
      membership: .none
    )
    let baseSnapshots = Set(state.snapshotsInUse.map { LogIndex($0) })
    var scanner = ValueScanner(minSize: loader.memoryLimits.minValueSize)
    try ScratchSnapshot.write(
      SnapshotFileHeader(metadata: metadata, stateHash: state.stateHash),
      from: StateSource(encoder: StateEncoder(of: state, basedOn: baseSnapshots)),
      on: disk
    ) { chunk, payload throws(JournalError) in
      let values = try loader.mapDecodingError { () throws(WireError) in try scanner.add(chunk) }
      state.evict(values, to: Storage.valueFile(payload), of: last.index, all: true)
      return !scanner.isFinished
    }
    var position: UInt64 = 0
    while !state.defragmentHistory(from: &position, steps: 1 << 16) {}
    var nextKey: [UInt8]? = []
    while let key = nextKey { nextKey = state.defragmentKeys(from: key, steps: 1 << 16) }
    baselineByteCount = state.memoryByteCount
  }
}

extension LogEntry {
  /// The decoded change, or `nil` if this isn't a valid feature level entry.
  var levelChange: LevelChange? { kind == .level ? try? LevelChange(decodingAll: payload) : nil }
}

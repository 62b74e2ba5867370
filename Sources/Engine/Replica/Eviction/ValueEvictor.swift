import RoostBase
import RoostStore

/// Evicts values to snapshot files when memory is full, and reloads them after a restart.
///
/// Both jobs scan a snapshot file in pieces, with at most one scan in flight. Pass each result to
/// ``didScan(_:for:in:)``.
///
/// The state pins each file that holds one of its evicted values (`snapshotsInUse`). A pinned file
/// stays open, so it remains readable and takes up disk space even after the journal deletes it.
struct ValueEvictor: Sendable {
  private enum Phase {
    /// No eviction or relocation is running. A file stays pinned until the last of its values is
    /// reloaded or discarded.
    case idle
    /// Values are moving from memory to this snapshot's file, which becomes pinned. An older file
    /// stays pinned if it holds values that the new file lacks.
    case evicting(to: LogIndex)
    /// References to evicted values are being updated to point to their copies in this snapshot.
    /// The new file is pinned, and each older file stays pinned until no value refers to it.
    case relocating(to: LogIndex)
  }

  /// The number of changes or keys to defragment per turn, which takes well under a millisecond.
  private static let defragmentationSteps = 500

  var limits = MemoryLimits()
  private var phase = Phase.idle
  private var isScanInFlight = false
  /// The snapshots with values that haven't been reloaded since startup, oldest first.
  private var snapshotsToReload: [LogIndex]
  /// The next history position to defragment.
  ///
  /// Defragmentation can overlap the next eviction.
  private var defragmentationCursor: UInt64?
  /// The next live key to defragment, once the history is done.
  private var nextKeyToDefragment: [UInt8]?

  /// Creates an evictor that reloads values from the given snapshots.
  ///
  /// These are the values that were left on disk when the state was loaded at startup.
  init(reloading snapshots: Set<UInt64>) { snapshotsToReload = Self.oldestFirst(snapshots) }

  /// Whether values are being evicted or relocated.
  ///
  /// No snapshot may start while values are moving, because saving a snapshot could delete the file
  /// being scanned.
  var isMovingValues: Bool { destination != nil }
  var isDefragmenting: Bool { defragmentationCursor != nil || nextKeyToDefragment != nil }
  var isReadyToReload: Bool { !snapshotsToReload.isEmpty && !isScanInFlight }

  private var destination: LogIndex? {
    switch phase {
    case .idle: nil
    case .evicting(let snapshot), .relocating(let snapshot): snapshot
    }
  }

  /// Starts evicting values to a new snapshot's file.
  mutating func evict(to snapshot: LogIndex) { phase = .evicting(to: snapshot) }

  /// Starts redirecting evicted values to their copies in a new snapshot, to free the older files.
  mutating func relocate(to snapshot: LogIndex) { phase = .relocating(to: snapshot) }

  /// Returns the next scan of an eviction or relocation, or `nil` if none can start.
  mutating func nextEvictionScan() -> ValueScanRequest? {
    guard let destination, !isScanInFlight else { return nil }
    isScanInFlight = true
    return ValueScanRequest(snapshot: destination, isReload: false)
  }

  /// Returns the next scan of the reload, or `nil` if none can start.
  ///
  /// Abandons the reload if `totalByteCount`, which includes evicted values, exceeds the limit.
  mutating func nextReloadScan(totalByteCount: Int) -> ValueScanRequest? {
    guard let snapshot = snapshotsToReload.first, !isScanInFlight else { return nil }
    guard totalByteCount <= limits.byteCount else {
      snapshotsToReload = []
      return nil
    }
    isScanInFlight = true
    return ValueScanRequest(snapshot: snapshot, isReload: true)
  }

  /// Applies a scan's result to `state`, unless its job was canceled.
  ///
  /// A `nil` result indicates the end of the file.
  mutating func didScan(
    _ result: ValueScanResult?,
    for scan: ValueScanRequest,
    in state: inout ReplicatedState
  ) {
    isScanInFlight = false
    let isLast = result?.isLast ?? true
    if scan.isReload {
      guard snapshotsToReload.first == scan.snapshot else { return }
      if let result { state.reload(result.values, from: scan.snapshot) }
      if isLast { snapshotsToReload.removeFirst() }
      return
    }
    guard destination == scan.snapshot else { return }
    let isEvicting = if case .evicting = phase { true } else { false }
    if let result {
      state.evict(result.values, to: result.file, of: scan.snapshot, all: isEvicting)
    }
    guard isLast else { return }
    phase = .idle
    // Values that still need reloading may have moved to the new file.
    if !snapshotsToReload.isEmpty { snapshotsToReload = Self.oldestFirst(state.snapshotsInUse) }
    if isEvicting { defragmentationCursor = 0 }
  }

  /// Runs one step of defragmentation, which moves records out of memory that eviction has left
  /// mostly empty.
  ///
  /// - Returns: Whether this call finished the defragmentation.
  mutating func defragment(_ state: inout ReplicatedState) -> Bool {
    if let key = nextKeyToDefragment {
      nextKeyToDefragment = state.defragmentKeys(from: key, steps: Self.defragmentationSteps)
      return nextKeyToDefragment == nil
    }
    guard var cursor = defragmentationCursor else { return false }
    let isDone = state.defragmentHistory(from: &cursor, steps: Self.defragmentationSteps)
    defragmentationCursor = isDone ? nil : cursor
    if isDone { nextKeyToDefragment = [] }
    return false
  }

  /// Cancels all jobs because the state was replaced.
  ///
  /// A scan in flight still has to complete.
  mutating func cancel() {
    phase = .idle
    snapshotsToReload = []
    defragmentationCursor = nil
    nextKeyToDefragment = nil
  }

  private static func oldestFirst(_ snapshots: Set<UInt64>) -> [LogIndex] {
    snapshots.sorted().map { LogIndex($0) }
  }
}

import RoostBase
import RoostRaft

/// Decides when this node saves a snapshot.
struct SnapshotScheduler: Sendable {
  private enum Phase {
    /// No save is running. The journal keeps the newest snapshot and its base snapshots on disk.
    case idle
    /// A copy of the state is being written. The copy pins every file that held one of its evicted
    /// values when the save began, even if the live state stops using that file.
    case saving
    /// The last save failed, and its retry timer hasn't started. Pins the same files as `idle`.
    case failed
  }

  /// The minimum number of log bytes between snapshots while memory isn't full.
  let threshold: Int
  /// Whether a follower needs a new self-contained snapshot.
  private(set) var isRequested = false
  /// The lowest index at which a self-contained snapshot would repair a damaged file, if any.
  var repairIndex: LogIndex?
  private var phase = Phase.idle
  /// The number of saves that have failed since the last successful one.
  private var failureCount = 0
  /// The log bytes applied since the last save began.
  private var appliedByteCount = 0
  /// The value that `appliedByteCount` had when the running save began, if that save is a repair.
  private var byteCountBeforeRepair: Int?
  /// After a failure, the value that `appliedByteCount` must reach before a save is due again.
  private var retryByteCount = 0
  /// After a failure, the earliest time to retry a repair or a save that a follower requested.
  private var retryTime = Instant(nanoseconds: 0)
  private var newest = (index: LogIndex.zero, byteCount: 0, isSelfContained: true)

  init(threshold: Int) { self.threshold = threshold }

  var isSaving: Bool { phase == .saving }
  var newestIndex: LogIndex { newest.index }

  /// Whether the log is so long that this node should stop waiting for the leader's permission.
  var isOverdue: Bool { appliedByteCount >= 3 * interval }

  /// The number of log bytes between snapshots, which scales with the cost of saving one.
  ///
  /// It is capped for large states because a restart replays the log, which is slower than loading
  /// the keys from a snapshot.
  private var interval: Int {
    max(threshold, min(4 * newest.byteCount, newest.byteCount / 2 + (256 << 20)))
  }

  /// Returns whether enough log bytes have been applied since the last snapshot to justify a new
  /// one.
  ///
  /// The threshold is lower while memory is full, because only values in a snapshot can be evicted.
  func isDue(memoryUsed: Int, limit: Int) -> Bool {
    let requiredBytes =
      memoryUsed > limit ? max(min(threshold / 4, limit / 2), newest.byteCount / 4) : interval
    return appliedByteCount >= max(requiredBytes, retryByteCount)
  }

  /// Returns whether at least `byteCount` log bytes have been applied since the last save began.
  func hasApplied(byteCount: Int) -> Bool { appliedByteCount >= max(byteCount, retryByteCount) }

  /// Returns whether a follower's request should start a save now.
  func isRequestDue(now: Instant) -> Bool { isRequested && now >= retryTime }

  /// Returns whether a save at `index` should start now to repair a damaged file.
  func isRepairDue(at index: LogIndex, now: Instant) -> Bool {
    repairIndex.map { $0 <= index && now >= retryTime } ?? false
  }

  /// Returns whether no save is running and a snapshot at `index` would improve on the newest one.
  ///
  /// An incremental snapshot can't be sent to a follower. If a follower needs a snapshot, a
  /// self-contained one may therefore replace the incremental one at the same index. Waiting for a
  /// new entry could deadlock, because committing that entry may require the same follower. A
  /// damaged snapshot is also replaced at the same index, because the cluster may be idle.
  func canSave(at index: LogIndex) -> Bool {
    guard !isSaving else { return false }
    guard index == newest.index, index > .zero else { return index > newest.index }
    return isRequested && !newest.isSelfContained || repairIndex == index
  }

  mutating func didApply(byteCount: Int) { appliedByteCount += byteCount }

  /// Records that a follower needs a new self-contained snapshot.
  mutating func request() { isRequested = true }

  mutating func beginSave(isRepair: Bool = false) {
    byteCountBeforeRepair = isRepair ? appliedByteCount : nil
    phase = .saving
    isRequested = false
    appliedByteCount = 0
    retryByteCount = 0
  }

  /// Records a completed save and returns whether its index is higher than any before.
  mutating func didSave(_ snapshot: SnapshotDescriptor, isSelfContained: Bool) -> Bool {
    if isSaving { phase = .idle }
    failureCount = 0
    let (index, previous) = (snapshot.metadata.index, newest.index)
    if index >= previous { newest = (index, Int(snapshot.byteCount), isSelfContained) }
    return index > previous
  }

  mutating func didFailToSave() {
    guard isSaving else { return }
    phase = .failed
    failureCount += 1
    // A repair that keeps failing must not postpone the regular snapshots.
    if let byteCountBeforeRepair { return appliedByteCount += byteCountBeforeRepair }
    retryByteCount = appliedByteCount + threshold / 4
  }

  /// Starts the retry timer if a save has failed since the last call.
  ///
  /// The first retries are quick, because a save that failed on a corrupt value succeeds as soon as
  /// a peer has supplied that value. Later ones back off, since each may write the entire state.
  mutating func tick(now: Instant) {
    guard phase == .failed else { return }
    phase = .idle
    retryTime = now.advanced(by: .seconds(failureCount <= 30 ? 1 : 8))
  }

  /// Records that the state was loaded from a snapshot, at startup or from the leader.
  mutating func didLoad(_ snapshot: SnapshotDescriptor, isSelfContained: Bool) {
    newest = (max(newest.index, snapshot.metadata.index), Int(snapshot.byteCount), isSelfContained)
    appliedByteCount = 0
  }
}

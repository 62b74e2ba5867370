import RoostBase
import RoostRaft

/// Decides when this node saves a snapshot.
struct SnapshotScheduler: Sendable {
  /// The minimum number of log bytes between snapshots.
  let threshold: Int
  /// Whether a follower needs a new snapshot.
  private(set) var isRequested = false
  /// The lowest index at which a snapshot would repair a damaged file, if any.
  var repairIndex: LogIndex?
  /// The backoff for incoming snapshots after one is rejected.
  var receiveBackoff = SnapshotBackoff()
  /// The memory that the state used when the running save began, or `nil` if none is running.
  private(set) var stateByteCountBeforeSave: Int?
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
  private var newest = (index: LogIndex.zero, byteCount: 0)
  /// Whether a save that is needed can't start, and that has been reported.
  private var isPostponed = false

  init(threshold: Int) { self.threshold = threshold }

  var newestIndex: LogIndex { newest.index }
  var isSaving: Bool { stateByteCountBeforeSave != nil }

  /// Whether the log is so long that this node should stop waiting for the leader's permission.
  var isOverdue: Bool { appliedByteCount >= 3 * interval }

  /// The number of log bytes between snapshots, which scales with the cost of saving one.
  ///
  /// It is capped for large states because a restart replays the log, which is slower than loading
  /// the keys from a snapshot.
  private var interval: Int {
    max(threshold, min(4 * newest.byteCount, newest.byteCount / 2 + (256 << 20)))
  }

  /// Whether enough log bytes have been applied since the last snapshot to justify a new one.
  var isDue: Bool { appliedByteCount >= max(interval, retryByteCount) }

  /// Returns whether a follower's request should start a save now.
  func isRequestDue(now: Instant) -> Bool { isRequested && now >= retryTime }

  /// Returns whether a save at `index` should start now to repair a damaged file.
  func isRepairDue(at index: LogIndex, now: Instant) -> Bool {
    repairIndex.map { $0 <= index && now >= retryTime } ?? false
  }

  /// Returns whether no save is running and a snapshot at `index` would improve on the newest one.
  ///
  /// A damaged snapshot is replaced at the same index, because the cluster may be idle.
  func canSave(at index: LogIndex) -> Bool {
    !isSaving && (index > newest.index || index == newest.index && repairIndex == index)
  }

  mutating func didApply(byteCount: Int) { appliedByteCount += byteCount }

  /// Records that a follower needs a new snapshot.
  mutating func request() { isRequested = true }

  /// Records that a save can't start, and returns `true` only the first time since a save began.
  mutating func didPostpone() -> Bool {
    defer { isPostponed = true }
    return !isPostponed
  }

  mutating func beginSave(isRepair: Bool = false, stateByteCount: Int) {
    byteCountBeforeRepair = isRepair ? appliedByteCount : nil
    stateByteCountBeforeSave = stateByteCount
    isRequested = false
    isPostponed = false
    appliedByteCount = 0
    retryByteCount = 0
  }

  mutating func didSave(_ snapshot: SnapshotDescriptor) {
    stateByteCountBeforeSave = nil
    failureCount = 0
    let index = snapshot.metadata.index
    if index >= newest.index { newest = (index, Int(snapshot.byteCount)) }
  }

  /// Records a failed save, and starts the retry timer.
  ///
  /// The first retries are quick, because a damaged file may be waiting for repair. Later ones back
  /// off, since each may write the entire state.
  mutating func didFailToSave(now: Instant) {
    guard isSaving else { return }
    stateByteCountBeforeSave = nil
    failureCount += 1
    retryTime = now.advanced(by: .seconds(failureCount <= 30 ? 1 : 8))
    // A repair that keeps failing must not postpone the regular snapshots.
    if let byteCountBeforeRepair {
      appliedByteCount += byteCountBeforeRepair
      return
    }
    retryByteCount = appliedByteCount + threshold / 4
  }

  /// Records that the state was loaded from a snapshot, at startup or from the leader.
  mutating func didLoad(_ snapshot: SnapshotDescriptor) {
    newest = (max(newest.index, snapshot.metadata.index), Int(snapshot.byteCount))
    appliedByteCount = 0
  }
}

/// Exponential backoff for incoming snapshots after one is rejected, for example on a full disk.
struct SnapshotBackoff: Sendable {
  private static let minDelay = Duration.milliseconds(250)
  private static let maxDelay = Duration.seconds(8)

  private(set) var retryAt = Instant(nanoseconds: 0)
  private var delay = Duration.zero

  var hasFailed: Bool { delay != .zero }

  /// Starts a delay that doubles with each consecutive failure.
  mutating func didFail(now: Instant) {
    delay = hasFailed ? min(delay * 2, Self.maxDelay) : Self.minDelay
    retryAt = now.advanced(by: delay)
  }
}

package import RoostBase

/// A measurement of a node's disk and of its files.
package struct DiskUsage: Equatable, Sendable {
  /// The kinds of entries that the log has space for, regardless of the next snapshot.
  package var logSpace: DiskSpaceLevel
  /// The size of the file system, or `nil` if it is unknown.
  package var totalByteCount: Int?
  /// The space that a new snapshot can use, including the reserve.
  package var availableByteCount = 0
  /// The space that is set aside for deletes and other requests that don't grow the store.
  package var reserveByteCount = 0
  package var logByteCount = 0
  /// The size of the log files that a new snapshot would free.
  package var compactableLogByteCount = 0
  /// The size of the newest snapshot.
  package var snapshotByteCount = 0
  /// Whether files are being removed, so that `availableByteCount` may be too low.
  package var isChanging = false

  package init(logSpace: DiskSpaceLevel = .available) { self.logSpace = logSpace }

  /// The largest quota that this disk can support, or 0 if its size is unknown.
  ///
  /// The reserve and the preallocated segments take a fixed amount. The rest holds the old
  /// snapshot, the new one, and the log between them, with room to spare.
  package var supportedQuota: Int {
    totalByteCount.map { max(($0 - 4 * reserveByteCount) / 4, $0 / 8, 1) } ?? 0
  }
}

/// Decides which writes a node's disk has space for, and when a snapshot should free space.
///
/// The log can be compacted only by writing a snapshot next to the old one. The monitor therefore
/// tracks the *slack*: the space that would remain after setting aside the reserve and writing a
/// snapshot. As the slack shrinks, the node first takes snapshots early, then
/// removes optional files, and finally stops admitting writes that grow the store.
struct DiskSpaceMonitor: Sendable {
  /// The time that the file system may take to free a file after its last use.
  private static let settlingTime = Duration.seconds(2)
  /// The interval between snapshots that only re-measure the state while space is low.
  private static let calibrationInterval = Duration.seconds(30)
  private static let maxRetryDelay = Duration.seconds(60)

  var usage = DiskUsage()
  /// The size of the committed entries that a snapshot wouldn't cover yet.
  var unappliedByteCount = 0
  /// Whether the state is still discarding compacted history.
  var isCompacting = false
  private(set) var level = DiskSpaceLevel.available
  /// The available space, not counting files that exist only while a snapshot is replaced.
  private var settledByteCount = 0
  private var settlesAt = Instant(nanoseconds: 0)
  /// The time of the last update.
  private(set) var now = Instant(nanoseconds: 0)

  /// The state's own estimate of its snapshot size.
  private var estimate = 0
  private var estimateAtSave = 0
  /// The amount by which the last snapshot exceeded its estimate.
  private var correction = 0
  /// Whether the state includes an application's state machine, whose size is unknown.
  private var hasMachine = false
  private var bytesSinceSave = 0
  /// Whether space has been short and no snapshot has freed the deleted data since.
  private var wasShort = false
  private var isConservingSpace = false
  private var nextCalibration = Instant(nanoseconds: 0)
  /// The backoff after a failed save, and the slack at the time of that failure.
  private var failure: (retryAt: Instant, delay: Duration, slack: Int)?
  private let addressOnlyMarker = AddressOnlyMarker()

  /// The expected size of a snapshot, erring on the high side.
  var stateByteCount: Int { estimate + max(correction, 0) + (hasMachine ? bytesSinceSave : 0) }

  /// The slack below which writes that grow the store are rejected.
  var margin: Int { usage.reserveByteCount / 2 + stateByteCount / 16 }

  private var slack: Int {
    guard usage.totalByteCount != nil else { return .max / 2 }
    return settledByteCount - usage.reserveByteCount - stateByteCount
  }

  /// The slack below which the journal removes optional files.
  private var conservingSlack: Int { 2 * margin + usage.reserveByteCount }

  /// The slack below which snapshots are taken early, which leaves room for concurrent writes.
  private var comfortableSlack: Int { conservingSlack + usage.reserveByteCount + stateByteCount }

  var shouldConserveSpace: Bool { slack < conservingSlack }

  /// Returns ``shouldConserveSpace`` if it has changed since the last call.
  mutating func takeConservationChange() -> Bool? {
    guard shouldConserveSpace != isConservingSpace else { return nil }
    isConservingSpace.toggle()
    return isConservingSpace
  }

  /// Whether a due snapshot can't wait for other members to finish theirs.
  var isSnapshotUrgent: Bool { level != .available || slack < conservingSlack + stateByteCount / 2 }

  /// Returns whether more writes can be accepted while `byteCount` bytes of them are unapplied.
  ///
  /// Each of those bytes may need space in both the log and the next snapshot.
  func canAccept(afterPending byteCount: Int) -> Bool { 2 * byteCount <= max(slack, margin) }

  // MARK: Events

  /// Recomputes ``level`` from the latest measurement and the size of the state.
  ///
  /// The old and new snapshots both take space during a save, but only until the old one is
  /// removed. The monitor therefore ignores drops in the measured free space during a save and
  /// shortly after.
  mutating func update(estimate: Int, hasMachine: Bool, isSaving: Bool, now: Instant) {
    self.estimate = estimate
    self.hasMachine = hasMachine
    self.now = now
    if isSaving { settlesAt = now.advanced(by: Self.settlingTime) }
    let isSettled = now >= settlesAt && !usage.isChanging
    settledByteCount = max(usage.availableByteCount, isSettled ? 0 : settledByteCount)
    // Resume at a higher threshold, so that the level doesn't change with every write.
    let isLow = slack < (level == .available ? margin : 2 * margin)
    level = min(usage.logSpace, isLow ? .low : .available)
    if level != .available { wasShort = true }
  }

  mutating func didApply(byteCount: Int) {
    bytesSinceSave += byteCount
    settledByteCount -= byteCount
  }

  mutating func didBeginSave(estimate: Int) {
    // A save that starts during a shortage doesn't end it, so a smaller one may still be needed.
    if !isCompacting, level == .available { wasShort = false }
    estimateAtSave = estimate
    bytesSinceSave = 0
    nextCalibration = now.advanced(by: Self.calibrationInterval)
  }

  mutating func didSave(byteCount: Int) {
    failure = nil
    correction = byteCount - estimateAtSave
  }

  mutating func didFailToSave() {
    let delay = failure.map { min($0.delay * 2, Self.maxRetryDelay) } ?? .seconds(1)
    failure = (now.advanced(by: delay), delay, slack)
  }

  /// Records that the state was loaded from a snapshot of the given size.
  mutating func didLoad(byteCount: Int, estimate: Int) {
    correction = max(0, byteCount - estimate)
    bytesSinceSave = 0
  }

  // MARK: Snapshots

  /// Whether a snapshot has a chance of fitting on the disk.
  var hasRoomForSnapshot: Bool {
    usage.totalByteCount == nil || estimate + min(correction, 0) < usage.availableByteCount
  }

  /// Whether space is short, and a snapshot would free enough of it to be worth writing.
  var isSnapshotDue: Bool {
    guard wasShort || slack < comfortableSlack, hasRoomForSnapshot else { return false }
    // The snapshot will be smaller once the compaction has finished.
    if isCompacting, level == .low || level == .available && slack >= comfortableSlack {
      return false
    }
    if let failure, now < failure.retryAt, slack <= failure.slack + margin { return false }
    let minGain =
      switch level {
      case .available: max(margin, stateByteCount / 4)
      case .low: margin / 4
      case .critical, .exhausted: margin / 16
      }
    let byteCount = max(0, estimate + correction)
    let logByteCount = usage.compactableLogByteCount - unappliedByteCount
    if logByteCount + usage.snapshotByteCount - byteCount > minGain { return true }
    // Only a new snapshot reveals whether the part of the state that isn't estimated has shrunk.
    return level != .available && correction > minGain && bytesSinceSave > 0
      && now >= nextCalibration
  }
}

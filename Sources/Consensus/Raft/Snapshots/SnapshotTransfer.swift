import RoostBase

/// How far a snapshot has been sent to a follower.
struct SnapshotTransfer: Hashable, Sendable {
  let snapshot: SnapshotDescriptor
  /// What the follower has; nil while that is not known.
  private(set) var received: UInt64?
  /// Up to here it was sent: the next part begins there.
  private(set) var sent: UInt64 = 0
  /// Where the part begins that is being read for it.
  var reading: UInt64?
  private var window: SnapshotWindow
  /// Whether the follower had some of it when it last told.
  private(set) var hasBegun = false
  /// Whether it is for the follower's state alone: its log is whole, and entries are sent beside it.
  var repairsState = false
  /// When something last happened; a transfer that stands still is asked again.
  private(set) var lastProgressAt: Instant

  init(snapshot: SnapshotDescriptor, settings: RaftConfiguration, lastProgressAt: Instant) {
    self.snapshot = snapshot
    self.lastProgressAt = lastProgressAt
    window = SnapshotWindow(
      partByteCount: settings.snapshotChunkByteLimit,
      limit: settings.snapshotWindowByteLimit
    )
  }

  /// Whether another part may leave.
  var canSend: Bool {
    guard let received, sent < snapshot.byteCount else { return false }
    return window.hasCapacity(Int(clamping: sent - received))
  }

  mutating func didSend(_ byteCount: Int, now: Instant) {
    sent += UInt64(byteCount)
    window.didSend(through: sent, now: now)
  }

  /// The follower has told how much it has.
  mutating func didArrive(through byteCount: UInt64, now: Instant) {
    if let received, byteCount > received {
      window.didArrive(through: byteCount, now: now)
      sent = max(sent, byteCount)
    } else {
      // The answer to an offer; or it has started again, with less.
      window.clearParts()
      sent = byteCount
    }
    received = byteCount
    hasBegun = byteCount > 0
    lastProgressAt = now
  }

  /// Asks anew what the follower has: something was lost on the way.
  mutating func startOver(_ now: Instant) {
    received = nil
    reading = nil
    lastProgressAt = now
  }

  /// Lets time stand still, for the exhaustive search.
  mutating func freezeTime(at now: Instant) {
    lastProgressAt = now
    window.resetTimings()
  }
}

/// How many bytes of a snapshot may be under way to a follower: so many that a long way is full, and so few that nothing gathers
/// in front of a narrow one, where replies that share it would wait.
///
/// It grows when a part arrives about as fast as the fastest did, and is halved when one takes much longer: once a round trip, since
/// only what left after a change tells what that has done.
struct SnapshotWindow: Hashable, Sendable {
  private struct Part: Hashable {
    let end: UInt64
    var sentAt: Instant
  }

  /// How much longer than the fastest a part may take, in nanoseconds.
  private static let maxQueuingDelay: UInt64 = 100_000_000

  private let partByteCount: Int
  private let limit: Int
  private var byteCount: Int
  private var parts: [Part] = []
  /// Nanoseconds from a part's leaving to its receipt, of the fastest so far.
  private var minRoundTrip: UInt64 = .max
  /// The end of what had been sent when the window last changed.
  private var changedBehind: UInt64 = 0

  init(partByteCount: Int, limit: Int) {
    self.partByteCount = partByteCount
    self.limit = max(limit, partByteCount)
    byteCount = min(self.limit, 2 * partByteCount)
  }

  /// Whether one part more may be under way beside so many bytes.
  func hasCapacity(_ underWay: Int) -> Bool { underWay + partByteCount <= byteCount }

  mutating func didSend(through end: UInt64, now: Instant) {
    parts.append(Part(end: end, sentAt: now))
  }

  mutating func didArrive(through end: UInt64, now: Instant) {
    guard let last = parts.last(where: { $0.end <= end }) else { return }
    parts.removeAll { $0.end <= end }
    let time = now.nanoseconds(since: last.sentAt)
    minRoundTrip = min(minRoundTrip, time)
    guard last.end > changedBehind else { return }
    changedBehind = parts.last?.end ?? last.end
    if time > minRoundTrip + Self.maxQueuingDelay {
      byteCount = max(partByteCount, byteCount / 2)
    } else {
      byteCount = min(limit, byteCount + partByteCount)
    }
  }

  mutating func clearParts() {
    parts.removeAll()
    changedBehind = 0
  }

  mutating func resetTimings() {
    clearParts()
    minRoundTrip = .max
  }
}

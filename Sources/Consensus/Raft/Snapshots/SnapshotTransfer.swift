import RoostBase

/// The progress of sending a snapshot to a follower.
struct SnapshotTransfer: Hashable, Sendable {
  let snapshot: SnapshotDescriptor
  /// The number of bytes the follower has acknowledged, or `nil` if unknown.
  private(set) var acknowledgedOffset: UInt64?
  /// The offset of the next chunk to send.
  private(set) var nextOffset: UInt64 = 0
  /// The offset of the chunk being read from disk, if any.
  var pendingReadOffset: UInt64?
  private var window: SnapshotWindow
  /// Whether the leader has asked for the follower's offset since it last moved `nextOffset` back.
  ///
  /// Several replies can report the same lost chunk. Only the first one makes the leader resend.
  private var hasQueried = false
  /// Whether the snapshot only repairs diverged state, in which case log replication continues.
  var repairsState = false
  /// The time of the last progress, used to retry stalled transfers.
  private(set) var lastProgressAt: Instant

  init(snapshot: SnapshotDescriptor, settings: RaftConfiguration, lastProgressAt: Instant) {
    self.snapshot = snapshot
    self.lastProgressAt = lastProgressAt
    window = SnapshotWindow(
      chunkByteCount: settings.snapshotChunkByteLimit,
      limit: settings.snapshotWindowByteLimit
    )
  }

  /// Whether another chunk can be sent.
  var canSend: Bool {
    guard let acknowledgedOffset, nextOffset < snapshot.byteCount else { return false }
    return window.canSendChunk(Int(clamping: nextOffset - acknowledgedOffset))
  }

  /// Whether the follower has acknowledged every chunk so far, and needs more.
  var isDrained: Bool { acknowledgedOffset == nextOffset && nextOffset < snapshot.byteCount }

  mutating func didSend(_ byteCount: Int, now: Instant) {
    nextOffset += UInt64(byteCount)
    window.didSend(through: nextOffset, now: now)
  }

  /// Records the number of bytes that the follower reports having.
  mutating func didReceive(_ receipt: SnapshotReceipt, now: Instant) {
    let byteCount = receipt.byteCount
    let isChunkLost = receipt.hasGap && hasQueried
    guard isChunkLost || byteCount != acknowledgedOffset else { return }
    if let acknowledgedOffset, byteCount > acknowledgedOffset, !isChunkLost {
      window.didAcknowledge(through: byteCount, now: now)
      nextOffset = max(nextOffset, byteCount)
    } else {
      // The transfer is starting, a chunk was lost, or the follower restarted and lost data.
      hasQueried = false
      window.clearChunks()
      nextOffset = byteCount
    }
    acknowledgedOffset = byteCount
    lastProgressAt = now
  }

  mutating func didQuery(_ now: Instant) {
    hasQueried = true
    lastProgressAt = now
  }

  /// Normalizes timing state for the model checker.
  mutating func freezeTime(at now: Instant) {
    lastProgressAt = now
    window.resetTimings()
  }
}

/// A delay-based congestion window for snapshot transfers.
///
/// The window aims to keep a high-latency link busy without building a queue on a slow link, where
/// the queue would delay other traffic. The window grows by one chunk when the round-trip time is
/// near the minimum, and halves when the round-trip time is much higher. The size changes at most
/// once per round trip, because only chunks sent after a change reflect its effect.
struct SnapshotWindow: Hashable, Sendable {
  private struct InFlightChunk: Hashable {
    let end: UInt64
    var sentAt: Instant
  }

  /// The maximum tolerated delay above the minimum round-trip time, in nanoseconds.
  private static let maxQueuingDelay: UInt64 = 100_000_000

  private let chunkByteCount: Int
  private let limit: Int
  private var byteCount: Int
  private var chunks: [InFlightChunk] = []
  /// The lowest observed round-trip time, in nanoseconds.
  private var minRoundTrip: UInt64 = .max
  /// The number of bytes that had been sent when the window was last adjusted.
  private var lastAdjustmentOffset: UInt64 = 0

  init(chunkByteCount: Int, limit: Int) {
    self.chunkByteCount = chunkByteCount
    self.limit = max(limit, chunkByteCount)
    byteCount = min(self.limit, 2 * chunkByteCount)
  }

  /// Returns whether another chunk fits in the window.
  func canSendChunk(_ bytesInFlight: Int) -> Bool { bytesInFlight + chunkByteCount <= byteCount }

  mutating func didSend(through end: UInt64, now: Instant) {
    chunks.append(InFlightChunk(end: end, sentAt: now))
  }

  mutating func didAcknowledge(through end: UInt64, now: Instant) {
    guard let last = chunks.last(where: { $0.end <= end }) else { return }
    chunks.removeAll { $0.end <= end }
    let roundTrip = now.nanoseconds(since: last.sentAt)
    minRoundTrip = min(minRoundTrip, roundTrip)
    guard last.end > lastAdjustmentOffset else { return }
    lastAdjustmentOffset = chunks.last?.end ?? last.end
    if roundTrip > minRoundTrip + Self.maxQueuingDelay {
      byteCount = max(chunkByteCount, byteCount / 2)
    } else {
      byteCount = min(limit, byteCount + chunkByteCount)
    }
  }

  mutating func clearChunks() {
    chunks.removeAll()
    lastAdjustmentOffset = 0
  }

  mutating func resetTimings() {
    clearChunks()
    minRoundTrip = .max
  }
}

import RoostBase
@testable import RoostRaft
import Testing

/// Tests flow control for snapshot transfers.
@Suite struct SnapshotWindowTests {
  private static let chunkSize = 512 << 10

  /// Simulates a 20-second transfer over a link with the given delay and bandwidth.
  ///
  /// Returns the number of bytes acknowledged and the last chunk's round-trip time.
  private static func send(_ delay: Duration, bytesPerSecond: UInt64) -> (UInt64, Duration) {
    var now = Instant(nanoseconds: 1_000_000_000)
    let end = now.advanced(by: .seconds(20))
    let metadata = SnapshotMetadata(
      index: LogIndex(1),
      term: Term(1),
      time: .zero,
      membership: .none
    )
    let snapshot = SnapshotDescriptor(metadata: metadata, byteCount: 1 << 40, checksum: 1)
    var transfer = SnapshotTransfer(
      snapshot: snapshot,
      settings: RaftConfiguration(),
      lastProgressAt: now
    )
    transfer.didAcknowledge(through: 0, now: now)
    var inFlight: [(end: UInt64, sentAt: Instant, ackedAt: Instant)] = []
    var linkIdleAt = now
    var lastRoundTrip = Duration.zero
    while now < end {
      while transfer.canSend {
        transfer.didSend(chunkSize, now: now)
        let time = UInt64(chunkSize) * 1_000_000_000 / bytesPerSecond
        linkIdleAt = max(linkIdleAt, now).advanced(byNanoseconds: time)
        inFlight.append((transfer.nextOffset, now, linkIdleAt.advanced(by: delay)))
      }
      let next = inFlight.removeFirst()
      now = next.ackedAt
      lastRoundTrip = .nanoseconds(Int64(now.nanoseconds(since: next.sentAt)))
      transfer.didAcknowledge(through: next.end, now: now)
    }
    return (transfer.acknowledgedOffset ?? 0, lastRoundTrip)
  }

  // Invariants: D27.
  @Test func snapshotWindowGrowsOnHighLatencyLink() {
    let (byteCount, _) = Self.send(.milliseconds(100), bytesPerSecond: 1 << 30)
    // Sending one chunk per round trip would transfer only 100 MiB.
    #expect(byteCount > 900 << 20, "\(byteCount >> 20) MiB in 20 s")
  }

  // Invariants: D27.
  @Test func snapshotWindowLimitsQueueingOnSlowLink() {
    let (byteCount, time) = Self.send(.milliseconds(10), bytesPerSecond: 10 << 20)
    #expect(byteCount > 150 << 20, "\(byteCount >> 20) of 200 MiB")
    #expect(time < .milliseconds(300), "queued chunks delay other messages by \(time)")
  }

  // Invariants: D27.
  @Test func snapshotTransferRewindsToFollowerOffset() {
    let now = Instant(nanoseconds: 1_000_000_000)
    let metadata = SnapshotMetadata(
      index: LogIndex(1),
      term: Term(1),
      time: .zero,
      membership: .none
    )
    let snapshot = SnapshotDescriptor(metadata: metadata, byteCount: 10 << 20, checksum: 1)
    var transfer = SnapshotTransfer(
      snapshot: snapshot,
      settings: RaftConfiguration(),
      lastProgressAt: now
    )
    #expect(!transfer.canSend, "the follower's offset is still unknown")
    transfer.didAcknowledge(through: 3 << 20, now: now)
    #expect(transfer.canSend && transfer.nextOffset == 3 << 20)
    transfer.didSend(Self.chunkSize, now: now)
    transfer.didAcknowledge(through: 1 << 20, now: now)
    #expect(transfer.nextOffset == 1 << 20)
    for _ in 0..<2 { transfer.didSend(Self.chunkSize, now: now) }
    // Neither a late receipt nor the answer to a query is a sign of loss.
    transfer.didQuery(now)
    for _ in 0..<2 { transfer.didAcknowledge(through: 3 << 19, now: now) }
    #expect(transfer.nextOffset == 2 << 20)
    transfer.didAcknowledge(through: 3 << 19, hasGap: true, now: now)
    #expect(transfer.nextOffset == 3 << 19)
    // The answers to further queries report the same gap.
    transfer.didSend(Self.chunkSize, now: now)
    transfer.didAcknowledge(through: 3 << 19, hasGap: true, now: now)
    #expect(transfer.nextOffset == 2 << 20)
  }
}

extension SnapshotTransfer {
  fileprivate mutating func didAcknowledge(through end: UInt64, hasGap: Bool = false, now: Instant)
  {
    didReceive(SnapshotReceipt(index: .zero, checksum: 1, byteCount: end, hasGap: hasGap), now: now)
  }
}

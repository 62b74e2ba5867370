import RoostBase
@testable import RoostRaft
import Testing

/// How many parts of a snapshot are on their way at once.
@Suite struct SnapshotWindowTests {
  private static let part = 512 << 10

  /// Sends for two seconds over a way that takes so long and lets so many bytes a second through; answers how much arrived, and how
  /// long the last parts took.
  private static func send(_ delay: Duration, bytesPerSecond: UInt64) -> (UInt64, Duration) {
    var now = Instant(nanoseconds: 1_000_000_000)
    let end = now.advanced(by: .seconds(20))
    let mark = SnapshotMetadata(index: LogIndex(1), term: Term(1), time: .zero, membership: .none)
    let snapshot = SnapshotDescriptor(mark: mark, byteCount: 1 << 40, checksum: 1)
    var transfer = SnapshotTransfer(
      snapshot: snapshot,
      settings: RaftConfiguration(),
      lastProgressAt: now
    )
    transfer.didArrive(through: 0, now: now)
    /// When the receipt of each part is back, and when it left.
    var underWay: [(end: UInt64, left: Instant, back: Instant)] = []
    var isFreeAt = now
    var last = Duration.zero
    while now < end {
      while transfer.canSend {
        transfer.didSend(part, now: now)
        let time = UInt64(part) * 1_000_000_000 / bytesPerSecond
        isFreeAt = max(isFreeAt, now).advanced(byNanoseconds: time)
        underWay.append((transfer.sent, now, isFreeAt.advanced(by: delay)))
      }
      let next = underWay.removeFirst()
      now = next.back
      last = .nanoseconds(Int64(now.nanoseconds(since: next.left)))
      transfer.didArrive(through: next.end, now: now)
    }
    return (transfer.received ?? 0, last)
  }

  // Invariants: D27.
  @Test func aLongWayIsFilled() {
    let (byteCount, _) = Self.send(.milliseconds(100), bytesPerSecond: 1 << 30)
    // One part a round trip would be 100 MiB.
    #expect(byteCount > 900 << 20, "\(byteCount >> 20) MiB in 20 s")
  }

  // Invariants: D27.
  @Test func noQueueGrowsInFrontOfANarrowOne() {
    let (byteCount, time) = Self.send(.milliseconds(10), bytesPerSecond: 10 << 20)
    #expect(byteCount > 150 << 20, "\(byteCount >> 20) of 200 MiB")
    #expect(time < .milliseconds(300), "a reply behind it waits for \(time)")
  }

  // Invariants: D27.
  @Test func whoStartsAgainWithLessIsSentTheRest() {
    let now = Instant(nanoseconds: 1_000_000_000)
    let mark = SnapshotMetadata(index: LogIndex(1), term: Term(1), time: .zero, membership: .none)
    let snapshot = SnapshotDescriptor(mark: mark, byteCount: 10 << 20, checksum: 1)
    var transfer = SnapshotTransfer(
      snapshot: snapshot,
      settings: RaftConfiguration(),
      lastProgressAt: now
    )
    #expect(!transfer.canSend, "nobody knows what it has")
    transfer.didArrive(through: 3 << 20, now: now)
    #expect(transfer.canSend && transfer.sent == 3 << 20)
    transfer.didSend(Self.part, now: now)
    transfer.didArrive(through: 1 << 20, now: now)
    #expect(transfer.sent == 1 << 20)
    transfer.startOver(now)
    #expect(!transfer.canSend)
  }
}

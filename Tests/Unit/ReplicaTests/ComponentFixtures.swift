import RoostBase
import RoostRaft

extension Instant {
  static func ms(_ milliseconds: UInt64) -> Instant {
    Instant(nanoseconds: milliseconds * 1_000_000)
  }
}

extension SnapshotDescriptor {
  static func fixture(at index: UInt64) -> SnapshotDescriptor {
    let metadata = SnapshotMetadata(
      index: LogIndex(index),
      term: Term(1),
      time: .zero,
      membership: .none
    )
    return SnapshotDescriptor(metadata: metadata, byteCount: 100, checksum: 0)
  }
}

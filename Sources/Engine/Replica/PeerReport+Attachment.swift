import RoostBase
import RoostRaft

/// The parts of a member's report that mean nothing to Raft.
///
/// The attachment has the snapshot status in bits 0 and 1, the memory flag in bit 2, and the quota
/// from bit 3.
extension PeerReport {
  /// The state of a member's next snapshot.
  enum SnapshotStatus: UInt64, Sendable {
    case notDue = 0
    /// The member is waiting for the leader's permission to write a snapshot.
    case due = 1
    case inProgress = 2
  }

  mutating func attach(_ snapshot: SnapshotStatus, isOutOfMemory: Bool, supportedQuota: UInt64) {
    attachment = snapshot.rawValue | (isOutOfMemory ? 4 : 0) | min(supportedQuota, .max >> 3) << 3
  }

  var snapshot: SnapshotStatus { SnapshotStatus(rawValue: attachment & 3) ?? .notDue }
  /// Whether the member's process is close to its memory limit.
  var isOutOfMemory: Bool { attachment & 4 != 0 }
  /// The largest storage quota that the member can support, or 0 if it is unknown.
  var supportedQuota: UInt64 { attachment >> 3 }

  /// The member's disk space, which is stored as its leadership penalty so that Raft prefers to
  /// transfer leadership to members with more space.
  var diskSpace: DiskSpaceLevel {
    get { DiskSpaceLevel(rawValue: 3 - min(leadershipPenalty, 3)) ?? .exhausted }
    set { leadershipPenalty = 3 - newValue.rawValue }
  }

  func supports(_ level: FeatureLevel) -> Bool {
    FeatureLevel(rawValue: featureLevel).covers(level)
  }
}

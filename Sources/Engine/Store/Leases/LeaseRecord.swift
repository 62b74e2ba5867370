import RoostBase
import RoostWire

/// A lease, whose attached keys are deleted when it expires or is revoked.
struct LeaseRecord: SlotElement {
  let id: LeaseNumber
  /// The time to live, in nanoseconds.
  let ttl: UInt64
  /// The session that requested the lease, or 0 if there was none.
  ///
  /// This is informational only. The lease can outlive the session.
  let owner: SessionID
  /// Whether the lease was created by a write with a TTL.
  ///
  /// An implicit lease belongs to a single key, can't be renewed, and is removed with that key.
  let isImplicit: Bool
  /// The ID of the user that is charged for the lease, or 0 if there is none.
  let user: UserID
  var deadline: ClusterTime
  /// Whether the lease has expired or been revoked and its keys are being deleted incrementally.
  var isTerminating = false
  /// Whether the lease came from an etcd snapshot, which doesn't record who created it.
  var isImported = false
}

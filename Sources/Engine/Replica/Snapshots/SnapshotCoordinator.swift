import RoostBase
import RoostRaft

/// Lets the leader stagger snapshots, so that only one member saves at a time.
///
/// Followers go first, in round-robin order, and the leader goes when none of them is waiting. That
/// leaves a majority of the disks free for log writes.
struct SnapshotCoordinator: Sendable {
  /// The follower that was chosen last.
  private var lastFollower = NodeID.zero
  private var chosenAt = Instant(nanoseconds: 0)
  /// The time at which the leader became the only member waiting to save a snapshot, or `nil` if
  /// that isn't currently the case.
  private var leaderWaitingSince: Instant?

  /// Returns the member that may save a snapshot, or zero if none may.
  ///
  /// `saving` and `waiting` list only reachable members, so a member that fails loses its
  /// permission to save. A follower also loses permission if it hasn't started within `timeout`.
  mutating func chooseWriter(
    current: NodeID,
    leader: NodeID,
    saving: [NodeID],
    waiting: [NodeID],
    timeout: Duration,
    now: Instant
  ) -> NodeID {
    // An overdue member may have started without permission.
    guard saving.isEmpty else { return saving.contains(current) ? current : .zero }
    if current == lastFollower, waiting.contains(current), now < chosenAt.advanced(by: timeout) {
      return current
    }
    let followers = waiting.filter { $0 != leader }
    leaderWaitingSince = followers.isEmpty && !waiting.isEmpty ? leaderWaitingSince ?? now : nil
    if let next = followers.first(where: { $0 > lastFollower }) ?? followers.first {
      lastFollower = next
      chosenAt = now
      return next
    }
    // The followers' snapshots become due slightly after the leader's, so give the followers time
    // to report that they are waiting.
    guard let since = leaderWaitingSince, now >= since.advanced(by: timeout) else { return .zero }
    return leader
  }
}

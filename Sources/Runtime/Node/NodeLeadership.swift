public import RoostValues

/// A node's view of which member leads the cluster.
///
/// A partitioned leader takes at least an election timeout to notice that it has lost leadership,
/// so use a lock for work that must never run on two members at once.
public struct NodeLeadership: Sendable, Hashable {
  /// The leader's ID, or `nil` if this node doesn't know of one.
  public let leader: MemberID?
  /// The current Raft term.
  public let term: UInt64
  /// Whether this node is the leader.
  public let isLeader: Bool
}

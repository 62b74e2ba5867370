package import RoostBase

/// A reason why a member doesn't count toward the cluster's fault tolerance.
package enum MemberFault: UInt8, CaseIterable, Sendable {
  /// The member isn't responding to the leader or to status requests.
  case unreachable = 1
  /// The leader has had no valid Raft response from the member for an election timeout.
  case notReplicating = 2
  /// The node has an empty data directory and is waiting to replace the member.
  case lostData = 3
  /// The member's log is missing entries that it previously acknowledged.
  case incompleteLog = 4
  case diskFull = 5
  /// The member's state differs from the majority's, so it can't lead or serve clients.
  case diverged = 6
  /// The member needs a snapshot, or hasn't persisted an entry that is several seconds old.
  case lagging = 7
  /// The member stopped applying the log before an application command that may crash it.
  case halted = 8
  /// The node runs on a data directory whose incarnation has been replaced.
  case replacedData = 9
  /// The node at the member's address has the data of another cluster.
  case otherCluster = 10

  /// A phrase to append to a node's name, as in "Node 3 is unreachable".
  package var summary: String {
    switch self {
    case .unreachable: "is unreachable"
    case .notReplicating: "is not replicating"
    case .lostData: "lost its data and must be replaced"
    case .incompleteLog: "has an incomplete log"
    case .diskFull: "has a full disk"
    case .diverged: "has diverged"
    case .lagging: "is lagging"
    case .halted: "is halted before a command that may crash it"
    case .replacedData: "is running on a data directory that was replaced"
    case .otherCluster: "has the data of another cluster"
    }
  }

  /// Whether a member with this fault still responds to the leader's heartbeats.
  package var isResponsive: Bool {
    ![.unreachable, .notReplicating, .lostData, .replacedData, .otherCluster].contains(self)
  }
}

extension MemberSummary {
  /// Whether the member can vote and replicate.
  ///
  /// Meaningful only in the leader's status.
  package var isAvailable: Bool { fault == nil }
}

extension NodeStatus {
  /// The fault that the node has detected in itself.
  package var fault: MemberFault? { MemberFault(rawValue: UInt8(clamping: self[.fault])) }
}

extension ClusterStatus {
  /// The time after an election during which leader-reported faults are ignored, in nanoseconds.
  ///
  /// A new leader needs this time to learn its followers' progress.
  private static let newLeaderGracePeriod: UInt64 = 1_000_000_000

  /// The voters that can't currently vote and replicate.
  package var faultyVoters: [(id: NodeID, fault: MemberFault)] {
    members.filter(\.isVoter).compactMap { member in fault(of: member).map { (member.id, $0) } }
  }

  /// Returns the fault reported by the member or the leader, or `nil` if the member is healthy.
  package func fault(of member: MemberSummary) -> MemberFault? {
    let observed = leader?.members.first { $0.id == member.id }?.fault
    guard let node = self[member.id] else {
      let reports = nodes.flatMap(\.members).filter { $0.id == member.id }
      if reports.contains(where: { $0.fault == .otherCluster }) { return .otherCluster }
      return unresponsiveMembers.contains { $0.id == member.id } ? .unreachable : observed
    }
    if node[.incarnation] != member.incarnation {
      return node.members.isEmpty ? .lostData : .replacedData
    }
    if let selfReported = node.fault { return selfReported }
    return leader?[.leaderNanoseconds] ?? 0 < Self.newLeaderGracePeriod ? nil : observed
  }
}

import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// The result of querying one endpoint for its status.
public struct MemberReport: Sendable, Equatable, Codable {
  /// The address of the endpoint.
  public let address: String
  /// The node's status, or `nil` if the query failed.
  public let status: MemberState?
  /// The error message, or `nil` if the query succeeded.
  public let failure: String?

  init(address: String, _ result: CallResult) {
    self.address = address
    let state = result.nodeStatus.map { MemberState($0) }
    status = state
    failure = state == nil ? result.failureMessage(at: address) : nil
  }
}

extension Sequence<MemberState> {
  /// The IDs of a group of members that have the same applied index but disagree on the state hash.
  ///
  /// If the array isn't empty, at least one of these members is corrupt. Members with different
  /// applied indexes can't be compared, so check again when the write load is lower. If the
  /// leader has found that no majority has the same state, the array lists every member.
  package var divergent: [MemberID] {
    for (_, group) in Dictionary(grouping: self, by: \.applied) {
      guard Set(group.map(\.stateHash)).count > 1 else { continue }
      return group.map(\.id).sorted()
    }
    return contains(where: \.isStateSplit) ? map(\.id).sorted() : []
  }
}

/// The status that a node reports about itself.
public struct MemberState: Sendable, Equatable, Codable {
  /// A node's role in the cluster.
  @nonexhaustive
  public enum Role: String, Sendable, Codable {
    /// A voter that follows a leader or waits for one.
    case follower
    /// A voter that is asking for votes.
    case candidate
    /// The leader.
    case leader
    /// A member that replicates the log but doesn't vote.
    case learner
    /// A node that is waiting to be added, or has been removed.
    case nonMember
  }

  /// The member ID.
  public let id: MemberID
  /// The node's current role.
  public let role: Role
  /// The node's current Raft term.
  package let term: UInt64
  /// The ID of the current term's leader, or `nil` if it is unknown.
  public let leader: MemberID?
  /// The index of the last entry in the node's log.
  package let lastIndex: UInt64
  /// The node's commit index.
  package let committed: UInt64
  /// The index of the last entry applied to the store.
  package let applied: UInt64
  /// The current revision of the node's store.
  public let revision: StoreRevision
  /// A hash of the store, which should match on all members with the same applied index.
  package let stateHash: UInt64
  /// Whether the node's store differs from the majority's.
  ///
  /// A diverged node doesn't serve requests until a snapshot replaces its state.
  public let hasDiverged: Bool
  /// The log entry before which the node is halted, or `nil` if it isn't halted.
  ///
  /// A command in that entry may crash the node. Restart it with a build that can apply the entry.
  public let haltedEntry: UInt64?
  /// Whether the node is a leader that found no majority with the same state.
  let isStateSplit: Bool
  let cluster: UInt64
  let identity: UInt64
  /// The highest feature level that the node's binary supports.
  package let supportedFeatureLevel: UInt64
  /// The log's active feature level.
  package let featureLevel: UInt64
  /// Whether the feature level is held so that members can be downgraded.
  package let isFeatureLevelHeld: Bool
  /// The time since the node last heard from a leader or was the leader itself.
  ///
  /// A leader resets this value on every event loop iteration, even if it can't reach a quorum. An
  /// isolated leader steps down after one to three election timeouts, and the value then grows.
  package let timeSinceLeaderContact: Duration
  /// The time since the node started.
  public let uptime: Duration
  /// A description of the journal's I/O mode.
  package let journal: String
  /// The version of the node's membership configuration.
  package let membershipVersion: UInt64
  /// Whether a membership change is in progress.
  package let isChanging: Bool
  /// The ID of the node's data directory.
  package let incarnation: UInt64
  /// The members in the node's membership configuration.
  public let members: [Member]

  /// A cluster member, as seen by the reporting node.
  public struct Member: Sendable, Equatable, Codable {
    /// The member ID.
    public let id: MemberID
    /// The member's advertised address.
    public let address: String
    /// Whether the member is a voter.
    public let isVoter: Bool
    /// The member's role after any pending membership change.
    public let targetRole: MembershipRole
    /// The member's leadership priority.
    ///
    /// The healthy voter with the highest priority is preferred as leader.
    package let priority: Int
    /// The member's Raft match index, or 0 if the reporting node isn't the leader.
    package let matched: UInt64
  }

  init(_ status: NodeStatus) {
    id = MemberID(status.node.rawValue)
    role =
      switch status.role {
      case .follower: .follower
      case .candidate: .candidate
      case .leader: .leader
      case .learner: .learner
      case .nonMember: .nonMember
      }
    term = status.term.rawValue
    leader = status.leader == .zero ? nil : MemberID(status.leader.rawValue)
    lastIndex = status.lastIndex.rawValue
    committed = status.committed.rawValue
    applied = status.applied.rawValue
    revision = StoreRevision(status.revision.rawValue)
    stateHash = status[.stateHash]
    hasDiverged = status[.hasDiverged] != 0
    haltedEntry = status[.haltedEntry] == 0 ? nil : status[.haltedEntry]
    isStateSplit = status[.isStateSplit] != 0
    cluster = status.cluster.rawValue
    identity = status[.clusterIdentity]
    supportedFeatureLevel = status[.supportedFeatureLevel]
    featureLevel = status[.featureLevel]
    isFeatureLevelHeld = status[.isLevelHeld] != 0
    timeSinceLeaderContact = .nanoseconds(Int64(clamping: status.nanosecondsSinceContact))
    uptime = .nanoseconds(Int64(clamping: status.uptimeNanoseconds))
    journal = status.journal
    membershipVersion = status[.membershipVersion]
    isChanging = status[.membershipPhase] != 0
    incarnation = status[.incarnation]
    members = status.members.map {
      Member(
        id: MemberID($0.id.rawValue),
        address: $0.address,
        isVoter: $0.isVoter,
        targetRole: [.learner, .voter, .removed][Int($0.targetRole.rawValue)],
        priority: Int($0.priority),
        matched: $0.matchIndex.rawValue
      )
    }
  }
}

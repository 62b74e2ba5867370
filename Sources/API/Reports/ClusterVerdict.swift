import RoostBase
package import RoostWire

/// A short summary of cluster health: the current state and the impact of another failure.
///
/// The dashboard, `/v1/status`, and `kvctl` use it as their headline. If there are several
/// problems, it reports the most severe one.
package struct ClusterVerdict: Equatable, Sendable {
  package enum Level: String, Sendable {
    case healthy = "ok"
    /// The cluster is serving requests but is degraded.
    case attention
    /// The cluster is unavailable or may return incorrect results.
    case failed
  }

  package let level: Level
  package let finding: String
  package let outlook: String

  private init(_ level: Level, _ finding: String, _ outlook: String) {
    self.level = level
    self.finding = finding
    self.outlook = outlook
  }

  package init(_ cluster: ClusterStatus) {
    let voters = cluster.members.filter(\.isVoter)
    let quorum = voters.count / 2 + 1
    let faulty = cluster.faultyVoters
    guard let leader = cluster.leader else {
      self = Self.withoutLeader(cluster, voterCount: voters.count)
      return
    }
    let divergent = cluster.divergentNodes
    guard divergent.isEmpty else {
      let names = HumanFormat.list(divergent.map { "\($0)" })
      self.init(
        .failed,
        "Nodes \(names) have diverged.",
        "At least one of them returns incorrect data."
      )
      return
    }
    let spareVoters = voters.count - faulty.count - quorum
    guard faulty.isEmpty else {
      self.init(
        spareVoters < 0 ? .failed : .attention,
        Self.describe(faulty),
        spareVoters < 0 && faulty.allSatisfy { $0.fault == .diskFull }
          ? "Writes are rejected until keys are deleted or disk space is freed."
          : Self.outlook(spare: spareVoters) + (spareVoters < 0 ? "" : Self.fix(for: faulty))
      )
      return
    }
    // This includes a replacement that failed again before it was promoted.
    for member in cluster.members where !member.isVoter {
      guard let fault = cluster.fault(of: member),
        [.lostData, .replacedData, .otherCluster].contains(fault)
      else {
        continue
      }
      let outlook = Self.outlook(spare: spareVoters) + Self.fix(for: [(member.id, fault)])
      self.init(.attention, Self.describe([(member.id, fault)]), outlook)
      return
    }
    let laggingVoters = leader.members.filter { $0.isVoter && Self.lag(of: $0, behind: leader) > 0 }
    if let slowest = laggingVoters.max(by: { $0.matchIndex > $1.matchIndex }),
      laggingVoters.count > spareVoters - 1
    {
      let lag = HumanFormat.count(Self.lag(of: slowest, behind: leader))
      self.init(
        .attention,
        "Node \(slowest.id) is \(lag) entries behind.",
        "If another node fails, writes stall until it catches up."
      )
      return
    }
    if let warning = cluster.storageWarnings.first {
      self.init(.attention, warning.finding, warning.outlook)
      return
    }
    self = Self.healthy(voters.count, spare: spareVoters)
  }

  private static func healthy(_ count: Int, spare: Int) -> ClusterVerdict {
    switch count {
    case 1: ClusterVerdict(.healthy, "The only node is healthy.", "There is no fault tolerance.")
    case 2: ClusterVerdict(.healthy, "Both nodes agree.", "If either node fails, writes stop.")
    default:
      ClusterVerdict(
        .healthy,
        "All \(HumanFormat.spelledOut(count)) nodes agree.",
        "The cluster can lose \(HumanFormat.spelledOut(spare)) of them."
      )
    }
  }

  private static func withoutLeader(_ cluster: ClusterStatus, voterCount: Int) -> ClusterVerdict {
    guard voterCount > 0 else {
      let fault = cluster[cluster.responder]?.fault
      let fix = fault.map { Self.fix(for: [(cluster.responder, $0)]) } ?? ""
      let outlook =
        switch fault {
        case .incompleteLog: "If no leader repairs it, restore its missing files and restart it."
        case nil:
          """
          If it should have data, check its data directory. Otherwise, run kvctl init to create a \
          cluster, or kvctl member add to join one.
          """
        default: "Ask another node for the cluster's status." + fix
        }
      let finding =
        "Node \(cluster.responder) \(fault?.summary ?? "is not a member of a cluster yet")."
      return ClusterVerdict(.failed, finding, outlook)
    }
    let timeSinceContact = cluster.nodes.map(\.nanosecondsSinceContact).min() ?? 0
    let finding =
      timeSinceContact < 100_000_000
      ? "No leader." : "No leader for \(HumanFormat.time(timeSinceContact))."
    let faulty = cluster.faultyVoters
    let quorum = voterCount / 2 + 1
    let outlook =
      if voterCount - faulty.count < quorum {
        """
        \(describe(faulty)) Writes are rejected until \(quorum) of \(voterCount) voters are \
        available.
        """
      } else {
        (faulty.isEmpty ? "" : describe(faulty) + " ") + "Writes resume once a leader is elected."
      }
    return ClusterVerdict(.failed, finding, outlook)
  }

  private static func describe(_ faulty: [(id: NodeID, fault: MemberFault)]) -> String {
    guard faulty.count > 1, faulty.allSatisfy({ $0.fault == .unreachable }) else {
      return faulty.map { "Node \($0.id) \($0.fault.summary)." }.joined(separator: " ")
    }
    return "Nodes \(HumanFormat.list(faulty.map { "\($0.id)" })) are unreachable."
  }

  /// Returns a sentence, with a leading space, for each member that is waiting to be replaced.
  private static func fix(for faulty: [(id: NodeID, fault: MemberFault)]) -> String {
    faulty.filter { $0.fault == .lostData }.map { " Run kvctl member replace \($0.id)." }.joined()
  }

  private static func outlook(spare: Int) -> String {
    switch spare {
    case ..<0: "Too few voters are available to commit writes."
    case 0: "If another node fails, writes stop."
    default: "The cluster can lose \(spare == 1 ? "one" : "\(spare)") more."
    }
  }

  /// Returns the number of entries by which a member trails the leader.
  ///
  /// A small lag is reported as 0, because a busy cluster always has entries in flight.
  private static func lag(of member: MemberSummary, behind leader: NodeStatus) -> UInt64 {
    let last = leader.lastIndex.rawValue
    let lag = last - min(last, member.matchIndex.rawValue)
    return member.id == leader.node || lag < 10_000 ? 0 : lag
  }
}

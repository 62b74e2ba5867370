import RoostBase
package import RoostWire

/// How a cluster is, in two sentences: what is so, and what the next failure would do.
///
/// The page, `/v1/status` and `kvctl` all begin with them. The worst news wins.
package struct ClusterVerdict: Equatable, Sendable {
  package enum Level: String, Sendable {
    case fine = "ok"
    /// It serves, and somebody should look.
    case attention
    /// It does not serve, or not as it should.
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
        "Nodes \(names) hold different states.",
        "What one of them answers is wrong."
      )
      return
    }
    let spare = voters.count - faulty.count - quorum
    guard faulty.isEmpty else {
      self.init(spare < 0 ? .failed : .attention, Self.describe(faulty), Self.outlook(spare: spare))
      return
    }
    let behind = leader.members.filter { $0.isVoter && Self.lag(of: $0, behind: leader) > 0 }
    if let slowest = behind.max(by: { $0.matched > $1.matched }), behind.count > spare - 1 {
      let lag = HumanFormat.count(Self.lag(of: slowest, behind: leader))
      self.init(
        .attention,
        "Node \(slowest.id) is \(lag) entries behind.",
        "If another one fails, writes wait for it."
      )
      return
    }
    self = Self.fine(voters.count, spare: spare)
  }

  private static func fine(_ count: Int, spare: Int) -> ClusterVerdict {
    switch count {
    case 1: ClusterVerdict(.fine, "The only node serves.", "If it fails, everything stops.")
    case 2: ClusterVerdict(.fine, "Both nodes agree.", "If one of them fails, writes stop.")
    default:
      ClusterVerdict(
        .fine,
        "All \(HumanFormat.spelledOut(count)) nodes agree.",
        "Any \(HumanFormat.spelledOut(spare)) of them may fail."
      )
    }
  }

  private static func withoutLeader(_ cluster: ClusterStatus, voterCount: Int) -> ClusterVerdict {
    guard voterCount > 0 else {
      let fault = cluster[cluster.asked]?.fault
      return ClusterVerdict(
        .failed,
        "Node \(cluster.asked) \(fault?.summary ?? "is not a member of a cluster yet").",
        fault == .incompleteLog
          ? "If no leader repairs it, put back its missing files and restart it."
          : "Ask another node for the cluster's status."
      )
    }
    let quiet = cluster.nodes.map(\.nanosecondsSinceContact).min() ?? 0
    let finding = quiet < 100_000_000 ? "No leader." : "No leader for \(HumanFormat.time(quiet))."
    let faulty = cluster.faultyVoters
    let quorum = voterCount / 2 + 1
    let outlook =
      if voterCount - faulty.count < quorum {
        "\(describe(faulty)) Writes are rejected until \(quorum) of \(voterCount) voters are available."
      } else {
        (faulty.isEmpty ? "" : describe(faulty) + " ") + "Writes resume once a leader is elected."
      }
    return ClusterVerdict(.failed, finding, outlook)
  }

  private static func describe(_ faulty: [(id: NodeID, fault: MemberFault)]) -> String {
    guard faulty.count > 1, faulty.allSatisfy({ $0.fault == .unreachable }) else {
      return faulty.map { "Node \($0.id) \($0.fault.summary)." }.joined(separator: " ")
    }
    return "Nodes \(HumanFormat.list(faulty.map { "\($0.id)" })) do not answer."
  }

  private static func outlook(spare: Int) -> String {
    switch spare {
    case ..<0: "Too few voters are available to commit writes."
    case 0: "If another one fails, writes stop."
    default: "\(spare == 1 ? "One" : "\(spare)") more may fail."
    }
  }

  /// How many entries a member lacks; what a busy cluster has under way does not count.
  private static func lag(of member: MemberSummary, behind leader: NodeStatus) -> UInt64 {
    let last = leader.lastIndex.rawValue
    let lag = last - min(last, member.matched.rawValue)
    return member.id == leader.node || lag < 10_000 ? 0 : lag
  }
}

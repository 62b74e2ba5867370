import RoostBase
package import RoostWire

/// The health of a cluster, derived from the statuses of all nodes that responded.
///
/// `kvctl status`, `doctor`, and `top`, `/v1/status`, and the dashboard all render this value, so
/// they can't disagree.
package struct Diagnosis: Sendable {
  package let cluster: ClusterStatus
  /// The members, or the nodes that are known so far if there is no membership.
  package let nodes: [NodeReport]
  /// The number of voters that can fail without stopping writes.
  package private(set) var failureTolerance = 0
  /// Whether the cluster has a leader and enough voters to commit writes.
  package private(set) var isAvailable = false
  /// The problems, most severe first.
  package private(set) var problems: [Problem] = []

  /// Diagnoses a cluster.
  ///
  /// - Parameters:
  ///   - cluster: The statuses of the nodes that responded.
  ///   - failures: The reason why each address didn't respond to the caller.
  ///   - conflict: A description of the separate clusters that responded, if there are several.
  package init(_ cluster: ClusterStatus, failures: [String: String] = [:], conflict: String? = nil)
  {
    self.cluster = cluster
    nodes = NodeReport.all(in: cluster, failures: failures)
    // The other checks assume a single cluster, so their advice could destroy data.
    if let conflict {
      let advice = """
        Stop the nodes of the cluster that you don't want, and keep their directories. Restart \
        them with the right directory, or with an empty one and replace them. See \
        Docs/operations/MEMBERS.md.
        """
      let impact = "Clients see different data depending on the node that they reach."
      add(Problem(.separateClusters, .critical, conflict, advice: advice).with(impact: impact))
      return
    }
    let memberIDs = cluster.members.map(\.id)
    let outsiders = cluster.nodes.filter { !$0.members.isEmpty && !memberIDs.contains($0.node) }
    let message = "\(HumanFormat.subject(outsiders.map(\.node))) no longer in the cluster."
    let advice = "Stop nodes that were removed, and drop them from the endpoints."
    if memberIDs.isEmpty {
      checkEmptyNodes(failures)
    } else if cluster.nodes.contains(where: { memberIDs.contains($0.node) }) {
      checkMembers()
      if !outsiders.isEmpty { add(Problem(.nodeRemoved, .info, message, advice: advice)) }
    } else {
      // The members don't talk to a removed node, so their silence says nothing about them.
      add(Problem(.nodeRemoved, .critical, message, advice: advice).with(impact: Self.rejection))
      add(Self.partialView)
    }
    for problem in cluster.storageProblems + cluster.nodeProblems { add(problem) }
  }

  /// Adds a problem after those that are at least as severe.
  package mutating func add(_ problem: Problem) {
    let order: [Problem.Severity] = [.critical, .warning, .info]
    let milder = order.drop { $0 != problem.severity }.dropFirst()
    let index = problems.firstIndex { milder.contains($0.severity) }
    problems.insert(problem, at: index ?? problems.count)
  }

  /// Replaces each problem's command.
  package mutating func rewriteCommands(_ transform: (Problem) -> String?) {
    for index in problems.indices { problems[index].command = transform(problems[index]) }
  }

  // MARK: Headline

  /// The severity of the worst problem, or `nil` if none is worse than `info`.
  package var severity: Problem.Severity? { problems.first { $0.severity != .info }?.severity }

  /// The most severe problem that affects clients.
  package var mainProblem: Problem? { problems.first { $0.impact != nil } }

  /// A sentence about the main problem, or about the cluster if there is none.
  package var summary: String {
    guard let mainProblem else {
      switch voterCount {
      case 1: return "The only node is healthy."
      case 2: return "Both nodes agree."
      case let count: return "All \(HumanFormat.spelledOut(count)) nodes agree."
      }
    }
    let isAboutVoter = cluster.faultyVoters.contains { $0.fault.code == mainProblem.code }
    return isAboutVoter ? faultyVoterText : mainProblem.message
  }

  /// A sentence about what clients experience, or what another failure would do.
  package var impact: String {
    if let impact = mainProblem?.impact { return impact }
    switch (voterCount, failureTolerance) {
    case (1, _): return "There is no fault tolerance."
    case (2, _): return "If either node fails, writes stop."
    default: return "The cluster can lose \(HumanFormat.spelledOut(failureTolerance)) of them."
    }
  }

  private var voterCount: Int { cluster.members.count(where: \.isVoter) }

  private var faultyVoterText: String {
    let faulty = cluster.faultyVoters
    guard faulty.allSatisfy({ $0.fault == .unreachable }) else {
      return faulty.map { "Node \($0.id) \($0.fault.summary)." }.joined(separator: " ")
    }
    return "\(HumanFormat.subject(faulty.map(\.id))) unreachable."
  }

  // MARK: Availability

  private static let rejection = "Requests are rejected."
  private static let partialView = Problem(
    .partialView,
    .warning,
    "No working member responded, so the state of the cluster is unknown.",
    advice: "Ask another node."
  )

  /// Checks a cluster in which no node that responded has a membership.
  private mutating func checkEmptyNodes(_ failures: [String: String]) {
    let impact = Self.rejection
    let healthy = cluster.nodes.filter { $0.fault == nil }
    let joining = healthy.filter { $0.leader != .zero }.map(\.node)
    let waiting = healthy.filter { $0.leader == .zero }.map(\.node)
    if !joining.isEmpty {
      let message = "\(HumanFormat.subject(joining)) receiving the cluster's data."
      let problem = Problem(.partialView, .warning, message, advice: "Wait, or ask another node.")
      add(problem.with(impact: "The state of the cluster is unknown until then."))
    }
    for node in nodes where node.status != nil {
      if let problem = node.problem(.critical, hasLeader: true) {
        add(problem.with(impact: impact))
      }
    }
    // A node knows that it lost its data only because a peer has some.
    if nodes.contains(where: { $0.fault == .lostData }) { add(Self.partialView) }
    if !waiting.isEmpty {
      let message = "\(HumanFormat.subject(waiting)) empty and waiting for a cluster."
      let advice = """
        If there should be data, check the data directories. Otherwise, create a cluster once all \
        of its nodes are running, or join one with 'kvctl member add'.
        """
      let problem = Problem(.notInitialized, .critical, message, advice: advice)
      add(problem.with(impact: impact, command: "kvctl init"))
    }
    for node in nodes where node.status == nil {
      if let problem = node.problem(.warning, hasLeader: false) { add(problem) }
    }
    for (address, reason) in failures.sorted(by: <)
    where !nodes.contains(where: { $0.address == address }) {
      add(Problem(.endpointUnreachable, .warning, "\(address) is unreachable: \(reason)."))
    }
  }

  private mutating func checkMembers() {
    let quorum = voterCount / 2 + 1
    let faulty = cluster.faultyVoters
    let spareCount = voterCount - faulty.count - quorum
    let lagging = nodes.filter { $0.fault == nil && $0.isVoter && $0.isFarBehind }
    let hasLeader = cluster.leaderID != nil
    isAvailable = hasLeader && spareCount + backloggedVoterCount >= 0
    // Only the leader knows how well its followers replicate.
    failureTolerance = cluster.leader != nil ? max(0, spareCount - lagging.count) : 0
    checkDivergence()
    if !hasLeader {
      let time =
        cluster.nodes.filter { !$0.members.isEmpty }.map(\.nanosecondsSinceContact).min() ?? 0
      let message = time < 100_000_000 ? "No leader." : "No leader for \(HumanFormat.time(time))."
      let impact =
        spareCount < 0
        ? "Writes are rejected until \(quorum) of \(voterCount) voters are available."
        : "Writes resume once a leader is elected."
      let advice = """
        Restart the missing voters. If they are lost for good, see Docs/operations/RECOVERY.md.
        """
      let problem = Problem(.noLeader, .critical, message, advice: spareCount < 0 ? advice : nil)
      add(problem.with(impact: faulty.isEmpty ? impact : "\(faultyVoterText) \(impact)"))
    }
    let impact =
      switch spareCount {
      case ..<0 where faulty.allSatisfy { $0.fault == .diskFull }:
        "Writes are rejected until keys are deleted or disk space is freed."
      case ..<0 where isAvailable: "Writes wait for a backlog to replicate."
      case ..<0: "Too few voters are available to commit writes."
      case 0: "If another node fails, writes stop."
      case _ where failureTolerance == 0: "If another node fails, writes may stall."
      default: "The cluster can lose \(HumanFormat.spelledOut(failureTolerance)) more."
      }
    for node in nodes.filter(\.isVoter) + nodes.filter({ !$0.isVoter }) {
      let isCritical = spareCount < 0 && !isAvailable && node.isVoter
      guard var problem = node.problem(isCritical ? .critical : .warning, hasLeader: hasLeader)
      else { continue }
      if hasLeader, cluster.pendingVoters.contains(node.id) {
        problem.advice? +=
          " A membership change is waiting for it; to cancel, run 'kvctl member remove \(node.id)'."
      }
      // A learner matters once it needs an operator, as when a replacement fails again.
      let matters = node.isVoter || [.lostData, .replacedData, .otherCluster].contains(node.fault)
      add(problem.with(impact: hasLeader && matters ? impact : nil))
    }
    checkLateStatuses()
  }

  /// The number of lagging voters that have every committed entry, and haven't reported a fault.
  ///
  /// On a slow link, one large write makes all followers lag, but they still form a quorum.
  private var backloggedVoterCount: Int {
    guard let leader = cluster.leader else { return 0 }
    return leader.members.count { member in
      member.isVoter && cluster.fault(of: member) == .lagging && cluster[member.id]?.fault == nil
        && member.matchIndex >= leader.committed && member.matchIndex < leader.lastIndex
    }
  }

  private mutating func checkLateStatuses() {
    let late = nodes.filter(\.isLate).map(\.id)
    guard !late.isEmpty else { return }
    let advice = "A slow or busy link can delay a status. Try again, or ask another node."
    let problem = Problem(.partialView, .info, HumanFormat.lateStatuses(of: late), advice: advice)
    let impact = "The cluster has a leader, but its fault tolerance is unknown."
    add(problem.with(impact: cluster.leader == nil ? impact : nil))
  }

  private mutating func checkDivergence() {
    let divergent = cluster.divergentNodes
    guard !divergent.isEmpty else { return }
    failureTolerance = 0
    let message = "Nodes \(HumanFormat.list(divergent.map { "\($0)" })) have diverged."
    let advice = """
      Preserve their data directories. If a majority agrees, it repairs the others. Otherwise, \
      find and remove the members with incorrect data; see Docs/operations/MEMBERS.md.
      """
    let problem = Problem(.diverged, .critical, message, advice: advice)
    add(problem.with(impact: "At least one of them has incorrect data."))
  }
}

package import RoostBase
package import RoostWire

/// What is known about one node, whether or not it responded.
package struct NodeReport: Sendable {
  package let id: NodeID
  package let address: String
  package var isVoter = false
  /// The node's own status, or `nil` if it didn't respond.
  package var status: NodeStatus?
  package var fault: MemberFault?
  package var isLeader = false
  /// Whether the node appears healthy, but its status didn't arrive in time.
  package var isLate = false
  /// The reason why the node didn't respond to the caller, which may differ from what peers see.
  package var failure: String?
  /// The nanoseconds since the leader last heard from a node that didn't respond.
  package var silence: UInt64?
  /// The number of entries by which the node trails the leader, or `nil` if it is unknown.
  package var lag: UInt64?

  static func all(in cluster: ClusterStatus, failures: [String: String]) -> [NodeReport] {
    let members = cluster.members
    var nodes = members.isEmpty ? emptyNodes(in: cluster) : members.map { Self($0, in: cluster) }
    for index in nodes.indices { nodes[index].failure = failures[nodes[index].address] }
    return nodes
  }

  /// Returns the nodes that responded and their configured peers.
  private static func emptyNodes(in cluster: ClusterStatus) -> [NodeReport] {
    let peers = cluster.nodes.flatMap(\.initialPeers)
    return Set(cluster.nodes.map(\.node) + peers.map(\.id)).sorted().map { id in
      var node = NodeReport(id: id, address: peers.first { $0.id == id }?.address ?? "")
      node.status = cluster[id]
      let isReachable = node.status != nil || peers.contains { $0.id == id && $0.isReachable }
      node.fault = isReachable ? node.status?.fault : .unreachable
      return node
    }
  }

  package var role: String {
    switch status?.role {
    case _ where isLeader: "leader"
    case nil: fault == nil ? "unknown" : "unreachable"
    case _ where status?.members.isEmpty == true: "waiting"
    case .follower: "follower"
    case .candidate: "candidate"
    case .leader: "leader"
    case .learner: "learner"
    case .nonMember: "nonMember"
    }
  }

  /// Whether the lag exceeds the entries that a busy cluster has in flight.
  var isFarBehind: Bool { lag ?? 0 >= 10_000 }

  /// The median fsync latency in nanoseconds, since startup if the node has been idle lately.
  package var syncLatency: UInt64? {
    let recent = status?.recentSamples.map { UInt64($0.syncMicroseconds) * 1000 }.filter { $0 > 0 }
    return recent?.max() ?? status?.durations[.diskSync]?.quantile(permille: 500)
  }

  /// Returns the value of a field, or `nil` if the node didn't report it.
  package subscript(field: StatusField) -> UInt64? { status?.fields[field.rawValue] }

  /// Returns the reason why the node doesn't count toward fault tolerance or can't be used.
  func problem(_ severity: Problem.Severity, hasLeader: Bool) -> Problem? {
    guard let fault else {
      guard isFarBehind else { return nil }
      let message = "Node \(id) is \(HumanFormat.count(lag ?? 0)) entries behind."
      let advice = advice(for: .lagging, hasLeader: true)
      return Problem(.memberLagging, .warning, message, advice: advice).with(node: id)
    }
    let advice = advice(for: fault, hasLeader: hasLeader)
    var problem = Problem(fault.code, severity, "Node \(id) \(fault.summary).", advice: advice)
    problem.node = id
    if fault == .lostData, hasLeader { problem.command = "kvctl member replace \(id)" }
    return problem
  }

  private func advice(for fault: MemberFault, hasLeader: Bool) -> String {
    switch fault {
    case .unreachable: "\(address): \(failure ?? "no response"). Check the node's log."
    case .lostData where hasLeader: "It can't vote or replicate until it is replaced."
    case .lostData:
      """
      Replacing it requires a quorum of the other members. If they can't be restarted, run kvd \
      --force-new-cluster on a survivor or restore a backup.
      """
    case .replacedData:
      """
      Restart the node with the directory that replaced it, or with an empty one and replace the \
      member again.
      """
    case .otherCluster:
      """
      The two clusters don't replicate to each other. Restart the node with the right data \
      directory, or move this one aside and replace the member.
      """
    case .notReplicating: "Check its log and its connection to the leader."
    case .incompleteLog:
      """
      A leader repairs it. Without one, restore its missing files and restart it. If every log is \
      damaged, run kvd --force-new-cluster --salvage on one node.
      """
    case .diskFull: "Delete keys, remove other files, or enlarge the disk. Recovery is automatic."
    case .diverged: "It recovers from the leader's snapshot. Check its disk and memory."
    case .halted:
      "Restart the members with a build that can apply log entry \(self[.haltedEntry] ?? 0)."
    case .lagging: "If it doesn't catch up, check its disk and network."
    }
  }

  package var json: JSON {
    .members(
      ("id", .number(id.rawValue)),
      ("address", .string(address)),
      ("voter", .bool(isVoter)),
      ("role", .string(role)),
      ("version", status.map { .string($0.version) }),
      ("fault", fault.map { .string($0.code.rawValue) }),
      ("lastContactSeconds", silence.map { .seconds($0) }),
      ("lagEntries", lag.map { .number($0) }),
      ("term", status.map { .number($0.term.rawValue) }),
      ("votedFor", self[.vote].flatMap { $0 == 0 ? nil : .number($0) }),
      ("firstIndex", status.map { .number($0.firstIndex.rawValue) }),
      ("lastIndex", status.map { .number($0.lastIndex.rawValue) }),
      ("commitIndex", status.map { .number($0.committed.rawValue) }),
      ("appliedIndex", status.map { .number($0.applied.rawValue) }),
      ("diverged", status.map { .bool($0[.hasDiverged] != 0) }),
      ("featureLevel", status.map { .number($0[.featureLevel]) }),
      ("featureLevelHeld", status.map { .bool($0[.isLevelHeld] != 0) }),
      ("supportedFeatureLevel", status.map { .number($0[.supportedFeatureLevel]) }),
      ("fsyncP50Seconds", syncLatency.map { .seconds($0) }),
      ("uptimeSeconds", status.map { .seconds($0.uptimeNanoseconds) }),
      ("memoryBytes", self[.residentBytes].map { .number($0) }),
      ("diskFreeBytes", self[.diskFreeBytes].map { .number($0) })
    )
  }
}

extension NodeReport {
  package init(_ member: MemberSummary, in cluster: ClusterStatus) {
    self.init(id: member.id, address: member.address, isVoter: member.isVoter)
    status = cluster[member.id]
    fault = cluster.fault(of: member)
    isLeader = id == cluster.leaderID
    isLate = cluster.isLate(member)
    guard let leader = cluster.leader,
      let progress = leader.members.first(where: { $0.id == member.id })
    else { return }
    if status == nil, !isLate, progress.nanosecondsSinceContact != .max {
      silence = progress.nanosecondsSinceContact
    }
    // A new leader doesn't know how much of the log a member has until the member responds.
    let matched = id == leader.node ? leader.lastIndex : progress.matchIndex
    guard matched > .zero, ![.lostData, .replacedData].contains(fault) else { return }
    lag = leader.lastIndex.rawValue - min(leader.lastIndex, matched).rawValue
  }
}

extension MemberFault {
  var code: Problem.Code {
    switch self {
    case .unreachable: .memberUnreachable
    case .notReplicating: .memberNotReplicating
    case .lostData: .memberLostData
    case .incompleteLog: .memberIncompleteLog
    case .diskFull: .memberDiskFull
    case .diverged: .memberDiverged
    case .lagging: .memberLagging
    case .halted: .memberHalted
    case .replacedData: .memberReplacedData
    case .otherCluster: .memberOtherCluster
    }
  }
}

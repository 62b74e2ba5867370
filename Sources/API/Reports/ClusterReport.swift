package import RoostBase
package import RoostWire

/// How a cluster is, as `/v1/status` and each line of `/v1/live` tell it.
///
/// Whatever is said in words is said here, so that the page, `kvctl` and a script read the same.
package struct ClusterReport {
  let cluster: ClusterStatus
  /// What was done since an earlier look; nil at the first.
  package var rates: ClusterRates?
  /// The newest entry at which two nodes were seen to hold the same.
  package var agreedAt: LogIndex?

  package init(_ cluster: ClusterStatus) { self.cluster = cluster }

  package var json: JSON {
    let verdict = ClusterVerdict(cluster)
    let leader = cluster.leader
    let asked = cluster[cluster.asked]
    return .members(
      ("state", .text(verdict.level.rawValue)),
      ("verdict", .text("\(verdict.finding) \(verdict.outlook)")),
      ("finding", .text(verdict.finding)),
      ("outlook", .text(verdict.outlook)),
      ("cluster", .text("\(asked?.cluster ?? .zero)")),
      ("asked", .number(cluster.asked.rawValue)),
      ("leader", leader.map { .number($0.node.rawValue) } ?? .null),
      ("term", .number(cluster.nodes.map(\.term.rawValue).max() ?? 0)),
      ("leaderFor", leader.map { .seconds($0[.leaderNanoseconds]) }),
      ("revision", .number(cluster.nodes.map(\.revision.rawValue).max() ?? 0)),
      ("keys", asked.map { .number($0[.keys]) }),
      ("bytes", asked.map { .number($0[.stateBytes]) }),
      ("sessions", asked.map { .number($0[.sessions]) }),
      ("locksHeld", asked.map { .number($0[.heldLocks]) }),
      ("locksAwaited", asked.map { .number($0[.waitingAcquires]) }),
      ("pace", rates.map(Self.json)),
      ("nodes", .list(nodes)),
      ("checks", .list(checks.map(\.json))),
      ("history", .list(cluster.historyEvents.prefix(12).map(Self.json)))
    )
  }

  private static func json(_ pace: ClusterRates) -> JSON {
    let writes = pace.histogram(.write)
    return .members(
      ("writes", .number(pace.rate(.write))),
      ("reads", .number(pace.rate(.read))),
      ("locks", .number(pace.rate(.lock))),
      ("writeMedian", writes.quantile(permille: 500).map { .seconds($0) }),
      ("write99", writes.quantile(permille: 990).map { .seconds($0) })
    )
  }

  private static func json(_ milestone: NodeHistoryEvent) -> JSON {
    .members(
      ("ago", .seconds(milestone.ageNanoseconds / 1_000_000 * 1_000_000)),
      ("what", .text(milestone.title)),
      ("more", milestone.detail.isEmpty ? nil : .text(milestone.detail))
    )
  }

  // MARK: Nodes

  /// Each member, in the order of the membership.
  package var nodes: [JSON] {
    let leader = cluster.leader
    return cluster.members.map { describe($0, leader: leader) }
  }

  private func describe(_ member: MemberSummary, leader: NodeStatus?) -> JSON {
    let known = leader?.members.first { $0.id == member.id }
    let last = leader?.lastIndex.rawValue ?? 0
    let matched = member.id == leader?.node ? last : known?.matched.rawValue ?? 0
    let status = cluster[member.id]
    // A new leader does not know how far a silent member had come.
    let isKnown =
      leader != nil && cluster.fault(of: member) != .lostData && (status != nil || matched > 0)
    let sync = status.flatMap { recent(.diskSync, of: $0).quantile(permille: 500) }
    return .members(
      ("id", .number(member.id.rawValue)),
      ("address", .text(member.address)),
      ("votes", .flag(member.isVoter)),
      ("role", .text(status.map { Self.word(for: $0.role) } ?? "silent")),
      ("fault", cluster.fault(of: member).map { .text($0.summary) }),
      ("silentFor", status == nil ? known.map { .seconds($0.nanosecondsSinceContact) } : nil),
      ("behind", isKnown ? .number(last - min(last, matched)) : nil),
      ("term", status.map { .number($0.term.rawValue) }),
      ("vote", status.map { .number($0[.vote]) }),
      ("first", status.map { .number($0.firstIndex.rawValue) }),
      ("last", status.map { .number($0.lastIndex.rawValue) }),
      ("committed", status.map { .number($0.committed.rawValue) }),
      ("applied", status.map { .number($0.applied.rawValue) }),
      ("stateIsWrong", status.map { .flag($0[.hasDiverged] != 0) }),
      ("level", status.map { .number($0[.logLevel]) }),
      ("levelIsHeld", status.map { .flag($0[.isLevelHeld] != 0) }),
      ("speaksLevel", status.map { .number($0[.supportedFeatureLevel]) }),
      ("sync", sync.map { .seconds($0) }),
      ("up", status.map { .seconds($0.uptimeNanoseconds) }),
      ("memory", status.flatMap { Self.reportedValue(.residentBytes, by: $0) }),
      ("diskFree", status.flatMap { Self.reportedValue(.diskFreeBytes, by: $0) })
    )
  }

  private static func reportedValue(_ field: StatusField, by status: NodeStatus) -> JSON? {
    status.fields[field.rawValue].map { .number($0) }
  }

  package static func word(for role: NodeRole) -> String {
    switch role {
    case .follower: "follower"
    case .candidate: "candidate"
    case .leader: "leader"
    case .learner: "learner"
    case .outsider: "outsider"
    }
  }

  /// What a node measured since the earlier look, or since its start if that was nothing.
  private func recent(_ work: OperationKind, of node: NodeStatus) -> DurationHistogram {
    let all = node.durations[work] ?? DurationHistogram()
    guard let rates else { return all }
    let since = rates.histogram(work, of: node)
    return since.count > 0 ? since : all
  }

  // MARK: Checks

  /// One thing that should be so before the next failure comes.
  struct Check {
    let name: String
    let finding: String
    var level = ClusterVerdict.Level.fine

    var json: JSON {
      .members(
        ("state", .text(level.rawValue)),
        ("name", .text(name)),
        ("finding", .text(finding))
      )
    }
  }

  private var checks: [Check] {
    var checks = [quorum, disks, agreement]
    for node in cluster.nodes {
      guard let time = node.fields[StatusField.certificateExpiry.rawValue], time > 0,
        let now = wallClock(of: node)
      else { continue }
      let left = time - min(time, now)
      // Certificates that never expire are dated 9999 (RFC 5280), which overflows nanoseconds.
      let (nanoseconds, overflow) = left.multipliedReportingOverflow(by: 1_000_000_000)
      let remaining = overflow ? "\(left / 86_400) d" : HumanFormat.time(nanoseconds)
      checks.append(
        Check(
          name: "Certificate of node \(node.node)",
          finding: left == 0 ? "expired" : "expires in \(remaining)",
          level: left == 0 ? .failed : left < 14 * 86_400 ? .attention : .fine
        )
      )
    }
    return checks
  }

  /// Seconds since 1970, as the node has it.
  private func wallClock(of node: NodeStatus) -> UInt64? {
    node.fields[StatusField.startTime.rawValue].map { $0 + node.uptimeNanoseconds / 1_000_000_000 }
  }

  private var quorum: Check {
    let voterCount = cluster.members.count(where: \.isVoter)
    let faulty = cluster.faultyVoters
    let available = voterCount - faulty.count
    let reasons = faulty.map { "; node \($0.id) \($0.fault.summary)" }.joined()
    return Check(
      name: "Quorum",
      finding: "\(available) of \(voterCount) voters available\(reasons)",
      level: available < voterCount / 2 + 1 ? .failed : faulty.isEmpty ? .fine : .attention
    )
  }

  private var disks: Check {
    var syncs = DurationHistogram()
    for node in cluster.nodes { syncs += recent(.diskSync, of: node) }
    let free = cluster.nodes.compactMap { $0.fields[StatusField.diskFreeBytes.rawValue] }.min()
    let parts = [
      syncs.quantile(permille: 990).map {
        "99 of 100 writes are safe within \(HumanFormat.time($0))"
      },
      free.map { "\(HumanFormat.bytes($0)) free" },
    ]
    let isScarce = free.map { $0 < 2_000_000_000 } ?? false
    return Check(
      name: "Disk",
      finding: parts.compactMap(\.self).joined(separator: ", "),
      level: isScarce ? .attention : .fine
    )
  }

  private var agreement: Check {
    let divergent = cluster.divergentNodes
    guard divergent.isEmpty else {
      let names = HumanFormat.list(divergent.map { "\($0)" })
      return Check(name: "Replicas", finding: "\(names) hold different states", level: .failed)
    }
    let dataFaults: [MemberFault] = [.lostData, .incompleteLog, .diverged]
    if let (id, fault) = cluster.faultyVoters.first(where: { dataFaults.contains($0.fault) }) {
      return Check(name: "Replicas", finding: "node \(id) \(fault.summary)", level: .attention)
    }
    return Check(
      name: "Replicas",
      finding: (agreedAt ?? cluster.agreedIndex).map {
        "hold the same at entry \(HumanFormat.count($0.rawValue))"
      } ?? "not compared yet"
    )
  }
}

extension ClusterStatus {
  /// The newest entry that two nodes have both applied last, with the same state behind it.
  package var agreedIndex: LogIndex? {
    var newest: LogIndex?
    for (place, node) in nodes.enumerated() {
      let isShared = nodes[(place + 1)...].contains {
        $0.applied == node.applied && $0[.stateHash] == node[.stateHash]
      }
      if isShared { newest = max(newest ?? .zero, node.applied) }
    }
    return newest
  }
}

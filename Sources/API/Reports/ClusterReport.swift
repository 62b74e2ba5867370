package import RoostBase
package import RoostWire

/// The cluster health report served by `/v1/status` and streamed by `/v1/live`.
///
/// The report includes its human-readable text, so the dashboard, `kvctl`, and scripts all use the
/// same wording.
package struct ClusterReport {
  let cluster: ClusterStatus
  /// The rates since the previous status sample, or `nil` for the first sample.
  package var rates: ClusterRates?
  /// The highest log index at which two nodes were observed to have the same state hash.
  package var lastAgreedIndex: LogIndex?

  package init(_ cluster: ClusterStatus) { self.cluster = cluster }

  package var json: JSON {
    let verdict = ClusterVerdict(cluster)
    let leader = cluster.leader
    let responder = cluster[cluster.responder]
    // The responder may be far behind, or have released its state to load a snapshot.
    let newest = cluster.newestNode
    return .members(
      ("state", .string(verdict.level.rawValue)),
      ("verdict", .string("\(verdict.finding) \(verdict.outlook)")),
      ("finding", .string(verdict.finding)),
      ("outlook", .string(verdict.outlook)),
      ("cluster", .string("\(responder?.cluster ?? .zero)")),
      ("asked", .number(cluster.responder.rawValue)),
      ("leader", leader.map { .number($0.node.rawValue) } ?? .null),
      ("term", .number(cluster.nodes.map(\.term.rawValue).max() ?? 0)),
      ("leaderFor", leader.map { .seconds($0[.leaderNanoseconds]) }),
      ("revision", .number(cluster.nodes.map(\.revision.rawValue).max() ?? 0)),
      ("keys", newest.map { .number($0[.keys]) }),
      ("bytes", newest.map { .number($0[.stateBytes]) }),
      ("sessions", newest.map { .number($0[.sessions]) }),
      ("locksHeld", newest.map { .number($0[.heldLocks]) }),
      ("locksAwaited", newest.map { .number($0[.waitingAcquires]) }),
      ("settings", newest.map { .array(JSONReport.settings(of: $0)) }),
      ("pace", rates.map(Self.json)),
      ("nodes", .array(nodes)),
      ("checks", .array(checks.map(\.json))),
      ("history", .array(cluster.historyEvents.prefix(12).map(Self.json)))
    )
  }

  private static func json(_ rates: ClusterRates) -> JSON {
    let writes = rates.histogram(.write)
    return .members(
      ("writes", .number(rates.rate(.write))),
      ("reads", .number(rates.rate(.read))),
      ("locks", .number(rates.rate(.lock))),
      ("writeMedian", writes.quantile(permille: 500).map { .seconds($0) }),
      ("write99", writes.quantile(permille: 990).map { .seconds($0) })
    )
  }

  private static func json(_ event: NodeHistoryEvent) -> JSON {
    .members(
      ("ago", .seconds(event.ageNanoseconds / 1_000_000 * 1_000_000)),
      ("what", .string(event.title)),
      ("more", event.detail.isEmpty ? nil : .string(event.detail))
    )
  }

  // MARK: Nodes

  /// One JSON object per member, in membership order.
  package var nodes: [JSON] {
    let leader = cluster.leader
    return cluster.members.map { describe($0, leader: leader) }
  }

  private func describe(_ member: MemberSummary, leader: NodeStatus?) -> JSON {
    let progress = leader?.members.first { $0.id == member.id }
    let lastIndex = leader?.lastIndex.rawValue ?? 0
    let matched = member.id == leader?.node ? lastIndex : progress?.matchIndex.rawValue ?? 0
    let status = cluster[member.id]
    // A new leader doesn't know the match index of an unreachable member.
    let isLagKnown =
      leader != nil && ![.lostData, .replacedData].contains(cluster.fault(of: member))
      && (status != nil || matched > 0)
    let syncLatency = status.flatMap { recentLatencies(.diskSync, of: $0).quantile(permille: 500) }
    return .members(
      ("id", .number(member.id.rawValue)),
      ("address", .string(member.address)),
      ("votes", .bool(member.isVoter)),
      ("role", .string(status.map { Self.name(for: $0.role) } ?? "silent")),
      ("fault", cluster.fault(of: member).map { .string($0.summary) }),
      ("silentFor", status == nil ? progress.map { .seconds($0.nanosecondsSinceContact) } : nil),
      ("behind", isLagKnown ? .number(lastIndex - min(lastIndex, matched)) : nil),
      ("term", status.map { .number($0.term.rawValue) }),
      ("vote", status.map { .number($0[.vote]) }),
      ("first", status.map { .number($0.firstIndex.rawValue) }),
      ("last", status.map { .number($0.lastIndex.rawValue) }),
      ("committed", status.map { .number($0.committed.rawValue) }),
      ("applied", status.map { .number($0.applied.rawValue) }),
      ("stateIsWrong", status.map { .bool($0[.hasDiverged] != 0) }),
      ("level", status.map { .number($0[.featureLevel]) }),
      ("levelIsHeld", status.map { .bool($0[.isLevelHeld] != 0) }),
      ("speaksLevel", status.map { .number($0[.supportedFeatureLevel]) }),
      ("sync", syncLatency.map { .seconds($0) }),
      ("up", status.map { .seconds($0.uptimeNanoseconds) }),
      ("memory", status.flatMap { Self.reportedValue(.residentBytes, by: $0) }),
      ("diskFree", status.flatMap { Self.reportedValue(.diskFreeBytes, by: $0) })
    )
  }

  private static func reportedValue(_ field: StatusField, by status: NodeStatus) -> JSON? {
    status.fields[field.rawValue].map { .number($0) }
  }

  package static func name(for role: NodeRole) -> String {
    switch role {
    case .follower: "follower"
    case .candidate: "candidate"
    case .leader: "leader"
    case .learner: "learner"
    case .nonMember: "outsider"
    }
  }

  /// Returns a node's latencies since the previous sample, or since startup if it has no recent
  /// measurements.
  private func recentLatencies(_ kind: OperationKind, of node: NodeStatus) -> DurationHistogram {
    let cumulative = node.durations[kind] ?? DurationHistogram()
    guard let rates else { return cumulative }
    let delta = rates.histogram(kind, of: node)
    return delta.count > 0 ? delta : cumulative
  }

  // MARK: Checks

  /// The result of a single health check.
  struct Check {
    let name: String
    let finding: String
    var level = ClusterVerdict.Level.healthy

    var json: JSON {
      .members(
        ("state", .string(level.rawValue)),
        ("name", .string(name)),
        ("finding", .string(finding))
      )
    }
  }

  private var checks: [Check] {
    var checks = [quorumCheck, diskCheck, consistencyCheck]
    checks += cluster.storageWarnings.map {
      Check(name: "Storage", finding: $0.finding, level: .attention)
    }
    for node in cluster.nodes {
      guard let expiry = node.fields[StatusField.certificateExpiry.rawValue], expiry > 0,
        let now = wallClock(of: node)
      else { continue }
      let secondsLeft = expiry - min(expiry, now)
      // Certificates that never expire are dated 9999 (RFC 5280), which overflows nanoseconds.
      let (nanoseconds, overflow) = secondsLeft.multipliedReportingOverflow(by: 1_000_000_000)
      let remaining = overflow ? "\(secondsLeft / 86_400) d" : HumanFormat.time(nanoseconds)
      checks.append(
        Check(
          name: "Certificate of node \(node.node)",
          finding: secondsLeft == 0 ? "expired" : "expires in \(remaining)",
          level: secondsLeft == 0 ? .failed : secondsLeft < 14 * 86_400 ? .attention : .healthy
        )
      )
    }
    return checks
  }

  /// Returns the node's wall-clock time in seconds since the Unix epoch.
  private func wallClock(of node: NodeStatus) -> UInt64? {
    node.fields[StatusField.startTime.rawValue].map { $0 + node.uptimeNanoseconds / 1_000_000_000 }
  }

  private var quorumCheck: Check {
    let voterCount = cluster.members.count(where: \.isVoter)
    let faulty = cluster.faultyVoters
    let available = voterCount - faulty.count
    let reasons = faulty.map { "; node \($0.id) \($0.fault.summary)" }.joined()
    return Check(
      name: "Quorum",
      finding: "\(available) of \(voterCount) voters available\(reasons)",
      level: available < voterCount / 2 + 1 ? .failed : faulty.isEmpty ? .healthy : .attention
    )
  }

  private var diskCheck: Check {
    var syncLatencies = DurationHistogram()
    for node in cluster.nodes { syncLatencies += recentLatencies(.diskSync, of: node) }
    let freeBytes = cluster.nodes.compactMap { $0.fields[StatusField.diskFreeBytes.rawValue] }.min()
    let parts = [
      syncLatencies.quantile(permille: 990).map {
        "p99 fsync latency \(HumanFormat.time($0))"
      },
      freeBytes.map { "\(HumanFormat.bytes($0)) free" },
    ]
    let isLowOnSpace = freeBytes.map { $0 < 2_000_000_000 } ?? false
    return Check(
      name: "Disk",
      finding: parts.compactMap(\.self).joined(separator: ", "),
      level: isLowOnSpace ? .attention : .healthy
    )
  }

  private var consistencyCheck: Check {
    let divergent = cluster.divergentNodes
    guard divergent.isEmpty else {
      let names = HumanFormat.list(divergent.map { "\($0)" })
      return Check(name: "Replicas", finding: "nodes \(names) have diverged", level: .failed)
    }
    let dataFaults: [MemberFault] = [
      .lostData, .replacedData, .otherCluster, .incompleteLog, .diverged,
    ]
    if let (id, fault) = cluster.faultyVoters.first(where: { dataFaults.contains($0.fault) }) {
      return Check(name: "Replicas", finding: "node \(id) \(fault.summary)", level: .attention)
    }
    return Check(
      name: "Replicas",
      finding: (lastAgreedIndex ?? cluster.agreedIndex).map {
        "consistent at index \(HumanFormat.count($0.rawValue))"
      } ?? "not compared yet"
    )
  }
}

extension ClusterStatus {
  /// The highest applied index that two nodes report with the same state hash, if any.
  package var agreedIndex: LogIndex? {
    var newest: LogIndex?
    let nodes = nodesWithStateHash
    for (index, node) in nodes.enumerated() {
      let hasMatchingPeer = nodes[(index + 1)...].contains {
        $0.applied == node.applied && $0[.stateHash] == node[.stateHash]
      }
      if hasMatchingPeer { newest = max(newest ?? .zero, node.applied) }
    }
    return newest
  }
}

package import RoostBase
package import RoostWire

/// The checks of storage, resources, security, and configuration.
extension ClusterStatus {
  /// The status of the node with the most recent state, or `nil` if no node responded.
  package var newestNode: NodeStatus? { leader ?? nodes.max { $0.applied < $1.applied } }

  /// The status of a node whose state is recent enough to describe the cluster's data.
  ///
  /// A node that hasn't had a leader since it started has applied only part of its log.
  package var dataSource: NodeStatus? {
    leader ?? nodes.filter { $0[.leaderChanges] > 0 }.max { $0.applied < $1.applied }
  }

  /// The members that become voters once they have caught up.
  package var pendingVoters: [NodeID] {
    members.filter { !$0.isVoter && $0.targetRole == .voter }.map(\.id)
  }

  // MARK: Storage

  /// The problems that stop writes or soon will, with the former first.
  var storageProblems: [Problem] {
    guard let node = newestNode else { return [] }
    let rejection = "Writes that add data are rejected"
    var problems = members.filter { $0.isVoter && self[$0.id]?[.isOutOfMemory] == 1 }.map {
      let advice = "Delete keys, or give it more memory."
      return Problem(.outOfMemory, .warning, "Node \($0.id) is out of memory.", advice: advice)
        .with(node: $0.id, impact: "\(rejection).", command: Self.sizeCommand)
    }
    let used = node[.quotaUsedBytes]
    let quota = node[.quotaBytes]
    let percentage = quota == 0 ? 0 : UInt64(clamping: UInt128(used) * 100 / UInt128(quota))
    if percentage >= ClusterSetting.quotaWarningPercentage {
      let reserve = min(node[.quotaReserveBytes], quota)
      let leaseBytes = node[.quotaLeaseBytes]
      let isFull = used >= quota - reserve
      let threshold = isFull ? "" : " at \(UInt128(quota - reserve) * 100 / UInt128(quota))%"
      let exception = reserve > 0 && used < quota ? ", except those of admins" : ""
      // The lease of a key with a TTL takes less than 45% of their combined memory.
      let isMostlyLeases = leaseBytes > used / 100 * 45
      let remedy = isMostlyLeases ? "Revoke leases or remove their users" : "Delete keys"
      let advice = """
        Keys take \(HumanFormat.bytes(used - min(used, leaseBytes))), and leases \
        \(HumanFormat.bytes(leaseBytes)). \(quotaAdvice(from: node, remedy: remedy)) \
        '\(Self.sizeCommand)' shows the largest prefixes.
        """
      let message = "The store uses \(percentage)% of its \(HumanFormat.bytes(quota)) quota."
      let problem = Problem(.quota, .warning, message, advice: advice).with(
        impact: "\(rejection)\(threshold)\(exception).",
        command: isMostlyLeases ? "kvctl lease list" : Self.sizeCommand
      )
      problems.insert(problem, at: isFull ? 0 : problems.count)
    }
    let alarms = Alarm.Kind.allCases.filter { kind in node.alarms.contains { $0.kind == kind } }
    return alarms.map { kind in
      let impact = "\(kind == .noSpace ? rejection : "Health checks fail") until it is disarmed."
      let message = "The \(kind.name) alarm is active."
      return Problem(.alarm, .warning, message, advice: "An admin raised it.")
        .with(impact: impact, command: "etcdctl alarm disarm")
    } + problems
  }

  private static let sizeCommand = "kvctl ls --tree --size"

  private func quotaAdvice(from node: NodeStatus, remedy: String) -> String {
    let id = NodeID(node[.quotaMember])
    guard id != .zero else { return "An admin set the quota. \(remedy), or reset storage-quota." }
    guard let member = self[id] else {
      return "Node \(id) sets the quota, and is unreachable. \(remedy), or start or remove it."
    }
    let diskQuota = member[.supportedDiskQuotaBytes]
    let quota = node[.quotaBytes]
    let resource = diskQuota > 0 && diskQuota <= quota + quota / 64 ? "disk space" : "memory"
    return "Node \(id) sets the quota. \(remedy), or give that node more \(resource)."
  }

  // MARK: Nodes

  /// The problems that don't affect clients yet.
  var nodeProblems: [Problem] {
    let individual = nodes.flatMap { node in
      (resourceProblems(of: node) + [certificateProblem(of: node), slowDisk(of: node)])
        .compactMap { $0?.with(node: node.node) }
    }
    return individual + (securityProblems + membershipProblems).compactMap(\.self)
  }

  private func resourceProblems(of node: NodeStatus) -> [Problem?] {
    var problems: [Problem] = []
    func warn(_ code: Problem.Code, _ predicate: String, _ advice: String) {
      problems.append(Problem(code, .warning, "Node \(node.node) \(predicate).", advice: advice))
    }
    if let free = node.fields[StatusField.diskFreeBytes.rawValue], free < 2_000_000_000 {
      let advice = """
        Delete keys, remove other files, or enlarge the disk. Writes that add data are rejected \
        once a majority has no room for its next snapshot.
        """
      warn(.lowDiskSpace, "has \(HumanFormat.bytes(free)) of disk space left", advice)
    }
    if node[.corruptFiles] > 0 {
      let advice = """
        Keep it running: it repairs its files from memory and its peers. If this persists, check \
        its log and its free disk space.
        """
      let files = HumanFormat.count(node[.corruptFiles], "corrupt or missing file")
      warn(.corruptFiles, "has \(files)", advice)
    }
    let open = node[.openFiles]
    let limit = node[.openFileLimit]
    if limit > 0, open / 8 > limit / 10 {
      let advice = "Raise its limit (LimitNOFILE, ulimit -n) and restart it."
      warn(.openFiles, "has \(open) of \(limit) files open and may soon reject clients", advice)
    }
    if node[.certificateFault] == 1 {
      let advice = """
        It still uses the previous ones, but can't restart until they are fixed. Its log has the \
        reason.
        """
      warn(.certificateReloadFailed, "failed to reload its TLS files", advice)
    }
    return problems
  }

  private func certificateProblem(of node: NodeStatus) -> Problem? {
    guard node[.certificateExpiry] > 0, node[.startTime] > 0 else { return nil }
    let now = node[.startTime] &+ node.uptimeNanoseconds / 1_000_000_000
    return .expiry(
      of: "The certificate of node \(node.node)",
      at: node[.certificateExpiry],
      now: now
    )
  }

  private func slowDisk(of node: NodeStatus) -> Problem? {
    guard let latency = node.durations[.diskSync]?.quantile(permille: 990), latency > 100_000_000
    else { return nil }
    let message =
      "Node \(node.node)'s disk is slow: p99 fsync latency is \(HumanFormat.time(latency))."
    guard let best = nodes.compactMap({ $0.durations[.diskSync]?.quantile(permille: 990) }).min(),
      latency > 10 * best
    else { return Problem(.slowDisk, .info, message) }
    let advice = "The fastest node's is \(HumanFormat.time(best)). Consider making that one lead."
    return Problem(.slowDisk, .info, message, advice: advice)
      .with(command: "kvctl member priority \(node.node) 0")
  }

  // MARK: Configuration

  private var securityProblems: [Problem?] {
    func subject(of field: StatusField) -> String? {
      let ids = nodes.filter { $0[field] == 1 }.map(\.node)
      return ids.isEmpty ? nil : HumanFormat.subject(ids)
    }
    let plaintext = "Anyone on the network can read its traffic. See Docs/operations/TLS.md."
    let anonymous = "Anyone who can connect has full access. See Docs/operations/USERS.md."
    let peers = """
      Any process on this machine can pose as a member and bypass authentication. Require TLS on \
      every node; see Docs/operations/TLS.md.
      """
    return [
      subject(of: .acceptsRemoteAnonymous).map {
        let message = "\($0) serving the network without authentication."
        return Problem(.anonymousClients, .warning, message, advice: anonymous)
      },
      subject(of: .acceptsRemotePlaintext).map {
        Problem(
          .plaintextClients,
          .warning,
          "\($0) serving the network without TLS.",
          advice: plaintext
        )
      },
      subject(of: .acceptsPlaintextPeers).map { _ in
        let message = "Authentication is enabled, but members can connect without TLS."
        return Problem(.plaintextPeers, .warning, message, advice: peers)
      },
    ]
  }

  private var membershipProblems: [Problem?] {
    guard !members.isEmpty else { return [] }
    var problems: [Problem] = []
    let memberIDs = members.map(\.id)
    let waiting = nodes.filter { $0.members.isEmpty && !memberIDs.contains($0.node) }.map(\.node)
    // A member that is catching up counts, because it becomes a voter by itself.
    let voterCount = members.count { $0.targetRole == .voter }
    if !waiting.isEmpty {
      let problem = Problem(
        .waitingNodes,
        .info,
        "\(HumanFormat.subject(waiting)) waiting to be added."
      )
      problems.append(problem.with(command: "kvctl member add ADDRESS..."))
    } else if voterCount > 0, voterCount.isMultiple(of: 2) {
      let message = "\(voterCount) voters tolerate no more failures than \(voterCount - 1)."
      problems.append(
        Problem(.evenVoterCount, .info, message).with(command: "kvctl member add ADDRESS")
      )
    }
    let hour: UInt64 = 3_600_000_000_000
    let electionCount = historyEvents.count { $0.kind == .elected && $0.ageNanoseconds < hour }
    if electionCount > 4 {
      let message = "The leader changed \(electionCount) times in the last hour."
      let advice = "Common causes are slow disks, CPU load, and network problems. Check the logs."
      problems.append(Problem(.frequentElections, .info, message, advice: advice))
    }
    return problems
  }
}

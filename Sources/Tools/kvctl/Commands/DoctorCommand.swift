import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl doctor`, which runs health checks and reports problems.
enum DoctorCommand {
  static let command = CLICommand(
    name: "doctor",
    summary: "Diagnose cluster problems",
    help: """
      usage: kvctl doctor

      Checks every node, measures read latency, and prints each problem with a
      suggested fix. Exits with 4 if it finds any.
      """,
    run: run
  )

  /// A detected problem and its suggested fix.
  struct Finding {
    var level = ClusterVerdict.Level.attention
    let title: String
    var detail: String?
    var hint: String?

    var json: JSON {
      .members(
        ("state", .string(level.rawValue)),
        ("finding", .string(title)),
        ("detail", detail.map { .string($0) }),
        ("hint", hint.map { .string($0) })
      )
    }
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await target.run(reportsDelay: false) { (cluster) async throws in
      let response = await cluster.status()
      guard let status = response.status else {
        return target.report(.unreachable(response.failures))
      }
      // The other checks assume a single cluster, so their advice could destroy data.
      if let conflict = response.conflict {
        let detail = """
          Check the endpoints and each node's data directory. Stop the nodes of the cluster that \
          you don't want, and keep their directories. Restart them with the right directory, or \
          with an empty one and replace them. See Docs/operations/MEMBERS.md.
          """
        let finding = Finding(level: .failed, title: conflict, detail: detail)
        printFindings([finding], of: 1, target.format)
        return ExitCode.checkFailed
      }
      let checks = HealthChecks(status, response.failures, target)
      var findings = checks.findings
      var checkCount = checks.checkCount
      // A halted node rejects linearizable reads, and that error would hide the findings.
      if status.leader != nil, !status.nodes.contains(where: { $0.fault == .halted }) {
        checkCount += 1
        if let finding = try await Self.checkReadLatency(cluster) { findings.append(finding) }
      }
      printFindings(findings, of: checkCount, target.format)
      return findings.isEmpty ? ExitCode.success : ExitCode.checkFailed
    }
  }

  /// Times 20 sequential reads and returns a finding if the median exceeds 50 ms.
  private static func checkReadLatency(_ cluster: ClusterClient) async throws -> Finding? {
    var latencies: [Duration] = []
    for _ in 0..<20 {
      let start = ContinuousClock.now
      _ = try await cluster.revision()
      latencies.append(ContinuousClock.now - start)
    }
    let median = latencies.sorted()[latencies.count / 2]
    guard median > .milliseconds(50) else { return nil }
    return Finding(
      title: "Median read latency from this host is \(median.displayText).",
      detail: "Check network latency, node load, and the SYNC column of 'kvctl status'."
    )
  }

  private static func printFindings(_ findings: [Finding], of count: Int, _ format: Format) {
    guard !format.isJSON else {
      let list = JSON.array(findings.map(\.json))
      return Output.line(JSON.members(("findings", list), ("checks", .number(count))))
    }
    let style = Style.standardOutput
    for finding in findings {
      Output.line("\(style(finding.level.color, finding.level.symbol)) \(finding.title)")
      if let detail = finding.detail { Output.line("  \(detail)") }
      if let hint = finding.hint { Output.line("  \(style(.dim, "hint:")) \(hint)") }
    }
    let passedCount = max(0, count - findings.count)
    let mark = style(.green, ClusterVerdict.Level.healthy.symbol)
    Output.line(
      findings.isEmpty
        ? "\(mark) All \(count) checks passed." : "\(mark) \(passedCount) other checks passed."
    )
  }
}

/// The health checks that are computed from node status reports.
private struct HealthChecks {
  typealias Finding = DoctorCommand.Finding

  private(set) var findings: [Finding] = []
  private(set) var checkCount = 0
  private let status: ClusterStatus
  private let target: Target

  init(
    _ status: ClusterStatus,
    _ failures: [RoostError.EndpointFailure],
    _ target: Target
  ) {
    self.status = status
    self.target = target
    record(availability(failures))
    for member in status.members {
      if let finding = fault(of: member) { record(finding) }
    }
    if let finding = waitingNodes { record(finding) }
    record(divergence)
    for warning in status.storageWarnings { record(storage(warning)) }
    record(frequentElections)
    record(evenVoterCount)
    record(missingEndpoint)
    record(plaintextPeers)
    for node in status.nodes {
      record(slowDisk(of: node))
      record(lowDiskSpace(of: node))
      record(damagedFiles(of: node))
      record(openFiles(of: node))
      record(divergedState(of: node))
      record(expiringCertificate(of: node))
    }
  }

  private mutating func record(_ finding: Finding?) {
    checkCount += 1
    if let finding { findings.append(finding) }
  }

  private func availability(_ failures: [RoostError.EndpointFailure]) -> Finding? {
    let verdict = ClusterVerdict(status)
    guard verdict.level != .healthy, status.divergentNodes.isEmpty,
      verdict.finding != status.storageWarnings.first?.finding
    else { return nil }
    let unresponsive = status.unresponsiveMembers.first
    let reason = failures.first { $0.address == unresponsive?.address }?.failure
    return Finding(
      level: verdict.level,
      title: "\(verdict.finding) \(verdict.outlook)",
      detail: reason.map { "\(unresponsive?.address ?? ""): \($0). Check the node's log." },
      hint: unresponsive.flatMap { member in
        let host = member.address.prefix { $0 != ":" }
        guard ["127.0.0.1", "unix", "localhost"].contains(host) else {
          return "ssh \(host) journalctl -u roost -n 20"
        }
        return WholeFile.exists("cluster.sh")
          ? "./cluster.sh restart \(member.id)" : "journalctl -u roost -n 20"
      }
    )
  }

  /// Returns the fix for a member's fault, unless another check already reports it.
  private func fault(of member: MemberSummary) -> Finding? {
    guard let fault = status.fault(of: member) else { return nil }
    var finding = Finding(title: "Node \(member.id) at \(member.address) \(fault.summary).")
    switch fault {
    case .unreachable, .diverged: return nil
    case .lostData where status.leader == nil:
      finding.detail = """
        Replacing it requires a quorum of the other members. If they can't be restarted, run kvd \
        --force-new-cluster on a survivor or restore a backup.
        """
    case .lostData:
      finding.detail = "It is waiting, and can't vote or replicate until it is replaced."
      finding.hint = target.hint("member replace \(member.id)")
    case .replacedData:
      finding.detail = """
        Restart the node with the directory that replaced it, or with an empty one and replace the \
        member again.
        """
    case .otherCluster:
      finding.detail = """
        The two clusters don't replicate to each other. Restart the node with the right data \
        directory, or move this one aside and replace the member.
        """
    case .notReplicating: finding.detail = "Check its log and its connection to the leader."
    case .incompleteLog:
      finding.detail = """
        A leader repairs it. Without one, restore its missing files and restart it. If every log \
        is damaged, run kvd --force-new-cluster --salvage on one node.
        """
    case .diskFull:
      finding.detail =
        "Delete keys, remove other files, or enlarge the disk. Recovery is automatic."
    case .halted:
      let entry = status[member.id]?[.haltedEntry] ?? 0
      finding.detail = "Restart the members with a build that can apply log entry \(entry)."
    case .lagging: finding.detail = "If it doesn't catch up, check its disk and network."
    }
    return finding
  }

  /// The endpoints that are empty and haven't been added, such as after a quorum recovery.
  private var waitingNodes: Finding? {
    let ids = status.nodes.filter(\.members.isEmpty).map(\.node).filter { id in
      !status.members.contains { $0.id == id }
    }
    guard !status.members.isEmpty, !ids.isEmpty else { return nil }
    let names = HumanFormat.list(ids.map { "\($0)" })
    return Finding(
      title: "\(ids.count == 1 ? "Node \(names) is" : "Nodes \(names) are") waiting to be added.",
      hint: target.hint("member add ADDRESS...")
    )
  }

  private var divergence: Finding? {
    let divergent = status.divergentNodes
    guard !divergent.isEmpty else { return nil }
    let names = HumanFormat.list(divergent.map { "\($0)" })
    return Finding(
      level: .failed,
      title: "Nodes \(names) have diverged: their states differ at the same applied index.",
      detail: "Preserve their data directories. If a majority agrees, replace the other nodes. "
        + "Otherwise, remove all members but one, or restore a backup.",
      hint: target.hint("member replace ID ADDRESS")
    )
  }

  private func storage(_ warning: StorageWarning) -> Finding {
    let hint =
      switch warning.cause {
      case .keys: target.hint("tree --size")
      case .leases: target.hint("leases")
      case .alarm: "etcdctl alarm disarm"
      }
    return Finding(
      title: "\(warning.finding) \(warning.outlook)",
      detail: warning.advice
        + (warning.cause == .alarm ? "" : " 'kvctl tree --size' shows the largest prefixes."),
      hint: hint
    )
  }

  private var frequentElections: Finding? {
    let hour: UInt64 = 3_600_000_000_000
    let count = status.historyEvents.filter { $0.kind == .elected && $0.ageNanoseconds < hour }
      .count
    guard count > 4 else { return nil }
    return Finding(
      title: "The leader changed \(count) times in the last hour.",
      detail: "Common causes are slow disks, CPU load, and network problems. Check the node logs.",
      hint: target.hint("status")
    )
  }

  private var evenVoterCount: Finding? {
    let voters = status.members.filter(\.isVoter).count
    guard voters > 0, voters.isMultiple(of: 2) else { return nil }
    return Finding(
      title: "Even number of voters: \(voters) tolerate no more failures than \(voters - 1).",
      hint: target.hint("member add ADDRESS")
    )
  }

  private var plaintextPeers: Finding? {
    guard status.nodes.contains(where: { $0[.acceptsPlaintextPeers] == 1 }) else { return nil }
    return Finding(
      title: "Authentication is enabled, but members can connect without TLS.",
      detail: """
        Any process on this machine can pose as a member and bypass authentication. Require TLS \
        on every node; see Docs/operations/TLS.md.
        """
    )
  }

  private var missingEndpoint: Finding? {
    let endpoints = target.configuration.endpoints
    let missing = status.members.filter { member in !endpoints.contains(member.address) }
    // A single endpoint is assumed to be deliberate rather than an outdated member list.
    guard endpoints.count > 1, missing.count == 1, let member = missing.first,
      let name = target.name
    else { return nil }
    let addresses = status.members.map(\.address).joined(separator: ",")
    return Finding(
      title: "The saved cluster is missing node \(member.id) at \(member.address).",
      hint: "kvctl cluster add \(name) \(addresses)"
    )
  }

  private func slowDisk(of node: NodeStatus) -> Finding? {
    guard let latency = node.durations[.diskSync]?.quantile(permille: 990), latency > 100_000_000
    else { return nil }
    let otherLatencies = status.nodes.filter { $0.node != node.node }
      .compactMap { $0.durations[.diskSync]?.quantile(permille: 990) }
    let bestLatency = otherLatencies.min()
    let isOutlier = bestLatency.map { latency > 10 * $0 } ?? false
    return Finding(
      title: "Node \(node.node)'s disk is slow: p99 fsync latency is \(HumanFormat.time(latency)).",
      detail: isOutlier
        ? """
        The fastest node's p99 is \(HumanFormat.time(bestLatency ?? 0)). Consider making that node \
        the leader.
        """
        : nil,
      hint: isOutlier ? target.hint("member priority \(node.node) 0") : nil
    )
  }

  private func lowDiskSpace(of node: NodeStatus) -> Finding? {
    guard let free = node.fields[StatusField.diskFreeBytes.rawValue], free < 2_000_000_000 else {
      return nil
    }
    return Finding(
      title: "Node \(node.node)'s disk has \(HumanFormat.bytes(free)) left.",
      detail: """
        Delete keys, remove other files, or enlarge the disk. Writes that add data are rejected \
        once a majority has no room for its next snapshot.
        """
    )
  }

  private func damagedFiles(of node: NodeStatus) -> Finding? {
    let count = node[.corruptFiles]
    guard count > 0 else { return nil }
    return Finding(
      title: "Node \(node.node) has \(count) corrupt or missing \(count == 1 ? "file" : "files").",
      detail: """
        Keep it running: it repairs its files from memory and its peers. If this persists, check \
        its log and its free disk space.
        """
    )
  }

  private func openFiles(of node: NodeStatus) -> Finding? {
    let (open, limit) = (node[.openFiles], node[.openFileLimit])
    guard limit > 0, open * 10 > limit * 8 else { return nil }
    return Finding(
      title: "Node \(node.node) has \(open) of \(limit) files open and may soon reject clients.",
      detail: "Raise its limit (LimitNOFILE, ulimit -n) and restart it."
    )
  }

  private func divergedState(of node: NodeStatus) -> Finding? {
    guard node[.hasDiverged] == 1 else { return nil }
    return Finding(
      level: .failed,
      title: "Node \(node.node) has diverged from the cluster and is not serving requests.",
      detail: "It recovers automatically from the leader's snapshot. Check its disk and memory."
    )
  }

  private func expiringCertificate(of node: NodeStatus) -> Finding? {
    guard let expiry = node.fields[StatusField.certificateExpiry.rawValue], expiry > 0,
      let start = node.fields[StatusField.startTime.rawValue]
    else { return nil }
    let now = start + node.uptimeNanoseconds / 1_000_000_000
    let remainingSeconds = expiry - min(expiry, now)
    guard remainingSeconds < 14 * 86_400 else { return nil }
    return Finding(
      level: remainingSeconds == 0 ? .failed : .attention,
      title: remainingSeconds == 0
        ? "The certificate of node \(node.node) has expired."
        : """
        The certificate of node \(node.node) expires in \
        \(HumanFormat.time(remainingSeconds * 1_000_000_000)).
        """
    )
  }
}

import RoostCLI
import RoostBase
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl doctor`: looks at everything that an operator should, and shows what is wrong.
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

  /// What is wrong, and what to do.
  struct Finding {
    var level = ClusterVerdict.Level.attention
    let title: String
    var detail: String?
    var hint: String?

    var json: JSON {
      .members(
        ("state", .text(level.rawValue)),
        ("finding", .text(title)),
        ("detail", detail.map { .text($0) }),
        ("hint", hint.map { .text($0) })
      )
    }
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await target.run(isShort: false) { (cluster) async throws in
      let answer = await cluster.status()
      guard let status = answer.status else {
        return target.report(.unreachable(answer.failures))
      }
      let examination = HealthChecks(status, answer.failures, target)
      var findings = examination.findings
      var checkCount = examination.checkCount
      if status.leader != nil {
        checkCount += 1
        if let slow = try await Self.measure(cluster) { findings.append(slow) }
      }
      printFindings(findings, of: checkCount, target.format)
      return findings.isEmpty ? ExitCode.success : ExitCode.no
    }
  }

  /// Reads some keys one after another; who waits long for each is far away, or asks a busy cluster.
  private static func measure(_ cluster: Cluster) async throws -> Finding? {
    var times: [Duration] = []
    for _ in 0..<20 {
      let start = ContinuousClock.now
      _ = try await cluster.revision()
      times.append(ContinuousClock.now - start)
    }
    let median = times.sorted()[times.count / 2]
    guard median > .milliseconds(50) else { return nil }
    return Finding(
      title: "A read takes \(median.displayText) from here.",
      detail: "The nodes are far away or busy: compare SYNC in kvctl status, and the network."
    )
  }

  private static func printFindings(_ findings: [Finding], of count: Int, _ format: Format) {
    guard !format.isJSON else {
      let list = JSON.list(findings.map(\.json))
      return Output.line(JSON.members(("findings", list), ("checks", .number(count))))
    }
    let style = Style.standardOutput
    for finding in findings {
      Output.line("\(style(finding.level.color, finding.level.mark)) \(finding.title)")
      if let detail = finding.detail { Output.line("  \(detail)") }
      if let hint = finding.hint { Output.line("  \(style(.dim, "hint:")) \(hint)") }
    }
    let fine = max(0, count - findings.count)
    let mark = style(.green, ClusterVerdict.Level.fine.mark)
    Output.line(
      findings.isEmpty
        ? "\(mark) All \(count) checks are fine." : "\(mark) \(fine) other checks are fine."
    )
  }
}

/// What can be seen in the nodes' own reports.
private struct HealthChecks {
  typealias Finding = DoctorCommand.Finding

  private(set) var findings: [Finding] = []
  private(set) var checkCount = 0
  private let status: ClusterStatus
  private let target: Target

  init(
    _ status: ClusterStatus,
    _ failures: [ClientError.EndpointFailure],
    _ target: Target
  ) {
    self.status = status
    self.target = target
    check(availability(failures))
    for member in status.members {
      if let finding = fault(of: member) { check(finding) }
    }
    check(divergence)
    check(elections)
    check(votes)
    check(unknownMember)
    for node in status.nodes {
      check(slowDisk(of: node))
      check(fullDisk(of: node))
      check(openFiles(of: node))
      check(wrongState(of: node))
      check(certificate(of: node))
    }
  }

  private mutating func check(_ finding: Finding?) {
    checkCount += 1
    if let finding { findings.append(finding) }
  }

  private func availability(_ failures: [ClientError.EndpointFailure]) -> Finding? {
    let verdict = ClusterVerdict(status)
    guard verdict.level != .fine, status.divergentNodes.isEmpty else { return nil }
    let silent = status.unresponsiveMembers.first
    let reason = failures.first { $0.address == silent?.address }?.failure
    return Finding(
      level: verdict.level,
      title: "\(verdict.finding) \(verdict.outlook)",
      detail: reason.map { "\(silent?.address ?? ""): \($0). Its log says why." },
      hint: silent.flatMap { member in
        let host = member.address.prefix { $0 != ":" }
        return ["127.0.0.1", "unix", "localhost"].contains(host)
          ? "./cluster.sh restart \(member.id)" : "ssh \(host) journalctl -u roost -n 20"
      }
    )
  }

  /// Returns the fix for a member's fault, unless another check already reports it.
  private func fault(of member: MemberSummary) -> Finding? {
    guard let fault = status.fault(of: member) else { return nil }
    var finding = Finding(title: "Node \(member.id) at \(member.address) \(fault.summary).")
    switch fault {
    case .unreachable, .diverged: return nil
    case .lostData:
      finding.detail = "It can't vote or replicate. Remove it, then add it as a new member."
      finding.hint = ["member remove \(member.id)", "member add \(member.address)"]
        .map { target.hint($0) }.joined(separator: " && ")
    case .notReplicating: finding.detail = "Check its log and its connection to the leader."
    case .incompleteLog:
      finding.detail =
        "A leader repairs it. Without one, put back its missing files and restart it."
    case .diskFull: finding.detail = "Free up disk space. Replication resumes automatically."
    case .lagging: finding.detail = "If it doesn't catch up, check its disk and network."
    }
    return finding
  }

  private var divergence: Finding? {
    let divergent = status.divergentNodes
    guard !divergent.isEmpty else { return nil }
    let names = HumanFormat.list(divergent.map { "\($0)" })
    return Finding(
      level: .failed,
      title: "Nodes \(names) have applied the same entries and hold different states.",
      detail: "Keep their directories. Replace the one that is wrong by an empty one.",
      hint: target.hint("member replace ID ADDRESS")
    )
  }

  private var elections: Finding? {
    let hour: UInt64 = 3_600_000_000_000
    let count = status.historyEvents.filter { $0.kind == .elected && $0.ageNanoseconds < hour }
      .count
    guard count > 4 else { return nil }
    return Finding(
      title: "The leader changed \(count) times in the last hour.",
      detail: "Slow disks, busy processors and bad networks do that; the nodes' logs say why.",
      hint: target.hint("status")
    )
  }

  private var votes: Finding? {
    let voters = status.members.filter(\.isVoter).count
    guard voters > 0, voters.isMultiple(of: 2) else { return nil }
    return Finding(
      title: "\(voters) nodes vote: as many failures are survived with \(voters - 1).",
      hint: target.hint("member add ADDRESS")
    )
  }

  private var unknownMember: Finding? {
    let known = target.configuration.endpoints
    let missing = status.members.filter { member in !known.contains(member.address) }
    // Whoever names one node to ask does not mean a list.
    guard known.count > 1, missing.count == 1, let member = missing.first, let name = target.name
    else { return nil }
    let all = status.members.map(\.address).joined(separator: ",")
    return Finding(
      title: "Your list of clusters lacks node \(member.id) at \(member.address).",
      hint: "kvctl cluster add \(name) \(all)"
    )
  }

  private func slowDisk(of node: NodeStatus) -> Finding? {
    guard let slow = node.durations[.diskSync]?.quantile(permille: 990), slow > 100_000_000
    else { return nil }
    let others = status.nodes.filter { $0.node != node.node }
      .compactMap { $0.durations[.diskSync]?.quantile(permille: 990) }
    let best = others.min()
    let isAlone = best.map { slow > 10 * $0 } ?? false
    return Finding(
      title: "Node \(node.node)'s disk is slow: 1 in 100 syncs takes \(HumanFormat.time(slow)).",
      detail: isAlone
        ? "On another node it is \(HumanFormat.time(best ?? 0)). Let that one lead." : nil,
      hint: isAlone ? target.hint("member priority \(node.node) 0") : nil
    )
  }

  private func fullDisk(of node: NodeStatus) -> Finding? {
    guard let free = node.fields[StatusField.diskFreeBytes.rawValue], free < 2_000_000_000 else {
      return nil
    }
    return Finding(
      title: "Node \(node.node)'s disk has \(HumanFormat.bytes(free)) left.",
      detail: "Once it is full, that node takes no more writes until there is room."
    )
  }

  private func openFiles(of node: NodeStatus) -> Finding? {
    let (open, limit) = (node[.openFiles], node[.openFileLimit])
    guard limit > 0, open * 10 > limit * 8 else { return nil }
    return Finding(
      title: "Node \(node.node) has \(open) of \(limit) files open: new clients are refused soon.",
      detail: "Raise its limit (LimitNOFILE, ulimit -n) and start it again."
    )
  }

  private func wrongState(of node: NodeStatus) -> Finding? {
    guard node[.hasDiverged] == 1 else { return nil }
    return Finding(
      level: .failed,
      title: "Node \(node.node) holds another state than the others, and serves nobody.",
      detail: "It gets a snapshot from the leader by itself. Watch its disk and its memory."
    )
  }

  private func certificate(of node: NodeStatus) -> Finding? {
    guard let end = node.fields[StatusField.certificateExpiry.rawValue], end > 0,
      let start = node.fields[StatusField.startTime.rawValue]
    else { return nil }
    let now = start + node.uptimeNanoseconds / 1_000_000_000
    let left = end - min(end, now)
    guard left < 14 * 86_400 else { return nil }
    return Finding(
      level: left == 0 ? .failed : .attention,
      title: left == 0
        ? "The certificate of node \(node.node) has expired."
        : "The certificate of node \(node.node) expires in \(HumanFormat.time(left * 1_000_000_000))."
    )
  }
}

import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl status`.
enum StatusCommand {
  static let command = CLICommand(
    name: "status",
    summary: "Show cluster health",
    help: """
      usage: kvctl status

      Shows the cluster's health and fault tolerance, then each node's replication
      lag, median fsync latency, memory use, and free disk space.

      When piped, prints these columns without a header: node, address, role, behind,
      sync, memory, disk free, up. A node that is down shows the reason instead, and a
      node that can't replicate has an extra column with the cause.

      Exits with 0 if a leader is serving, 1 if nodes have diverged or belong to
      separate clusters, 5 if no node responds, 6 if there is no leader or too few
      voters are available, or 11 if you lack the 'look' permission.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await target.run(reportsDelay: false) { (cluster) async throws in
      let response = await cluster.status()
      guard let status = response.status else { return reportUnreachable(response, target) }
      if let conflict = response.conflict {
        var diagnostic = Diagnostic(conflict)
        diagnostic.hint = target.hint("doctor")
        diagnostic.emit(asJSON: target.format.isJSON)
        return ExitCode.failed
      }
      let verdict = ClusterVerdict(status)
      if target.format == .json {
        Output.line(ClusterReport(status).json)
      } else {
        if target.format == .table { printVerdict(verdict, status) }
        printNodes(response, status, target.format)
        if target.format == .table {
          printTotals(status)
          if verdict.level != .healthy { Diagnostic.hint(target.hint("doctor")) }
        } else if status.members.isEmpty {
          Diagnostic.note("\(verdict.finding) \(verdict.outlook)")
        }
      }
      if !status.divergentNodes.isEmpty { return ExitCode.failed }
      return verdict.level == .failed ? ExitCode.noQuorum : ExitCode.success
    }
  }

  private static func reportUnreachable(_ response: ClusterStatusResult, _ target: Target) -> Int32
  {
    let error = RoostError.unreachable(response.failures)
    if target.format == .tsv, error.code == .unreachable {
      var rows = Rows([], target.format)
      for failure in response.failures {
        let reason = failure.failure ?? "no response"
        rows.add([.text("-"), .text(failure.address), .text("down"), .text(reason)], .null)
      }
      rows.finish("nodes")
    }
    return target.report(error)
  }

  private static func printVerdict(_ verdict: ClusterVerdict, _ status: ClusterStatus) {
    let style = Style.standardOutput
    Output.line("\(style(verdict.level.color, verdict.finding)) \(verdict.outlook)")
    if let leader = status.leader {
      let electionTime = LocalTime.text(nanosecondsAgo: leader[.leaderNanoseconds])
      // Use only the last five seconds of samples, so that the rates reflect the current load.
      let recentSamples = status.nodes.flatMap(\.samples).filter { $0.ageMilliseconds < 5000 }
      let writesPerSecond = recentSamples.map { UInt64($0.writes) }.reduce(0, +) / 5
      let p99Microseconds = recentSamples.map { UInt64($0.p99Microseconds) }.max() ?? 0
      let loadSummary =
        writesPerSecond == 0
        ? ""
        : """
         \(HumanFormat.count(writesPerSecond)) writes/s, p99 latency \
        \(HumanFormat.time(p99Microseconds * 1000)).
        """
      Output.line(
        """
        Node \(leader.node) has been leader since \(electionTime), term \
        \(leader.term).\(loadSummary)
        """
      )
    }
    Output.line("")
  }

  private static func printNodes(
    _ response: ClusterStatusResult,
    _ status: ClusterStatus,
    _ format: Format
  ) {
    let headers = ["NODE", "ADDRESS", "ROLE", "BEHIND", "SYNC", "MEMORY", "DISK FREE", "UP"]
    var rows = Rows(headers, format)
    let descriptions = ClusterReport(status).nodes
    for (member, json) in zip(status.members, descriptions) {
      guard let node = status[member.id] else {
        let reason = response.failures.first { $0.address == member.address }?.failure
        let timeSinceContact = status.leader?.members.first { $0.id == member.id }?
          .nanosecondsSinceContact
        let downtime =
          timeSinceContact.flatMap { $0 == .max ? nil : " for \(HumanFormat.time($0))" } ?? ""
        let text = format == .table ? "down\(downtime): \(reason ?? "no response")" : "down"
        let reasonColumn: [Field] = format == .table ? [] : [.text(reason ?? "no response")]
        rows.add([.text("\(member.id)"), .text(member.address), .text(text)] + reasonColumn, json)
        continue
      }
      let syncLatency = node.durations[.diskSync]?.quantile(permille: 500)
      let fault = format == .tsv ? status.fault(of: member) : nil
      let faultColumn = fault.map { [Field.text($0.summary)] } ?? []
      rows.add(
        [
          .text("\(member.id)"), .text(member.address), .text(ClusterReport.name(for: node.role)),
          json["behind"]?.unsigned.map { .number($0) } ?? .none,
          syncLatency.map { .time($0) } ?? .none,
          size(.residentBytes, of: node), size(.diskFreeBytes, of: node),
          .time(node.uptimeNanoseconds),
        ] + faultColumn,
        json
      )
    }
    rows.finish("nodes")
  }

  private static func size(_ field: StatusField, of node: NodeStatus) -> Field {
    node.fields[field.rawValue].map { .size($0) } ?? .none
  }

  private static func printTotals(_ status: ClusterStatus) {
    guard let node = status.leader ?? status.nodes.first else { return }
    defer {
      let headline = ClusterVerdict(status).finding
      for warning in status.storageWarnings where warning.finding != headline {
        Output.line("\(warning.finding) \(warning.outlook)")
      }
    }
    let heldCount = node[.heldLocks]
    let locks = "\(HumanFormat.count(heldCount)) \(heldCount == 1 ? "lock" : "locks") held"
    Output.line(
      """

      \(ExportCommand.formatKeyCount(Int(clamping: node[.keys]))), \
      \(HumanFormat.bytes(node[.stateBytes])). \(locks), \
      \(HumanFormat.count(node[.waitingAcquires])) waiting.
      """
    )
  }
}

/// Implements `kvctl clients`.
enum ClientsCommand {
  static let command = CLICommand(
    name: "clients",
    aliases: ["sessions"],
    summary: "List client sessions",
    help: """
      usage: kvctl clients

      Lists each session with its remaining TTL, the number of locks it holds or waits
      for, and the number of attached keys. 'kvctl leases SESSION' lists the keys.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await target.run { (cluster) async throws in
      var rows = Rows(["CLIENT", "LOCKS", "KEYS", "EXPIRES IN", "SESSION"], target.format)
      var cursor: UInt64 = 0
      while case .sessions(let page) = try await cluster.inspect(
        .sessions(after: cursor, limit: 250)
      ),
        let lastSession = page.last
      {
        cursor = lastSession.id.rawValue
        for session in page {
          rows.add(
            [
              .bytes(session.label), .number(session.lockRequestCount), .number(session.keyCount),
              .milliseconds(session.remaining), .text("\(session.id)"),
            ],
            JSONReport.describe(session)
          )
        }
      }
      rows.finish("sessions")
      if rows.count == 0, target.format == .table { Diagnostic.note("no client sessions") }
      return ExitCode.success
    }
  }
}

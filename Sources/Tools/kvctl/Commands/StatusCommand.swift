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

      Shows the cluster's health and fault tolerance, then each node's version,
      replication lag, median fsync latency, memory use, and free disk space.

      When piped, prints these columns without a header: node, address, role,
      version, lag, fsync, memory, disk free, uptime. A node that is unreachable shows
      the reason instead, and one that can't replicate has the cause as a last column.

      Exits with 0 if a leader is serving, 1 if nodes have diverged or belong to
      separate clusters, 5 if no node responds, 6 if there is no leader or too few
      voters are available, or 11 if you lack the 'monitor' permission.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    try arguments.finish()
    return await target.run(reportsDelay: false) { (cluster) async throws in
      let diagnosis = try await target.diagnose(cluster)
      let isSplit = diagnosis.problems.contains {
        [.separateClusters, .diverged].contains($0.code)
      }
      if target.format.isJSON {
        Output.line(diagnosis.json)
      } else if target.format == .table {
        printHeadline(diagnosis)
        printNodes(diagnosis, .table)
        printTotals(diagnosis)
        if diagnosis.severity != nil { Diagnostic.hint(target.hint("doctor")) }
      } else {
        printNodes(diagnosis, target.format)
        if isSplit || !diagnosis.isAvailable {
          Diagnostic.note("\(diagnosis.summary) \(diagnosis.impact)")
        }
      }
      return isSplit
        ? ExitCode.failed : diagnosis.isAvailable ? ExitCode.success : ExitCode.noQuorum
    }
  }

  private static func printHeadline(_ diagnosis: Diagnosis) {
    let color = diagnosis.mainProblem?.severity.color ?? .green
    Output.line("\(Style.standardOutput(color, diagnosis.summary)) \(diagnosis.impact)")
    let rates = RequestRates(diagnosis.cluster).text
    guard let leader = diagnosis.cluster.leader else { return Output.line(rates + "\n") }
    let time = LocalTime.text(nanosecondsAgo: leader[.leaderNanoseconds])
    Output.line(
      "Node \(leader.node) has been leader since \(time), term \(leader.term). \(rates)\n"
    )
  }

  private static func printNodes(_ diagnosis: Diagnosis, _ format: Format) {
    let headers = [
      "NODE", "ADDRESS", "ROLE", "VERSION", "LAG", "FSYNC", "MEMORY", "DISK FREE", "UPTIME",
    ]
    var rows = Rows(headers, format)
    for node in diagnosis.nodes {
      var row: [Field] = [.text("\(node.id)"), .text(node.address)]
      if let status = node.status {
        row += [
          .text(node.role), .text(status.version), node.lag.map(Field.number) ?? .none,
          node.syncLatency.map(Field.time) ?? .none, node[.residentBytes].map(Field.size) ?? .none,
          node[.diskFreeBytes].map(Field.size) ?? .none, .time(status.uptimeNanoseconds),
        ]
        if format == .tsv, let fault = node.fault { row.append(.text(fault.summary)) }
      } else {
        let reason = node.failure ?? (node.fault == nil ? "not among the endpoints" : "no response")
        let duration = node.silence.map { " for \(HumanFormat.time($0))" } ?? ""
        row +=
          format == .table
          ? [.text("\(node.role)\(duration): \(reason)")] : [.text(node.role), .text(reason)]
      }
      rows.add(row, node.json)
    }
    rows.finish("nodes")
  }

  /// Prints the size of the data, and the problems that the headline and the table don't show.
  private static func printTotals(_ diagnosis: Diagnosis) {
    var lines =
      diagnosis.cluster.dataSource.map { node in
        [
          """
          \(HumanFormat.count(node[.keys], "key")), \(HumanFormat.bytes(node[.stateBytes])). \
          \(HumanFormat.count(node[.heldLocks], "lock")) held, \
          \(HumanFormat.count(node[.waitingAcquires])) waiting.
          """
        ]
      } ?? []
    let headline = diagnosis.summary + diagnosis.impact
    for problem in diagnosis.problems
    where problem.severity != .info && problem.code != .memberUnreachable
      && !headline.contains(problem.message)
    {
      lines.append([problem.message, problem.impact].compactMap(\.self).joined(separator: " "))
    }
    if !lines.isEmpty { Output.line("\n" + lines.joined(separator: "\n")) }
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

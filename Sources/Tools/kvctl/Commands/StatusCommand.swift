import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl status`.
enum StatusCommand {
  static let command = CLICommand(
    "status",
    summary: "Show cluster health",
    help: """
      Shows the cluster's health and fault tolerance, then each node's version,
      replication lag, median fsync latency, memory use, free disk space, and uptime.

      When piped, prints these columns without a header: node, address, role,
      version, lag, fsync, memory, disk free, uptime, and the reason that the node is
      unreachable or can't replicate. Columns that don't apply are empty.

      Exits with 0 if a leader is serving, 1 if nodes have diverged or belong to
      separate clusters, 5 if no node responds, 6 if there is no leader or too few
      voters are available, or 11 if you lack the 'monitor' permission.
      """,
    .remote(run)
  )

  private static func run(_: inout Arguments, _ target: Target) async throws -> Report {
    let diagnosis = try await target.diagnose(ClusterClient(target.configuration))
    let isSplit = diagnosis.problems.contains { [.separateClusters, .diverged].contains($0.code) }
    var report = Report(diagnosis.json)
    report.exitCode =
      isSplit ? ExitCode.failed : diagnosis.isAvailable ? ExitCode.success : ExitCode.noQuorum
    guard report.json == nil else { return report }
    report.lines = headline(diagnosis)
    report.rows = nodes(diagnosis)
    report.footer = totals(diagnosis)
    if Output.format == .table {
      if diagnosis.severity != nil { report.hint = target.hint("doctor") }
    } else if report.exitCode != ExitCode.success {
      report.notes = ["\(diagnosis.summary) \(diagnosis.impact)"]
    }
    return report
  }

  private static func headline(_ diagnosis: Diagnosis) -> [String] {
    let color = diagnosis.mainProblem?.severity.color ?? .green
    var leadership = ""
    if let leader = diagnosis.cluster.leaderID, let witness = diagnosis.cluster.leaderWitness {
      let time = LocalTime.text(nanosecondsAgo: witness[.leaderNanoseconds])
      leadership = "Node \(leader) has been leader since \(time), term \(witness.term). "
    }
    return [
      "\(Style.standardOutput(color, diagnosis.summary)) \(diagnosis.impact)",
      leadership + RequestRates(diagnosis.cluster).text, "",
    ]
  }

  private static func nodes(_ diagnosis: Diagnosis) -> Rows {
    let format = Output.format
    let headers = ["NODE", "ADDRESS", "ROLE", "VERSION", "LAG", "FSYNC", "MEMORY", "DISK", "UP"]
    var rows = Rows("nodes", headers)
    for node in diagnosis.nodes {
      var row: [Field] = [.text("\(node.id)"), .text(node.address)]
      if let status = node.status {
        row += [
          .text(node.role), .text(status.version), node.lag.map(Field.number) ?? .none,
          node.syncLatency.map(Field.time) ?? .none, node[.residentBytes].map(Field.size) ?? .none,
          node[.diskFreeBytes].map(Field.size) ?? .none, .time(status.uptimeNanoseconds),
        ]
        if format == .tsv { row.append(.text(node.fault?.summary ?? "")) }
      } else {
        let absence = node.fault == nil ? "not among the endpoints" : "no response"
        let reason = node.failure ?? (node.isLate ? "status is late" : absence)
        let duration = node.silence.map { " for \(HumanFormat.time($0))" } ?? ""
        row +=
          format == .table
          ? [.text("\(node.role)\(duration): \(reason)")]
          : [.text(node.role)] + headers.dropFirst(3).map { _ in Field.none } + [.text(reason)]
      }
      rows.add(row, node.json)
    }
    return rows
  }

  /// Returns the size of the data, and the problems that the headline and the table don't show.
  private static func totals(_ diagnosis: Diagnosis) -> [String] {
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
    return lines.isEmpty ? [] : [""] + lines
  }
}

import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl doctor`, which prints every problem in the diagnosis with its fix.
enum DoctorCommand {
  static let command = CLICommand(
    "doctor",
    summary: "Diagnose cluster problems",
    help: """
      Checks every node, measures read latency, and prints each problem with a
      suggested fix. Exits with 4 if any is a warning or critical.
      """,
    .remote(run)
  )

  private static func run(_: inout Arguments, _ target: Target) async throws -> Report {
    try await target.run(reportsDelay: false) { cluster in
      var diagnosis = try await target.diagnose(cluster)
      // Reads fail on a cluster with worse problems, and that error would hide them.
      if diagnosis.mainProblem == nil, let problem = try await checkReadLatency(cluster) {
        diagnosis.add(problem)
      }
      var report = Report(diagnosis.json, text(of: diagnosis))
      if diagnosis.severity != nil { report.exitCode = ExitCode.checkFailed }
      return report
    }
  }

  /// Times up to 20 sequential reads, and returns a problem if they time out or take over 50 ms.
  private static func checkReadLatency(_ cluster: ClusterClient) async throws -> Problem? {
    let advice = "Check the network and the nodes' load."
    var latencies: [Duration] = []
    while latencies.count < 20, latencies.reduce(.zero, +) < .seconds(2) {
      let start = ContinuousClock.now
      do { _ = try await cluster.revision() } catch let error as RoostError
        where error.code == .timedOut
      {
        let message = "A read from this host timed out."
        let cause = "Reads wait for the large writes ahead of them."
        return Problem(.slowReads, .warning, message, advice: "\(cause) \(advice)")
      }
      latencies.append(ContinuousClock.now - start)
    }
    let median = latencies.sorted()[latencies.count / 2]
    guard median > .milliseconds(50) else { return nil }
    let message = "Median read latency from this host is \(median.displayText)."
    return Problem(.slowReads, .info, message, advice: advice)
  }

  private static func text(of diagnosis: Diagnosis) -> String {
    let style = Style.standardOutput
    let mark = style(.green, Style.successSymbol)
    var lines: [String] = []
    var previousImpact: String?
    for problem in diagnosis.problems {
      let impact = problem.impact.flatMap { $0 == previousImpact ? nil : " " + $0 } ?? ""
      previousImpact = problem.impact
      let symbol = style(problem.severity.color, problem.severity.symbol)
      lines.append("\(symbol) \(problem.message)\(impact)")
      if let advice = problem.advice { lines.append("  \(advice)") }
      if let command = problem.command { lines.append("  \(style(.dim, "hint:")) \(command)") }
    }
    if diagnosis.mainProblem == nil {
      let result = diagnosis.problems.isEmpty ? "No problems found. " : ""
      lines.append("\(mark) \(result)\(diagnosis.summary) \(diagnosis.impact)")
    }
    return lines.joined(separator: "\n")
  }
}

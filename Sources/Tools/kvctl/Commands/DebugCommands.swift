import RoostBase
import RoostCLI
import RoostClient
import RoostDisk
import RoostPlatform

/// Implements `kvctl debug`.
enum DebugCommands {
  static let noun = CLICommand(
    "debug",
    summary: "Inspect a data directory or a request, or generate load",
    .verbs([
      CLICommand(
        "debug journal check|dump DIR",
        help: """
          'check' validates a data directory as a node does at startup. 'dump' prints
          every record. Both are read-only, and the node must be stopped.

          Exit codes of 'check':
            0  the journal is valid
            1  a node cannot start from this directory
            8  a crash tore the last, unacknowledged write; startup will truncate it
            9  the journal is corrupt
          """,
        .local(journal)
      ),
      CLICommand(
        "debug outcome SESSION SEQUENCE",
        help: """
          Looks up a request by the session and sequence number in the client's error, and
          prints one of:

            executed   the request took effect
            refused    the request was rejected and had no effect
            aborted    the request was not executed and now never will be
            waiting    the request is waiting for a lock
            forgotten  the outcome is no longer known (exit code 7)
          """,
        .remote(outcome)
      ),
      WorkloadCommand.command,
    ])
  )

  private static func journal(_ arguments: inout Arguments) async throws -> Report {
    let isDump = try arguments.next("check|dump") == "dump"
    let directory = DataDirectory(at: try arguments.next("DIR"))
    var lines: [String] = []
    let verdict =
      isDump
      ? directory.dump(
        line: { Report(.members(("line", .string($0))), $0).print() },
        progress: didOpen
      )
      : directory.check(line: { lines.append($0) }, progress: didOpen)
    let (name, exitCode) =
      switch verdict {
      case .valid: ("valid", ExitCode.success)
      case .tornTail: ("tornTail", ExitCode.tornTail)
      case .damaged: ("corrupted", ExitCode.corrupted)
      case .refused: throw Diagnostic("cannot read the data directory", details: lines)
      }
    var report = Report(
      .members(("state", .string(name)), ("lines", isDump ? nil : .strings(lines)))
    )
    report.lines = lines
    report.exitCode = exitCode
    return report
  }

  private static func didOpen(_ file: String) { Output.note("reading \(file)") }

  private static func outcome(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let session = try arguments.nextNumber("SESSION")
    let request = ClientRequestID(session: session, sequence: try arguments.nextNumber("SEQUENCE"))
    let outcome = try await target.run { try await $0.outcome(of: request) }
    let (name, reason): (String, String?) =
      switch outcome {
      case .executed: ("executed", nil)
      case .refused(let rejection): ("refused", "\(rejection)")
      case .aborted: ("aborted", nil)
      case .waiting: ("waiting", nil)
      case .forgotten: ("forgotten", nil)
      }
    var report = Report(
      .members(("outcome", .string(name)), ("detail", reason.map { .string($0) })),
      name
    )
    report.notes = reason.map { [$0] } ?? []
    if outcome == .forgotten { report.exitCode = ExitCode.unknownOutcome }
    return report
  }
}

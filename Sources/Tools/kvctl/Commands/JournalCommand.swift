import RoostCLI
import RoostDisk
import RoostPlatform

/// Implements `kvctl journal`, which inspects a data directory offline without modifying it.
enum JournalCommand {
  static let command = CLICommand(
    name: "journal",
    summary: "Inspect a stopped node's data directory",
    argumentKinds: [.oneOf(["check", "dump"]), .file],
    help: """
      usage: kvctl journal check PATH
             kvctl journal dump PATH

      'check' validates the data directory as a node does at startup. 'dump' prints
      every record. Both are read-only, and the node must be stopped.

      Exit codes of 'check':
        0  the journal is valid
        1  a node cannot start from this directory
        8  a crash tore the last, unacknowledged write; startup will truncate it
        9  the journal is corrupt
      """,
    usesCluster: false,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let action = try arguments.next("check or dump")
    let path = try arguments.next("PATH")
    try arguments.finish()
    let directory = DataDirectory(at: path)
    switch action {
    case "check":
      return exitCode(of: directory.check(line: { Output.line($0) }, progress: reportProgress))
    case "dump":
      return exitCode(of: directory.dump(line: { Output.line($0) }, progress: reportProgress))
    default:
      throw UsageError("unknown subcommand 'journal \(action)'", hint: "kvctl help journal")
    }
  }

  /// Prints progress to standard error so that the report can be piped.
  private static func reportProgress(_ file: String) { Process.printError("reading \(file)") }

  private static func exitCode(of verdict: DataDirectory.Verdict) -> Int32 {
    switch verdict {
    case .valid: ExitCode.success
    case .tornTail: ExitCode.tornTail
    case .damaged: ExitCode.corrupted
    case .refused: ExitCode.failed
    }
  }
}

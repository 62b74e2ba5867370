import RoostDisk
import RoostPlatform

/// Implements `kvctl journal`: a data directory as a start would find it, without a server and without changing it.
enum JournalCommand {
  static let command = Command(
    name: "journal",
    summary: "look at the files of a node that does not run",
    words: [.one(["check", "dump"]), .file],
    help: """
      usage: kvctl journal check PATH
             kvctl journal dump PATH

      check reads the data directory at PATH as a node's start would, and says what it
      finds. Exit code 0: all is sound; 8: the last write was cut by a crash (a start
      cuts it off; nobody was promised it); 9: something is not as it was written; 1:
      no node could start with it. dump prints what stands in the files, record by
      record. The node must not run. Nothing is changed.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let action = try arguments.next("check or dump", of: "journal")
    let path = try arguments.next("PATH", of: "journal")
    try arguments.finish("journal")
    let directory = DataDirectory(at: path)
    switch action {
    case "check":
      return exitCode(of: directory.check(line: { Output.line($0) }, progress: tellProgress))
    case "dump":
      return exitCode(of: directory.dump(line: { Output.line($0) }, progress: tellProgress))
    default:
      throw UsageError("journal knows check and dump, not \(action)", hint: "kvctl help journal")
    }
  }

  /// For somebody who waits at a terminal; standard error, so that the report can be piped.
  private static func tellProgress(_ file: String) { Process.complain("reading \(file)") }

  private static func exitCode(of verdict: DataDirectory.Verdict) -> Int32 {
    switch verdict {
    case .sound: ExitCode.done
    case .tornTail: ExitCode.tornTail
    case .damaged: ExitCode.damaged
    case .refused: ExitCode.failed
    }
  }
}

import RoostCLI
import RoostClient

/// Implements `kvctl skip`.
enum SkipCommand {
  static let command = CLICommand(
    name: "skip",
    summary: "Skip a command that crashes an application",
    help: """
      usage: kvctl skip ENTRY

      Skips the state machine command in log entry ENTRY, before which the members of
      an embedded cluster are halted. Every member must be running. Exits with 4 if a
      member has or may have applied the command.
      """,
    options: [.yes],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let assumeYes = arguments.flag("yes")
    let entry = try arguments.nextNumber("ENTRY")
    try arguments.finish()
    let prompt = "No member will ever apply the command in log entry \(entry). Continue?"
    guard try ConfirmationPrompt.confirm(prompt, assumeYes: assumeYes) else {
      return ExitCode.checkFailed
    }
    return await target.run(reportsDelay: false) { (cluster) async throws in
      do {
        try await cluster.admin.skipCommand(inEntry: entry)
      } catch let error as ClientError where error.code == .skipRefused {
        Diagnostic.note("\(error)")
        return ExitCode.checkFailed
      }
      Diagnostic.note("Skipped the command in log entry \(entry).")
      return ExitCode.success
    }
  }
}

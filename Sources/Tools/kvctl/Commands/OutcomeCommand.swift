import RoostCLI
import RoostBase
import RoostClient

/// Implements `kvctl outcome`.
enum OutcomeCommand {
  static let command = CLICommand(
    name: "outcome",
    summary: "Look up the outcome of an unanswered request",
    help: """
      usage: kvctl outcome SESSION SEQUENCE

      Looks up a request by the session and sequence number in the client's error, and
      prints one of:

        executed   the request took effect
        refused    the request was rejected and had no effect
        aborted    the request was not executed and now never will be
        waiting    the request is waiting for a lock
        forgotten  the outcome is no longer known (exit code 7)
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let session = try arguments.nextNumber("SESSION")
    let sequence = try arguments.nextNumber("SEQUENCE")
    try arguments.finish()
    return await target.run { (cluster) async throws in
      let request = ClientRequestID(session: session, sequence: sequence)
      let outcome = try await cluster.outcome(of: request)
      let outcomeName =
        switch outcome {
        case .executed: "executed"
        case .refused: "refused"
        case .aborted: "aborted"
        case .waiting: "waiting"
        case .forgotten: "forgotten"
        }
      if target.format.isJSON {
        Output.line(JSON.members(("outcome", .string(outcomeName))))
      } else {
        Output.line(outcomeName)
      }
      if case .refused(let rejection) = outcome { Diagnostic.note("\(rejection)") }
      return outcome == .forgotten ? ExitCode.unknownOutcome : ExitCode.success
    }
  }
}

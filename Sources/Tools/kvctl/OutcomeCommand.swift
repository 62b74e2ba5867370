import RoostBase
import RoostClient

/// Implements `kvctl outcome`.
enum OutcomeCommand {
  static let command = Command(
    name: "outcome",
    summary: "what became of a request that got no answer",
    help: """
      usage: kvctl outcome SESSION SEQUENCE

      Asks what became of a request, by the session and number that a program was told
      when it got no answer. Prints one of
        executed   it took effect
        refused    it was refused, and had no effect
        barred     it was not executed, and from now on never will be
        waiting    it waits for a lock
        forgotten  nobody knows any more: exit code 7
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let session = try arguments.nextNumber("SESSION", of: "outcome")
    let sequence = try arguments.nextNumber("SEQUENCE", of: "outcome")
    try arguments.finish("outcome")
    return await target.run { (cluster) async throws in
      let request = RequestID(session: session, sequence: sequence)
      let outcome = try await cluster.outcome(of: request)
      let word =
        switch outcome {
        case .executed: "executed"
        case .refused: "refused"
        case .barred: "barred"
        case .waiting: "waiting"
        case .forgotten: "forgotten"
        }
      if target.format.isJSON {
        Output.line(JSON.members(("outcome", .text(word))))
      } else {
        Output.line(word)
      }
      if case .refused(let refusal) = outcome { Complaint.say("\(refusal)") }
      return outcome == .forgotten ? ExitCode.unknownOutcome : ExitCode.done
    }
  }
}

import RoostCLI
import RoostClient

/// Implements `kvctl upgrade`.
enum UpgradeCommand {
  static let command = CLICommand(
    name: "upgrade",
    summary: "Manage a rolling upgrade",
    words: [.one(["status", "hold", "finish"])],
    help: """
      usage: kvctl upgrade status   Show the cluster's and each node's feature level
             kvctl upgrade hold     Keep the current level to allow rollback
             kvctl upgrade finish   Use the highest common level; prevents rollback

      Upgrade one node at a time, and wait until 'kvctl status' shows it as a follower
      again. Without a hold, the cluster moves to the new level as soon as every node
      supports it.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let action = try arguments.next("status, hold or finish")
    try arguments.finish()
    guard ["status", "hold", "finish"].contains(action) else {
      throw UsageError(
        "upgrade knows status, hold and finish, not '\(action)'",
        hint: "kvctl help upgrade"
      )
    }
    return await target.run { (cluster) async throws in
      if action != "status" { try await cluster.admin.holdLevel(action == "hold") }
      let reports = await cluster.admin.status()
      guard let sentences = summaryLines(about: reports) else {
        // The usual call says why nobody answers.
        _ = try await cluster.revision()
        return ExitCode.unreachable
      }
      for sentence in sentences { Output.line(sentence) }
      return ExitCode.success
    }
  }

  /// What there is to say; nil if nobody has answered.
  private static func summaryLines(about reports: [MemberReport]) -> [String]? {
    let states = reports.compactMap(\.status).sorted { $0.id < $1.id }
    guard let newest = states.max(by: { $0.applied < $1.applied }),
      let highest = states.map(\.supportedFeatureLevel).max()
    else { return nil }
    var sentences: [String] = []
    let old = states.filter { $0.supportedFeatureLevel < highest }
    if old.isEmpty {
      sentences.append("All \(states.count) nodes that answer speak level \(highest).")
    } else {
      let names = old.map { "\($0.id) (level \($0.supportedFeatureLevel))" }.joined(separator: ", ")
      sentences.append("Still to be upgraded: node \(names). The others speak level \(highest).")
    }
    for report in reports where report.status == nil {
      sentences.append("\(report.address) does not answer: \(report.failure ?? "no answer")")
    }
    if newest.isLevelHeld {
      sentences.append(
        "The cluster is held at level \(newest.logLevel): any node may go back to the program before."
      )
      if old.isEmpty { sentences.append("hint: kvctl upgrade finish") }
    } else {
      sentences.append("The cluster uses level \(newest.logLevel).")
      if !old.isEmpty, newest.logLevel < highest {
        sentences.append(
          "Once all are upgraded it uses level \(highest), and none can go back, unless you hold it."
        )
        sentences.append("hint: kvctl upgrade hold")
      }
    }
    return sentences
  }
}

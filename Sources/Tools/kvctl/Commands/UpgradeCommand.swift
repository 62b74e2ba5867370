import RoostCLI
import RoostClient

/// Implements `kvctl upgrade`.
enum UpgradeCommand {
  static let command = CLICommand(
    name: "upgrade",
    summary: "Manage a rolling upgrade",
    argumentKinds: [.oneOf(["status", "hold", "finish"])],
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
        "unknown subcommand 'upgrade \(action)': expected status, hold, or finish",
        hint: "kvctl help upgrade"
      )
    }
    return await target.run { (cluster) async throws in
      if action != "status" { try await cluster.admin.setFeatureLevelPinned(action == "hold") }
      let reports = await cluster.admin.status()
      guard let lines = summaryLines(about: reports) else {
        // Send a regular request so that its error explains why the cluster is unreachable.
        _ = try await cluster.revision()
        throw RoostError.unreachable(
          reports.map { .init(address: $0.address, failure: $0.failure) }
        )
      }
      for line in lines { Output.line(line) }
      return ExitCode.success
    }
  }

  /// Returns a summary of the upgrade status, or `nil` if no node responded.
  private static func summaryLines(about reports: [MemberReport]) -> [String]? {
    let states = reports.compactMap(\.status).sorted { $0.id < $1.id }
    guard let latestState = states.max(by: { $0.applied < $1.applied }),
      let highestLevel = states.map(\.supportedFeatureLevel).max()
    else { return nil }
    var lines: [String] = []
    let outdatedNodes = states.filter { $0.supportedFeatureLevel < highestLevel }
    if outdatedNodes.isEmpty {
      lines.append("All \(states.count) reachable nodes support feature level \(highestLevel).")
    } else {
      let names = outdatedNodes.map { "\($0.id) (level \($0.supportedFeatureLevel))" }.joined(
        separator: ", "
      )
      lines.append("Not yet upgraded: node \(names). The others support level \(highestLevel).")
    }
    for report in reports where report.status == nil {
      lines.append("\(report.address) is unreachable: \(report.failure ?? "no response")")
    }
    if latestState.isFeatureLevelPinned {
      lines.append(
        "The cluster is held at level \(latestState.featureLevel), so nodes can still be rolled back."
      )
      if outdatedNodes.isEmpty { lines.append("hint: kvctl upgrade finish") }
    } else {
      lines.append("The cluster uses level \(latestState.featureLevel).")
      if !outdatedNodes.isEmpty, latestState.featureLevel < highestLevel {
        lines.append(
          """
          Without a hold, upgrading the last node enables level \(highestLevel) and prevents \
          rollback.
          """
        )
        lines.append("hint: kvctl upgrade hold")
      }
    }
    return lines
  }
}

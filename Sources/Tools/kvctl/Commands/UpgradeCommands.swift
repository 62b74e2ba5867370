import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl upgrade`.
enum UpgradeCommands {
  static let noun = CLICommand(
    "upgrade",
    summary: "Manage a rolling upgrade",
    .verbs([
      CLICommand(
        "upgrade list",
        help: """
          Shows the cluster's feature level, and the highest that each node supports.

          Upgrade one node at a time, and wait until 'kvctl status' shows it as a follower
          again. Without a hold, the cluster moves to the new level as soon as every node
          supports it.
          """,
        .remote(list)
      ),
      CLICommand(
        "upgrade hold",
        help: "Keeps the current feature level, so that nodes can be rolled back.",
        .remote { _, target in try await setHold(true, target) }
      ),
      CLICommand(
        "upgrade finish",
        help: "Moves to the highest level that all nodes support, which prevents rollback.",
        options: [.yes],
        .remote { arguments, target in
          try arguments.confirm(
            """
            Let \(target.displayName) use the newest feature level that all nodes support? Older \
            versions of kvd may then be unable to read the data.
            """
          )
          return try await setHold(false, target)
        }
      ),
    ])
  )

  private static func setHold(_ isHeld: Bool, _ target: Target) async throws -> Report {
    try await target.run { try await isHeld ? $0.admin.holdUpgrade() : $0.admin.finishUpgrade() }
    var report = Report(
      .members(("held", .bool(isHeld))),
      isHeld
        ? "The feature level is held, so nodes can still be rolled back."
        : "The cluster uses the highest feature level that all nodes support."
    )
    if isHeld { report.hint = "after upgrading every node, run " + target.hint("upgrade finish") }
    return report
  }

  private static func describe(_ level: UInt64) -> String {
    "\(FeatureLevel(rawValue: UInt32(clamping: level)))"
  }

  private static func list(_: inout Arguments, _ target: Target) async throws -> Report {
    let status = try await target.requireStatus(of: ClusterClient(target.configuration))
    let nodes = Diagnosis(status).nodes
    var rows = Rows("nodes", ["ADDRESS", "NODE", "SUPPORTED LEVEL"])
    for node in nodes {
      let level = node[.supportedFeatureLevel].map(describe) ?? node.role
      rows.add([node.address, "\(node.id)", level].map(Field.text), node.json)
    }
    let latest = status.nodes.max { $0.applied < $1.applied }
    let level = latest?[.featureLevel] ?? 0
    let isHeld = latest?[.isLevelHeld] == 1
    rows.members = [.init("featureLevel", .number(level)), .init("held", .bool(isHeld))]
    var report = Report(rows)
    report.notes = [
      isHeld
        ? "The cluster is held at level \(describe(level)), so nodes can still be rolled back."
        : "The cluster uses level \(describe(level))."
    ]
    let levels = Set(nodes.compactMap { $0[.supportedFeatureLevel] })
    if isHeld, levels.count == 1 {
      report.hint = target.hint("upgrade finish")
    } else if !isHeld, levels.count > 1, let highest = levels.max(), level < highest {
      report.notes.append(
        "Upgrading the last node enables level \(describe(highest)) and prevents rollback."
      )
      report.hint = target.hint("upgrade hold")
    }
    return report
  }
}

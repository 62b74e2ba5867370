import RoostBase
import RoostCLI
import RoostClient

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
    try await target.run { try await $0.admin.setFeatureLevelPinned(isHeld) }
    var report = Report(
      .members(("held", .bool(isHeld))),
      isHeld
        ? "The feature level is held, so nodes can still be rolled back."
        : "The cluster uses the highest feature level that all nodes support."
    )
    if isHeld { report.hint = "after upgrading every node, run " + target.hint("upgrade finish") }
    return report
  }

  private static func list(_: inout Arguments, _ target: Target) async throws -> Report {
    let cluster = try ClusterClient(target.configuration)
    let reports = await cluster.admin.status()
    let states = reports.compactMap(\.status)
    guard let latest = states.max(by: { $0.applied < $1.applied }) else {
      throw RoostError.unreachable(reports.map { .init(address: $0.address, failure: $0.failure) })
    }
    var rows = Rows("nodes", ["ADDRESS", "NODE", "SUPPORTED LEVEL"])
    for node in reports {
      let failure = node.status == nil ? node.failure ?? "no response" : nil
      let fields = node.status.map { ["\($0.id)", "\($0.supportedFeatureLevel)"] }
      rows.add(
        ([node.address] + (fields ?? ["unreachable: \(failure ?? "")"])).map(Field.text),
        .members(
          ("address", .string(node.address)),
          ("id", node.status.map { .number($0.id.rawValue) }),
          ("supportedFeatureLevel", node.status.map { .number($0.supportedFeatureLevel) }),
          ("failure", failure.map { .string($0) })
        )
      )
    }
    let (level, isHeld) = (latest.featureLevel, latest.isFeatureLevelPinned)
    rows.members = [.init("featureLevel", .number(level)), .init("held", .bool(isHeld))]
    var report = Report(rows)
    report.notes = [
      isHeld
        ? "The cluster is held at level \(level), so nodes can still be rolled back."
        : "The cluster uses level \(level)."
    ]
    let levels = Set(states.map(\.supportedFeatureLevel))
    if isHeld, levels.count == 1 {
      report.hint = target.hint("upgrade finish")
    } else if !isHeld, levels.count > 1, let highest = levels.max(), level < highest {
      report.notes.append("Upgrading the last node enables level \(highest) and prevents rollback.")
      report.hint = target.hint("upgrade hold")
    }
    return report
  }
}

import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl setting`.
enum SettingCommands {
  static let noun = CLICommand(
    "setting",
    summary: "Show or change the storage quota and history retention",
    .verbs([
      CLICommand(
        "setting list",
        help: """
          Shows each setting and how much is in use.

          storage-quota      Memory for keys, values, and leases (default and maximum:
                             what the voter with the least memory or disk has room for)
          history-retention  Time to keep old revisions (default: 5m)
          history-size       Size of old revisions (default: 128MiB or half the data)

          At the quota, writes that add data fail until keys are deleted. For
          history-retention, USED is the time for which history is currently available.
          """,
        .remote { _, target in try await target.run(list) }
      ),
      CLICommand("setting set SETTING VALUE", help: "Changes a setting.", .remote(change)),
      CLICommand("setting reset SETTING", help: "Restores a default.", .remote(change)),
    ])
  )

  static let names = ClusterSetting.configurable.map(\.name)

  private static func change(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let name = try arguments.next("SETTING")
    let setting = ClusterSetting.configurable[names.firstIndex(of: name) ?? 0]
    // The cluster takes 0 to mean the default.
    var value: UInt64 = 0
    if arguments.hasPositional, setting == .historyRetention {
      let range = Duration.seconds(1)...Duration.milliseconds(setting.maxValue)
      value = UInt64(
        try arguments.nextValue(name).duration(in: range, defaultUnit: nil).milliseconds
      )
    } else if arguments.hasPositional {
      value = UInt64(try arguments.nextValue(name).size(in: 64 << 10...1 << 50, defaultUnit: nil))
    }
    try await target.run { try await $0.configure(setting, to: value) }
    return Report(
      .members(("name", .string(name)), ("configured", .bool(value > 0))),
      "Set \(name) to \(value > 0 ? field(value, of: setting).displayText : "its default")."
    )
  }

  private static func field(_ amount: UInt64, of setting: ClusterSetting) -> Field {
    setting == .historyRetention ? .milliseconds(amount) : .size(amount)
  }

  private static func list(_ cluster: ClusterClient) async throws -> Report {
    // A read reports a missing quorum with the usual error.
    _ = try await cluster.inspect(.status)
    let response = await cluster.status()
    guard let node = response.status?.newestNode else {
      throw RoostError.unreachable(response.failures)
    }
    var rows = Rows("settings", ["SETTING", "VALUE", "USED", "SOURCE"])
    for (setting, json) in zip(ClusterSetting.configurable, JSONReport.settings(of: node)) {
      let fields = [setting.statusFields.limit, setting.statusFields.usage]
      let amounts = fields.map { field(node[$0], of: setting) }
      var source = node.isConfigured(setting) ? "configured" : "default"
      if setting == .storageQuota, node[.quotaMember] > 0 { source = "node \(node[.quotaMember])" }
      rows.add([.text(setting.name)] + amounts + [.text(source)], json)
    }
    return Report(rows)
  }
}

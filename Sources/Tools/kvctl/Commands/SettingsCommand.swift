import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements `kvctl settings`.
enum SettingsCommand {
  static let command = CLICommand(
    name: "settings",
    aliases: ["quota"],
    summary: "Show or change the storage quota and history retention",
    argumentKinds: [.oneOf(["set", "reset"]), .oneOf(names), .other],
    help: """
      usage: kvctl settings                  Show each setting and how much is in use
             kvctl settings set NAME VALUE   Change a setting for the whole cluster
             kvctl settings reset NAME       Return a setting to its default

      memory-quota       Memory for keys, values, and leases (default and maximum:
                         what the voter with the least memory or disk has room for)
      history-retention  Time to keep old revisions (default: 5m)
      history-size       Size of old revisions (default: 1/4 of the quota)

      At the quota, writes that add data fail until keys are deleted. For
      history-retention, USED is the time for which history is currently available.
      Changing a setting requires the admin permission.
      """,
    run: run
  )

  private static let names = ClusterSetting.configurable.map(\.name)

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let change = arguments.hasPositional ? try parseChange(&arguments) : nil
    try arguments.finish()
    return await target.run { (cluster) async throws in
      if let change { try await cluster.configure(change.setting, to: change.value) }
      // A read reports a missing quorum with the usual error.
      _ = try await cluster.inspect(.status)
      let response = await cluster.status()
      guard let node = response.status?.newestNode else {
        return target.report(.unreachable(response.failures))
      }
      printSettings(of: node, target.format)
      return ExitCode.success
    }
  }

  private static func parseChange(
    _ arguments: inout Arguments
  ) throws(UsageError) -> (setting: ClusterSetting, value: UInt64) {
    let action = try arguments.nextValue("the subcommand").choice(of: ["set", "reset"])
    let name = try arguments.nextValue("NAME").choice(of: names)
    let setting = ClusterSetting.configurable[names.firstIndex(of: name) ?? 0]
    guard action == "set" else { return (setting, 0) }
    let value = try arguments.nextValue(name)
    guard setting == .historyRetention else {
      return (setting, UInt64(try value.size(in: 64 << 10...1 << 50, defaultUnit: nil)))
    }
    let range = Duration.seconds(1)...Duration.milliseconds(setting.maxValue)
    return (setting, try value.duration(in: range, defaultUnit: nil).wholeNanoseconds / 1_000_000)
  }

  private static func printSettings(of node: NodeStatus, _ format: Format) {
    var rows = Rows(["SETTING", "VALUE", "USED", "SOURCE"], format)
    for (setting, json) in zip(ClusterSetting.configurable, JSONReport.settings(of: node)) {
      let (value, used) = (node[setting.statusFields.limit], node[setting.statusFields.usage])
      let isTime = setting == .historyRetention
      let amounts: [Field] = [value, used].map { isTime ? .time($0 &* 1_000_000) : .size($0) }
      var source = node.isConfigured(setting) ? "configured" : "default"
      if setting == .memoryQuota, node[.quotaMember] > 0 { source = "node \(node[.quotaMember])" }
      rows.add([.text(setting.name)] + amounts + [.text(source)], json)
    }
    rows.finish("settings")
  }
}

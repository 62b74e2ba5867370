import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl export`.
enum ExportCommand {
  static let command = CLICommand(
    "export [PREFIX]",
    summary: "Export keys and values as JSON Lines",
    help: """
      Prints each key under PREFIX as {"key":...,"value":...}, all at one revision,
      for 'kvctl import'. Data that isn't UTF-8 is written as {"base64":"..."}.

        kvctl export orders/ > orders.jsonl
      """,
    options: [.revision],
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    var query = PageQuery()
    query.revision = try arguments.number(of: "at") ?? 0
    let keys = Keys.prefix(Key(bytes: arguments.nextIfAny() ?? []))
    let cluster = try ClusterClient(target.configuration)
    var progress = ProgressMeter(
      keyCount: query.revision == 0 ? try await cluster.count(keys) : nil
    )
    defer { progress.clear() }
    var revision: UInt64 = 0
    var leasedCount: UInt64 = 0
    var byteCount: UInt64 = 0
    try await cluster.forEachPage(of: keys, query) { entries, pageRevision in
      revision = pageRevision
      var lines: [UInt8] = []
      for entry in entries {
        if entry.lease != nil { leasedCount += 1 }
        JSON.members(("key", JSON(bytes: entry.key.bytes)), ("value", JSON(bytes: entry.value)))
          .encode(into: &lines)
        lines.append(10)
      }
      Output.write(lines)
      byteCount += UInt64(lines.count)
      progress.add(entries.count)
    }
    var report = Report()
    report.notes = [
      """
      \(HumanFormat.count(UInt64(progress.count), "key")), \(HumanFormat.bytes(byteCount)) in \
      \(progress.elapsed.displayText), at revision \(HumanFormat.count(revision))
      """
    ]
    if leasedCount > 0 {
      let keys = HumanFormat.count(leasedCount, "key")
      report.notes.append("leases are not exported, so \(keys) will not expire after an import")
    }
    return report
  }
}

import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl export`.
enum ExportCommand {
  static let command = CLICommand(
    name: "export",
    summary: "Export keys and values as JSON Lines",
    argumentKinds: [.key],
    help: """
      usage: kvctl export [PREFIX] [OPTIONS]

      Prints each key under PREFIX as {"key":...,"value":...}, all at one revision,
      for 'kvctl import'. Data that isn't UTF-8 is written as {"base64":"..."}.

        kvctl export orders/ > orders.jsonl
      """,
    options: [.revision],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    var query = PageQuery()
    query.revision = try arguments.number(of: "at") ?? 0
    let prefix = arguments.nextIfAny() ?? []
    try arguments.finish()
    return await target.run(reportsDelay: false) { [query] (cluster) async throws in
      let keys = Keys.prefix(Key(bytes: prefix))
      let total = query.revision == 0 ? try await cluster.count(keys) : nil
      var progress = ProgressMeter("keys", of: total)
      defer { progress.clear() }
      var revision: UInt64 = 0
      var leasedCount = 0
      try await cluster.forEachPage(of: keys, query) { entries, pageRevision in
        revision = pageRevision
        var lines: [UInt8] = []
        for entry in entries {
          if entry.lease != nil { leasedCount += 1 }
          JSON.members(
            ("key", JSON(bytes: entry.key.bytes)),
            ("value", JSON(bytes: entry.value))
          ).encode(into: &lines)
          lines.append(10)
        }
        Output.write(lines)
        progress.add(entries.count, bytes: lines.count)
      }
      progress.clear()
      let size = HumanFormat.bytes(UInt64(progress.byteCount))
      Diagnostic.note(
        """
        \(formatKeyCount(progress.count)), \(size) in \(progress.elapsed.displayText), at revision \
        \(HumanFormat.count(revision))
        """
      )
      if leasedCount > 0 {
        Diagnostic.note(
          """
          leases are not exported, so \(formatKeyCount(leasedCount)) will not expire after an \
          import
          """
        )
      }
      return ExitCode.success
    }
  }

  static func formatKeyCount(_ count: Int) -> String {
    count == 1 ? "1 key" : "\(HumanFormat.count(UInt64(count))) keys"
  }
}

import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports

/// Implements `kvctl ls`.
enum ListCommand {
  static let command = CLICommand(
    name: "ls",
    aliases: ["list"],
    summary: "List keys one level at a time",
    argumentKinds: [.key],
    help: """
      usage: kvctl ls [PREFIX] [OPTIONS]

      Lists the keys under PREFIX like a directory, grouping and counting them by the
      next /. To list every key, use 'kvctl get -r PREFIX -o name'.
      """,
    options: [.local, .maxAge],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let consistency = try GetCommand.consistency(&arguments)
    let prefix = arguments.nextIfAny() ?? []
    try arguments.finish()
    return await target.run { (cluster) async throws in
      let listing = try await PrefixListing(below: prefix, in: cluster, consistency)
      guard target.format != .json else {
        Output.line(json(listing))
        return ExitCode.success
      }
      var rows = Rows(["NAME", "KEYS", "SIZE", "REVISION"], target.format)
      for item in listing.items {
        switch item {
        case .directory(let prefix, let count):
          rows.add([.bytes(prefix), .number(UInt64(count)), .none, .none], describe(item))
        case .key(let entry):
          let size = Field.size(UInt64(entry.value.count))
          rows.add(
            [.bytes(entry.key.bytes), .number(1), size, .number(entry.modified.rawValue)],
            describe(item)
          )
        }
      }
      rows.finish("keys")
      if listing.items.isEmpty, target.format == .table {
        Diagnostic.note(
          prefix.isEmpty ? "no keys" : "no keys with prefix \(Escaping.field(prefix))"
        )
      }
      return ExitCode.success
    }
  }

  private static func describe(_ item: PrefixListing.Item) -> JSON {
    switch item {
    case .key(let entry): entry.wire.describe(withValue: false)
    case .directory(let prefix, let count):
      .members(("prefix", JSON(bytes: prefix)), ("count", .number(count)))
    }
  }

  private static func json(_ listing: PrefixListing) -> JSON {
    func list(_ wantsPrefixes: Bool) -> JSON {
      .array(
        listing.items.filter { if case .directory = $0 { wantsPrefixes } else { !wantsPrefixes } }
          .map(describe)
      )
    }
    return .members(
      ("revision", .number(listing.revision)),
      ("prefixes", list(true)),
      ("keys", list(false))
    )
  }
}

/// Implements `kvctl tree`.
enum TreeCommand {
  /// The maximum number of entries shown under each prefix.
  private static let maxChildren = 8

  static let command = CLICommand(
    name: "tree",
    summary: "Summarize the key hierarchy",
    argumentKinds: [.key],
    help: """
      usage: kvctl tree [PREFIX] [OPTIONS]

      Shows two levels of prefixes with their key counts, limited to the eight largest
      at each level.
      """,
    options: [Option("size", help: "Show and rank by the size of the keys and values")],
    run: run
  )

  private struct Line {
    let depth: Int
    let prefix: [UInt8]
    var count: Int
    /// The largest entries one level down, in descending order.
    var children: [Line] = []

    /// Counts a child's keys, and keeps the child if it is among the largest so far.
    mutating func add(_ child: Line) {
      count += child.count
      // A key that is named like its directory would repeat the directory's line.
      guard depth < 0 || child.prefix != prefix else { return }
      let index = children.firstIndex { $0.count < child.count } ?? children.count
      guard index < maxChildren else { return }
      children.insert(child, at: index)
      if children.count > maxChildren { children.removeLast() }
    }
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let bySize = arguments.flag("size")
    let prefix = arguments.nextIfAny() ?? []
    try arguments.finish()
    return await target.run { (cluster) async throws in
      let lines = try await summarize(below: prefix, bySize: bySize, in: cluster)
      let maxCount = lines.map(\.count).max() ?? 1
      let names = lines.map { line in
        String(repeating: "  ", count: line.depth) + Escaping.field(line.prefix)
      }
      let width = names.map(\.count).max() ?? 0
      let counts = lines.map { UInt64($0.count) }.map {
        bySize ? HumanFormat.bytes($0) : "\(HumanFormat.count($0)) \($0 == 1 ? "key " : "keys")"
      }
      let countWidth = counts.map(\.count).max() ?? 0
      for (index, line) in lines.enumerated() {
        guard target.format == .table else {
          printLine(line, unit: bySize ? "bytes" : "count", target.format)
          continue
        }
        let name = names[index] + String(repeating: " ", count: width - names[index].count)
        let count = String(repeating: " ", count: countWidth - counts[index].count) + counts[index]
        let length = max(1, Int((Double(line.count) / Double(maxCount) * 24).rounded()))
        let bar = String(repeating: Process.supportsUTF8 ? "━" : "=", count: length)
        Output.line("\(name)  \(count)  \(bar)")
      }
      return ExitCode.success
    }
  }

  private static func printLine(_ line: Line, unit: String, _ format: Format) {
    switch format {
    case .json, .jsonl:
      Output.line(
        JSON.members(("prefix", JSON(bytes: line.prefix)), (unit, .number(line.count)))
      )
    case .name: Output.line(Escaping.field(line.prefix))
    case .tsv, .table: Output.line("\(Escaping.field(line.prefix))\t\(line.count)")
    }
  }

  /// Returns the lines to print, using one scan and a constant amount of memory.
  private static func summarize(
    below prefix: [UInt8],
    bySize: Bool,
    in cluster: ClusterClient
  ) async throws -> [Line] {
    var query = PageQuery()
    (query.keysOnly, query.includesValueSizes) = (true, bySize)
    var root = Line(depth: -1, prefix: prefix, count: 0)
    var parent: Line?
    var parentCount = 0
    try await PrefixListing.scan(below: prefix, depth: 2, in: cluster, query) { item in
      let name = item.name
      let parentName = PrefixListing.directory(of: name, below: prefix.count, depth: 1) ?? name
      if parent?.prefix != parentName {
        if let parent { root.add(parent) }
        parent = Line(depth: 0, prefix: parentName, count: 0)
        parentCount += 1
      }
      var count = item.count
      if bySize, case .key(let entry) = item { count = PrefixListing.byteCount(of: entry) }
      parent?.add(Line(depth: 1, prefix: name, count: count))
    }
    if let parent { root.add(parent) }
    if parentCount > maxChildren {
      Diagnostic.note(
        "and \(HumanFormat.count(UInt64(parentCount - maxChildren))) more; see kvctl ls"
      )
    }
    return root.children.flatMap { [$0] + ($0.count > 1 ? $0.children : []) }
  }
}

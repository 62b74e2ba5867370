import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports

/// Implements `kvctl ls`.
enum ListCommand {
  static let command = CLICommand(
    "ls [PREFIX]",
    summary: "List keys one level at a time",
    help: """
      Lists the keys under PREFIX like a directory, grouping and counting them by the
      next /. To list every key, use 'kvctl get -r PREFIX -o name'.
      """,
    options: [
      Option("tree", help: "Show two levels of prefixes, and the eight largest at each level"),
      Option("size", help: "With --tree, show and rank by the size of the keys and values"),
      .local, .maxAge,
    ],
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let prefix = arguments.nextIfAny() ?? []
    var query = PageQuery()
    query.consistency = try KeyCommands.consistency(&arguments)
    if arguments.flag("tree") {
      query.keysOnly = true
      query.includesValueSizes = arguments.flag("size")
      return try await target.run { try await KeyTree.report(below: prefix, query, in: $0) }
    }
    try arguments.finish()
    var rows = Rows("keys", ["NAME", "KEYS", "SIZE", "REVISION"])
    // A JSON object lists the prefixes separately from the keys.
    var prefixes: [JSON] = []
    let revision = try await target.run { cluster in
      try await PrefixListing.scan(below: prefix, depth: 1, in: cluster, query) { item in
        switch item {
        case .directory where Output.format == .json: prefixes.append(describe(item))
        case .directory(let prefix, let count):
          rows.add([.bytes(prefix), .number(UInt64(count)), .none, .none], describe(item))
        case .key(let entry):
          let size = UInt64(entry.value.count)
          let revision = entry.modified.rawValue
          rows.add([.bytes(item.name), .number(1), .size(size), .number(revision)], describe(item))
        }
      }
    }
    rows.members = [.init("revision", .number(revision)), .init("prefixes", .array(prefixes))]
    let selection = prefix.isEmpty ? "" : " with prefix \(Escaping.field(prefix))"
    return Report(rows, ifEmpty: "no keys" + selection)
  }

  private static func describe(_ item: PrefixListing.Item) -> JSON {
    switch item {
    case .key(let entry): entry.wire.describe(withValue: false)
    case .directory(let prefix, let count):
      .members(("prefix", JSON(bytes: prefix)), ("keyCount", .number(count)))
    }
  }
}

/// Implements `kvctl ls --tree`.
private enum KeyTree {
  /// The maximum number of entries shown under each prefix.
  private static let maxChildren = 8

  private struct Line {
    let depth: Int
    let prefix: [UInt8]
    var isKey = false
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

  static func report(
    below prefix: [UInt8],
    _ query: PageQuery,
    in cluster: ClusterClient
  ) async throws -> Report {
    let bySize = query.includesValueSizes
    let (lines, omittedCount, revision) = try await summarize(below: prefix, query, in: cluster)
    var report = Report()
    if Output.format == .table {
      report.lines = chart(lines, bySize: bySize)
    } else {
      var rows = Rows("keys", [])
      var prefixes: [JSON] = []
      for line in lines {
        let json = JSON.members(
          (line.isKey ? "key" : "prefix", JSON(bytes: line.prefix)),
          (bySize ? "sizeBytes" : "keyCount", bySize || !line.isKey ? .number(line.count) : nil)
        )
        if Output.format == .json, !line.isKey {
          prefixes.append(json)
        } else {
          rows.add([.bytes(line.prefix), .number(UInt64(line.count))], json)
        }
      }
      rows.members = [.init("revision", .number(revision)), .init("prefixes", .array(prefixes))]
      report.rows = rows
    }
    if omittedCount > 0 {
      report.notes = ["and \(HumanFormat.count(UInt64(omittedCount))) more; see kvctl ls"]
    }
    return report
  }

  private static func chart(_ lines: [Line], bySize: Bool) -> [String] {
    let maxCount = lines.map(\.count).max() ?? 1
    let names = lines.map { String(repeating: "  ", count: $0.depth) + Escaping.field($0.prefix) }
    let counts = lines.map { UInt64($0.count) }.map {
      bySize ? HumanFormat.bytes($0) : "\(HumanFormat.count($0)) \($0 == 1 ? "key " : "keys")"
    }
    let width = (names.map(\.count).max() ?? 0) + 2 + (counts.map(\.count).max() ?? 0)
    return lines.indices.map { index in
      let padding = String(repeating: " ", count: width - names[index].count - counts[index].count)
      let length = max(1, Int((Double(lines[index].count) / Double(maxCount) * 24).rounded()))
      let bar = String(repeating: Process.supportsUTF8 ? "━" : "=", count: length)
      return "\(names[index])\(padding)\(counts[index])  \(bar)"
    }
  }

  /// Returns the lines to print, using one scan and a constant amount of memory.
  private static func summarize(
    below prefix: [UInt8],
    _ query: PageQuery,
    in cluster: ClusterClient
  ) async throws -> (lines: [Line], omittedCount: Int, revision: UInt64) {
    let bySize = query.includesValueSizes
    var root = Line(depth: -1, prefix: prefix, count: 0)
    var parent: Line?
    var parentCount = 0
    let revision = try await PrefixListing.scan(below: prefix, depth: 2, in: cluster, query) {
      item in
      let name = item.name
      let directory = PrefixListing.directory(of: name, below: prefix.count, depth: 1)
      let parentName = directory ?? name
      if parent?.prefix != parentName {
        if let parent { root.add(parent) }
        parent = Line(depth: 0, prefix: parentName, isKey: directory == nil, count: 0)
        parentCount += 1
      }
      var line = Line(depth: 1, prefix: name, count: item.count)
      if case .key(let entry) = item {
        line.isKey = true
        if bySize { line.count = PrefixListing.byteCount(of: entry) }
      }
      parent?.add(line)
    }
    if let parent { root.add(parent) }
    let lines = root.children.flatMap { [$0] + ($0.count > 1 ? $0.children : []) }
    return (lines, parentCount - maxChildren, revision)
  }
}

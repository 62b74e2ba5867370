import RoostBase
import RoostCLI

/// Computes line-based diffs.
enum TextDiff {
  /// Returns the changed lines in order, prefixed with `-` or `+`, or `nil` if either input is
  /// binary.
  private static func lines(from old: [UInt8], to new: [UInt8]) -> [String]? {
    guard let old = split(old), let new = split(new) else { return nil }
    // Skip the common prefix and suffix.
    let prefixCount = zip(old, new).prefix { $0 == $1 }.count
    let suffixCount = zip(
      old.dropFirst(prefixCount).reversed(),
      new.dropFirst(prefixCount).reversed()
    )
    .prefix { $0 == $1 }.count
    let oldLines = Array(old[prefixCount..<(old.count - suffixCount)])
    let newLines = Array(new[prefixCount..<(new.count - suffixCount)])
    var removed: Set<Int> = []
    var inserted: Set<Int> = []
    for change in newLines.difference(from: oldLines) {
      switch change {
      case .remove(let offset, _, _): removed.insert(offset)
      case .insert(let offset, _, _): inserted.insert(offset)
      }
    }
    var lines: [String] = []
    var oldIndex = 0
    var newIndex = 0
    while oldIndex < oldLines.count || newIndex < newLines.count {
      if removed.contains(oldIndex) {
        lines.append("-" + oldLines[oldIndex])
        oldIndex += 1
      } else if inserted.contains(newIndex) {
        lines.append("+" + newLines[newIndex])
        newIndex += 1
      } else {
        oldIndex += 1
        newIndex += 1
      }
    }
    return lines
  }

  private static func split(_ bytes: [UInt8]) -> [String]? {
    guard let text = String(validating: bytes, as: UTF8.self), !bytes.contains(0) else {
      return nil
    }
    return text.split(separator: "\n", omittingEmptySubsequences: false).map(String.init)
  }

  /// Returns the diff as a report, which has no text if the values are equal.
  static func report(from old: [UInt8], to new: [UInt8]) -> Report {
    let changes = old == new ? [] : lines(from: old, to: new)
    var report = Report(
      .members(("equal", .bool(old == new)), ("lines", changes.map(JSON.strings)))
    )
    let style = Style.standardOutput
    report.lines =
      changes?.map { style($0.hasPrefix("-") ? .red : .green, Escaping.printable(Array($0.utf8))) }
      ?? ["binary values differ (old: \(old.count) bytes, new: \(new.count) bytes)"]
    return report
  }
}

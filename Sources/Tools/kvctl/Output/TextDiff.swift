import RoostBase
import RoostCLI

/// Computes line-based diffs.
enum TextDiff {
  /// Returns the changed lines in order, prefixed with `-` or `+`, or `nil` if either input is
  /// binary.
  static func lines(from old: [UInt8], to new: [UInt8]) -> [String]? {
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
    var (oldIndex, newIndex) = (0, 0)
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

  /// Prints the diff and returns whether the values differ.
  static func printDiff(from old: [UInt8], to new: [UInt8]) -> Bool {
    guard old != new else { return false }
    guard let lines = lines(from: old, to: new) else {
      Output.line("binary values differ (old: \(old.count) bytes, new: \(new.count) bytes)")
      return true
    }
    let style = Style.standardOutput
    for line in lines {
      Output.line(style(line.hasPrefix("-") ? .red : .green, Escaping.printable(Array(line.utf8))))
    }
    return true
  }
}

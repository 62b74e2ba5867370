import RoostCLI

/// What must be taken out of one text and put in to get another, by lines.
enum TextDiff {
  /// Lines with `-` or `+` before them, in the order of the texts; nil if one of them is no text.
  static func lines(from old: [UInt8], to new: [UInt8]) -> [String]? {
    guard let old = split(old), let new = split(new) else { return nil }
    // What both begin and end with needs no search.
    let head = zip(old, new).prefix { $0 == $1 }.count
    let tail = zip(old.dropFirst(head).reversed(), new.dropFirst(head).reversed())
      .prefix { $0 == $1 }.count
    let before = Array(old[head..<(old.count - tail)])
    let after = Array(new[head..<(new.count - tail)])
    var removed: Set<Int> = []
    var inserted: Set<Int> = []
    for change in after.difference(from: before) {
      switch change {
      case .remove(let place, _, _): removed.insert(place)
      case .insert(let place, _, _): inserted.insert(place)
      }
    }
    var lines: [String] = []
    var (left, right) = (0, 0)
    while left < before.count || right < after.count {
      if removed.contains(left) {
        lines.append("-" + before[left])
        left += 1
      } else if inserted.contains(right) {
        lines.append("+" + after[right])
        right += 1
      } else {
        left += 1
        right += 1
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

  /// Prints the difference, and answers whether there is one.
  static func printDiff(from old: [UInt8], to new: [UInt8]) -> Bool {
    guard old != new else { return false }
    guard let lines = lines(from: old, to: new) else {
      Output.line("\(old.count) bytes became \(new.count); at least one of the two is no text")
      return true
    }
    let style = Style.standardOutput
    for line in lines {
      Output.line(style(line.hasPrefix("-") ? .red : .green, Escaping.printable(Array(line.utf8))))
    }
    return true
  }
}

/// A Redis glob pattern, supporting `*`, `?`, `[a-z]`, `[^a]`, and backslash escapes.
struct Glob: Hashable, Sendable {
  let pattern: [UInt8]

  init(_ pattern: [UInt8]) { self.pattern = pattern }

  static let matchAll = Glob([UInt8(ascii: "*")])

  /// The literal prefix shared by all matching names.
  var prefix: [UInt8] { Array(pattern.prefix { !"*?[\\".utf8.contains($0) }) }

  /// Returns whether `name` matches the pattern.
  ///
  /// A mismatch backtracks only to the most recent `*`, so matching takes O(*m* × *n*) time for a
  /// pattern of length *m* and a name of length *n*.
  func matches(_ name: ArraySlice<UInt8>) -> Bool {
    var (nameIndex, patternIndex) = (name.startIndex, 0)
    var backtrackPoint: (nameIndex: Int, patternIndex: Int)?
    while nameIndex < name.endIndex {
      if patternIndex < pattern.count, pattern[patternIndex] == UInt8(ascii: "*") {
        backtrackPoint = (nameIndex, patternIndex)
        patternIndex += 1
      } else if let next = match(name[nameIndex], index: patternIndex) {
        nameIndex += 1
        patternIndex = next
      } else if let last = backtrackPoint {
        backtrackPoint = (last.nameIndex + 1, last.patternIndex)
        (nameIndex, patternIndex) = (last.nameIndex + 1, last.patternIndex + 1)
      } else {
        return false
      }
    }
    return pattern[patternIndex...].allSatisfy { $0 == UInt8(ascii: "*") }
  }

  /// Matches one byte and returns the next pattern index, or `nil` on a mismatch.
  private func match(_ byte: UInt8, index: Int) -> Int? {
    guard index < pattern.count else { return nil }
    switch pattern[index] {
    case UInt8(ascii: "?"): return index + 1
    case UInt8(ascii: "["): return matchCharacterClass(byte, at: index + 1)
    case UInt8(ascii: "\\") where index + 1 < pattern.count:
      return pattern[index + 1] == byte ? index + 2 : nil
    default: return pattern[index] == byte ? index + 1 : nil
    }
  }

  private func matchCharacterClass(_ byte: UInt8, at start: Int) -> Int? {
    var index = start
    let isNegated = index < pattern.count && pattern[index] == UInt8(ascii: "^")
    if isNegated { index += 1 }
    var isMatch = false
    while index < pattern.count, pattern[index] != UInt8(ascii: "]") {
      if pattern[index] == UInt8(ascii: "\\"), index + 1 < pattern.count { index += 1 }
      let isRange = index + 2 < pattern.count && pattern[index + 1] == UInt8(ascii: "-")
      let (first, last) = (pattern[index], isRange ? pattern[index + 2] : pattern[index])
      if min(first, last) <= byte, byte <= max(first, last) { isMatch = true }
      index += isRange ? 3 : 1
    }
    return isMatch != isNegated ? min(index + 1, pattern.count) : nil
  }
}

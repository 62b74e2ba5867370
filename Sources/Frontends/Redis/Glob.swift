/// A pattern of key names as KEYS and SCAN take it: `*`, `?`, `[a-z]`, `[^a]` and `\` before what stands for itself.
struct Glob: Hashable, Sendable {
  let pattern: [UInt8]

  init(_ pattern: [UInt8]) { self.pattern = pattern }

  static let everything = Glob([UInt8(ascii: "*")])

  /// What every name that matches begins with.
  var prefix: [UInt8] { Array(pattern.prefix { !"*?[\\".utf8.contains($0) }) }

  /// Whether a name matches.
  ///
  /// After a mismatch only the last `*` takes one byte more, so the work is at most the product of both lengths.
  func matches(_ name: ArraySlice<UInt8>) -> Bool {
    var (place, at) = (name.startIndex, 0)
    var retry: (place: Int, at: Int)?
    while place < name.endIndex {
      if at < pattern.count, pattern[at] == UInt8(ascii: "*") {
        retry = (place, at)
        at += 1
      } else if let next = step(over: name[place], at: at) {
        place += 1
        at = next
      } else if let last = retry {
        retry = (last.place + 1, last.at)
        (place, at) = (last.place + 1, last.at + 1)
      } else {
        return false
      }
    }
    return pattern[at...].allSatisfy { $0 == UInt8(ascii: "*") }
  }

  /// Where the pattern goes on if what stands at `at` matches the byte.
  private func step(over byte: UInt8, at: Int) -> Int? {
    guard at < pattern.count else { return nil }
    switch pattern[at] {
    case UInt8(ascii: "?"): return at + 1
    case UInt8(ascii: "["): return stepOverSet(byte, at: at + 1)
    case UInt8(ascii: "\\") where at + 1 < pattern.count:
      return pattern[at + 1] == byte ? at + 2 : nil
    default: return pattern[at] == byte ? at + 1 : nil
    }
  }

  private func stepOverSet(_ byte: UInt8, at start: Int) -> Int? {
    var at = start
    let isNegated = at < pattern.count && pattern[at] == UInt8(ascii: "^")
    if isNegated { at += 1 }
    var isFound = false
    while at < pattern.count, pattern[at] != UInt8(ascii: "]") {
      if pattern[at] == UInt8(ascii: "\\"), at + 1 < pattern.count { at += 1 }
      let isRange = at + 2 < pattern.count && pattern[at + 1] == UInt8(ascii: "-")
      let (first, last) = (pattern[at], isRange ? pattern[at + 2] : pattern[at])
      if min(first, last) <= byte, byte <= max(first, last) { isFound = true }
      at += isRange ? 3 : 1
    }
    return isFound != isNegated ? min(at + 1, pattern.count) : nil
  }
}

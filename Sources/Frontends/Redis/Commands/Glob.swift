import RoostBase

/// A Redis glob pattern, supporting `*`, `?`, `[a-z]`, `[^a]`, and backslash escapes.
///
/// A mismatch backtracks only to the most recent `*`. Limiting the text after each `*` therefore
/// makes matching linear in the length of the name.
struct Glob: Hashable, Sendable {
  private static let star = UInt8(ascii: "*")
  /// The cost of comparing one byte of the pattern with one byte of the name.
  private static let comparisonCost = 3

  private let text: HashedBytes
  /// The size of the longest text after a `*`, which a mismatch can repeat.
  private var maxSegmentByteCount = 0

  init(_ pattern: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) {
    guard pattern.count <= RedisLimits.maxNameBytes else {
      throw .failure("ERR pattern exceeds \(RedisLimits.maxNameBytes) bytes")
    }
    try meter.charge(bytes: 2 * Self.comparisonCost * pattern.count)
    text = try HashedBytes(pattern, &meter)
    var index = 0
    var segmentStart: Int?
    while index < pattern.count {
      if pattern[index] == Self.star { segmentStart = index + 1 }
      index = Self.match(0, in: pattern, at: index).next
      maxSegmentByteCount = max(maxSegmentByteCount, index - (segmentStart ?? index))
      guard maxSegmentByteCount <= RedisLimits.maxGlobSegmentBytes else {
        throw .failure(
          "ERR pattern has more than \(RedisLimits.maxGlobSegmentBytes) bytes after a '*'"
        )
      }
    }
  }

  var byteCount: Int { text.bytes.count }

  /// The literal prefix shared by all matching names.
  var prefix: [UInt8] {
    let literal = text.bytes.prefix { byte in
      byte != Self.star && byte != UInt8(ascii: "?") && byte != UInt8(ascii: "[")
        && byte != UInt8(ascii: "\\")
    }
    return Array(literal)
  }

  /// Returns whether `name` matches the pattern.
  func matches(_ name: ArraySlice<UInt8>, _ budget: inout WorkBudget) -> Bool {
    let pattern = text.bytes
    var nameIndex = name.startIndex
    var patternIndex = 0
    var comparisonCount = 0
    var backtrackPoint: (nameIndex: Int, patternIndex: Int)?
    defer { budget.charge(bytes: Self.comparisonCost * comparisonCount) }
    while true {
      comparisonCount += 1
      if patternIndex < pattern.count, pattern[patternIndex] == Self.star {
        patternIndex += 1
        if patternIndex == pattern.count { return true }
        backtrackPoint = (nameIndex, patternIndex)
        continue
      }
      guard nameIndex < name.endIndex else { return patternIndex == pattern.count }
      if patternIndex < pattern.count {
        let (isMatch, next) = Self.match(name[nameIndex], in: pattern, at: patternIndex)
        comparisonCount += next - patternIndex - 1
        if isMatch {
          nameIndex += 1
          patternIndex = next
          continue
        }
      }
      guard let last = backtrackPoint else { return false }
      nameIndex = last.nameIndex + 1
      patternIndex = last.patternIndex
      backtrackPoint = (nameIndex, patternIndex)
    }
  }

  /// Returns an upper bound on the cost of matching a name of the given size.
  func maxCost(forNameOf byteCount: Int) -> Int {
    Self.comparisonCost * (text.bytes.count + byteCount * (maxSegmentByteCount + 1))
  }

  /// Returns whether `name` matches, after charging for the worst case because it may be long.
  func matches(
    _ name: ArraySlice<UInt8>,
    metering meter: inout WorkMeter
  ) throws(CommandInterruption) -> Bool {
    try meter.charge(bytes: maxCost(forNameOf: name.count))
    var budget = WorkBudget.unlimited
    return matches(name, &budget)
  }

  /// Matches one byte against the pattern element at `index` and returns the next element's index.
  @inline(__always)
  private static func match(
    _ byte: UInt8,
    in pattern: [UInt8],
    at index: Int
  ) -> (isMatch: Bool, next: Int) {
    switch pattern[index] {
    case UInt8(ascii: "?"): (true, index + 1)
    case UInt8(ascii: "["): matchCharacterClass(byte, in: pattern, at: index + 1)
    case UInt8(ascii: "\\") where index + 1 < pattern.count: (pattern[index + 1] == byte, index + 2)
    default: (pattern[index] == byte, index + 1)
    }
  }

  private static func matchCharacterClass(
    _ byte: UInt8,
    in pattern: [UInt8],
    at start: Int
  ) -> (isMatch: Bool, next: Int) {
    var index = start
    let isNegated = index < pattern.count && pattern[index] == UInt8(ascii: "^")
    if isNegated { index += 1 }
    var isMatch = false
    while index < pattern.count, pattern[index] != UInt8(ascii: "]") {
      if pattern[index] == UInt8(ascii: "\\"), index + 1 < pattern.count { index += 1 }
      let isRange = index + 2 < pattern.count && pattern[index + 1] == UInt8(ascii: "-")
      let first = pattern[index]
      let last = isRange ? pattern[index + 2] : pattern[index]
      if min(first, last) <= byte, byte <= max(first, last) { isMatch = true }
      index += isRange ? 3 : 1
    }
    return (isMatch != isNegated, min(index + 1, pattern.count))
  }
}

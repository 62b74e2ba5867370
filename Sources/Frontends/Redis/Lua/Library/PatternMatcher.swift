/// A backtracking matcher for Lua 5.1 patterns, with limits on its work and its recursion.
struct PatternMatcher {
  enum Failure: Error {
    case invalid(String)
    case budgetExceeded
  }

  enum Capture {
    case open(start: Int)
    case text(Range<Int>)
    case position(Int)
  }

  struct Match {
    let range: Range<Int>
    let captures: [Capture]
  }

  /// The cost of examining one byte of the pattern or the subject.
  private static let byteCost = 12
  private static let maxCaptures = 32

  private let subject: [UInt8]
  private let pattern: [UInt8]
  private let budget: Int
  private var captures: [Capture] = []
  /// The cost so far, in the units of `WorkBudget`.
  private(set) var cost = 0

  init(subject: [UInt8], pattern: [UInt8], budget: Int) {
    self.subject = subject
    self.pattern = pattern
    self.budget = budget
  }

  /// Returns the first match at or after `start`.
  ///
  /// A plain search gives no byte a special meaning.
  mutating func firstMatch(from start: Int, isPlain: Bool) throws(Failure) -> Match? {
    let isAnchored = !isPlain && symbol(at: 0) == "^"
    for first in stride(from: start, through: isAnchored ? start : subject.count, by: 1) {
      let end =
        isPlain
        ? try match(pattern[...], at: first) : try match(first, isAnchored ? 1 : 0, depth: 0)
      if let end { return Match(range: first..<end, captures: captures) }
    }
    return nil
  }

  private mutating func charge(_ byteCount: Int) throws(Failure) {
    cost += byteCount * Self.byteCost
    if cost > budget { throw .budgetExceeded }
  }

  private func symbol(at index: Int) -> Unicode.Scalar? {
    index < pattern.count ? Unicode.Scalar(pattern[index]) : nil
  }

  private mutating func match(_ text: ArraySlice<UInt8>, at start: Int) throws(Failure) -> Int? {
    try charge(1)
    guard text.count <= subject.count - start else { return nil }
    for (offset, byte) in text.enumerated() {
      guard subject[start + offset] == byte else { return nil }
      try charge(1)
    }
    return start + text.count
  }

  /// Matches the pattern from `index` at `position`, and returns the end of the match.
  ///
  /// If there is no match, the captures are unchanged.
  private mutating func match(_ position: Int, _ index: Int, depth: Int) throws(Failure) -> Int? {
    guard depth < RedisLimits.maxScriptDepth else { throw .invalid("pattern too complex") }
    var position = position
    var index = index
    while let current = symbol(at: index) {
      try charge(1)
      if current == "(" || current == ")" { return try matchCapture(position, index, depth + 1) }
      if current == "$", index + 1 == pattern.count {
        return position == subject.count ? position : nil
      }
      if current == "%", let kind = symbol(at: index + 1),
        kind == "b" || kind == "f" || ("0"..."9").contains(kind)
      {
        guard let end = try matchEscape(kind, position, &index) else { return nil }
        position = end
        continue
      }
      let item = index..<(try endOfItem(at: index))
      if let quantifier = symbol(at: item.upperBound),
        quantifier == "*" || quantifier == "+" || quantifier == "-" || quantifier == "?"
      {
        return try matchRepetition(of: item, quantifier, position, depth + 1)
      }
      guard try matches(item, at: position) else { return nil }
      position += 1
      index = item.upperBound
    }
    return position
  }

  private mutating func matchRepetition(
    of item: Range<Int>,
    _ quantifier: Unicode.Scalar,
    _ start: Int,
    _ depth: Int
  ) throws(Failure) -> Int? {
    var position = start
    if quantifier == "-" {
      while true {
        if let end = try match(position, item.upperBound + 1, depth: depth) { return end }
        guard try matches(item, at: position) else { return nil }
        position += 1
      }
    }
    while quantifier != "?" || position == start, try matches(item, at: position) { position += 1 }
    for next in stride(from: position, through: quantifier == "+" ? start + 1 : start, by: -1) {
      if let end = try match(next, item.upperBound + 1, depth: depth) { return end }
    }
    return nil
  }

  private mutating func matchCapture(
    _ position: Int,
    _ index: Int,
    _ depth: Int
  ) throws(Failure) -> Int? {
    try charge(2 + captures.count)
    if symbol(at: index) == "(" {
      guard captures.count < Self.maxCaptures else { throw .invalid("too many captures") }
      let isPosition = symbol(at: index + 1) == ")"
      captures.append(isPosition ? .position(position) : .open(start: position))
      if let end = try match(position, index + (isPosition ? 2 : 1), depth: depth) { return end }
      captures.removeLast()
      return nil
    }
    for slot in captures.indices.reversed() {
      guard case .open(let start) = captures[slot] else { continue }
      captures[slot] = .text(start..<position)
      if let end = try match(position, index + 1, depth: depth) { return end }
      captures[slot] = .open(start: start)
      return nil
    }
    throw .invalid("invalid pattern capture")
  }

  /// Matches `%bxy`, `%f[set]`, or a back reference, and moves `index` past it.
  private mutating func matchEscape(
    _ kind: Unicode.Scalar,
    _ position: Int,
    _ index: inout Int
  ) throws(Failure) -> Int? {
    index += 2
    switch kind {
    case "b":
      guard index + 1 < pattern.count else { throw .invalid("unbalanced pattern") }
      let opener = pattern[index]
      let closer = pattern[index + 1]
      index += 2
      guard position < subject.count, subject[position] == opener else { return nil }
      var level = 1
      for next in (position + 1)..<subject.count {
        try charge(1)
        level += subject[next] == closer ? -1 : subject[next] == opener ? 1 : 0
        if level == 0 { return next + 1 }
      }
      return nil
    case "f":
      guard symbol(at: index) == "[" else { throw .invalid("missing '[' after '%f' in pattern") }
      let set = index..<(try endOfItem(at: index))
      index = set.upperBound
      try charge(2 * set.count)
      let previous = position > 0 ? subject[position - 1] : 0
      let next = position < subject.count ? subject[position] : 0
      return !contains(previous, in: set) && contains(next, in: set) ? position : nil
    default:
      let slot = Int(kind.value) - Int(UInt8(ascii: "1"))
      guard captures.indices.contains(slot), case .text(let range) = captures[slot] else {
        throw .invalid("invalid capture index")
      }
      return try match(subject[range], at: position)
    }
  }

  // MARK: Single bytes

  /// Returns the end of the literal, class, or set that starts at `start`.
  private mutating func endOfItem(at start: Int) throws(Failure) -> Int {
    switch symbol(at: start) {
    case "%":
      guard start + 1 < pattern.count else { throw .invalid("malformed pattern (ends with '%')") }
      return start + 2
    case "[":
      var index = symbol(at: start + 1) == "^" ? start + 2 : start + 1
      repeat {
        try charge(1)
        guard index < pattern.count else { throw .invalid("malformed pattern (missing ']')") }
        index += symbol(at: index) == "%" ? 2 : 1
      } while symbol(at: index) != "]"
      return index + 1
    default: return start + 1
    }
  }

  private mutating func matches(_ item: Range<Int>, at position: Int) throws(Failure) -> Bool {
    try charge(item.count)
    guard position < subject.count else { return false }
    return switch symbol(at: item.lowerBound) {
    case ".": true
    case "%": Self.contains(subject[position], inClass: pattern[item.lowerBound + 1])
    case "[": contains(subject[position], in: item)
    default: subject[position] == pattern[item.lowerBound]
    }
  }

  private func contains(_ byte: UInt8, in set: Range<Int>) -> Bool {
    let isNegated = symbol(at: set.lowerBound + 1) == "^"
    var index = set.lowerBound + (isNegated ? 2 : 1)
    while index < set.upperBound - 1 {
      if symbol(at: index) == "%" {
        if Self.contains(byte, inClass: pattern[index + 1]) { return !isNegated }
        index += 2
      } else if symbol(at: index + 1) == "-", index + 2 < set.upperBound - 1 {
        if pattern[index] <= byte, byte <= pattern[index + 2] { return !isNegated }
        index += 3
      } else {
        if pattern[index] == byte { return !isNegated }
        index += 1
      }
    }
    return isNegated
  }

  private static func contains(_ byte: UInt8, inClass name: UInt8) -> Bool {
    let isLetter = (97...122).contains(byte.lowercased)
    let isDigit = (48...57).contains(byte)
    let isMember: Bool
    switch Unicode.Scalar(name.lowercased) {
    case "a": isMember = isLetter
    case "c": isMember = byte < 32 || byte == 127
    case "d": isMember = isDigit
    case "l": isMember = (97...122).contains(byte)
    case "p": isMember = (33...126).contains(byte) && !isLetter && !isDigit
    case "s": isMember = byte == 32 || (9...13).contains(byte)
    case "u": isMember = (65...90).contains(byte)
    case "w": isMember = isLetter || isDigit
    case "x": isMember = isDigit || (97...102).contains(byte.lowercased)
    case "z": isMember = byte == 0
    default: return byte == name
    }
    // An uppercase name is the complement of the class.
    return isMember == (name == name.lowercased)
  }
}

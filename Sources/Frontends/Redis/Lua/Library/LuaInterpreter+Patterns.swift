/// The state of the function that `string.gmatch` returns.
final class MatchIterator {
  let subject: [UInt8]
  let pattern: [UInt8]
  var position = 0

  init(subject: [UInt8], pattern: [UInt8]) {
    self.subject = subject
    self.pattern = pattern
  }
}

/// The pattern matching functions of the `string` library.
extension LuaInterpreter {
  /// Implements `string.find` and `string.match`.
  mutating func find(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    let (subject, pattern) = (try string(call, 0), try string(call, 1))
    let position = try integer(call, 2, default: 1)
    let start = min(max(position < 0 ? subject.count + position : position - 1, 0), subject.count)
    var isPlain = false
    if call.function == .find {
      try charge(bytes: 8 * pattern.count)
      isPlain = call[3].isTruthy || !pattern.contains { "^$*+?.([%-".utf8.contains($0) }
    }
    guard let match = try search(subject, for: pattern, from: start, isPlain: isPlain, call.line)
    else { return [.nilValue] }
    if call.function == .match { return try captures(of: match, in: subject, call.line) }
    let bounds = [match.range.lowerBound + 1, match.range.upperBound]
    return bounds.map { LuaValue.number(Double($0)) }
      + (match.captures.isEmpty ? [] : try captures(of: match, in: subject, call.line))
  }

  mutating func makeMatchIterator(_ call: LibraryCall) throws(ExecutionError) -> LuaValue {
    var pattern = try string(call, 1)
    try charge(keys: 1, bytes: pattern.count)
    // A leading caret is an ordinary byte here, because an anchor would end the iteration.
    if pattern.first == UInt8(ascii: "^") { pattern.insert(UInt8(ascii: "%"), at: 0) }
    return .matchIterator(MatchIterator(subject: try string(call, 0), pattern: pattern))
  }

  mutating func advance(_ state: MatchIterator, _ line: Int) throws(ExecutionError) -> [LuaValue] {
    guard let match = try search(state.subject, for: state.pattern, from: state.position, line)
    else { return [] }
    state.position = match.range.upperBound + (match.range.isEmpty ? 1 : 0)
    return try captures(of: match, in: state.subject, line)
  }

  /// Implements `string.gsub`.
  mutating func substitute(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    let (subject, pattern) = (try string(call, 0), try string(call, 1))
    var maxCount = try integer(call, 3, default: .max)
    if pattern.first == UInt8(ascii: "^") { maxCount = min(maxCount, 1) }
    var result: [UInt8] = []
    var (count, copiedCount, position) = (0, 0, 0)
    while count < maxCount,
      let match = try search(subject, for: pattern, from: position, call.line)
    {
      // If there is no replacement, the matched text is copied with the bytes that follow it.
      if let text = try replacement(for: match, in: subject, call) {
        try append(subject[copiedCount..<match.range.lowerBound], to: &result)
        try append(text, to: &result)
        copiedCount = match.range.upperBound
      }
      position = match.range.upperBound + (match.range.isEmpty ? 1 : 0)
      count += 1
    }
    try append(subject[copiedCount...], to: &result)
    return [.text(result), .number(Double(count))]
  }

  private mutating func replacement(
    for match: PatternMatcher.Match,
    in subject: [UInt8],
    _ call: LibraryCall
  ) throws(ExecutionError) -> [UInt8]? {
    let values = try captures(of: match, in: subject, call.line)
    let value: LuaValue
    switch call[2] {
    case .text, .number: return try expandTemplate(call, subject[match.range], captures: values)
    case .table: value = try element(values[0], of: call[2], call.line)
    case .function, .builtIn: value = try self.call(call[2], values, call.line).first ?? .nilValue
    default: throw call.wrongType(2, expected: "string, function, or table")
    }
    guard value.isTruthy else { return nil }
    guard let text = try string(value) else {
      throw call.error("invalid replacement value (a \(value.typeName))")
    }
    return text
  }

  private mutating func expandTemplate(
    _ call: LibraryCall,
    _ matchedText: ArraySlice<UInt8>,
    captures: [LuaValue]
  ) throws(ExecutionError) -> [UInt8] {
    var template = try string(call, 2)[...]
    try charge(steps: 1, bytes: 8 * template.count)
    var result: [UInt8] = []
    while let byte = template.popFirst() {
      if byte != UInt8(ascii: "%") {
        result.append(byte)
      } else if let index = template.removeDecimalNumber(maxDigits: 1) {
        guard index <= captures.count else { throw call.error("invalid capture index") }
        let text = index == 0 ? matchedText : (try string(captures[index - 1]) ?? [])[...]
        try append(text, to: &result)
      } else {
        result.append(template.popFirst() ?? 0)
      }
    }
    return result
  }

  private mutating func search(
    _ subject: [UInt8],
    for pattern: [UInt8],
    from start: Int,
    isPlain: Bool = false,
    _ line: Int
  ) throws(ExecutionError) -> PatternMatcher.Match? {
    try charge(keys: 1)
    var matcher = PatternMatcher(subject: subject, pattern: pattern, budget: turn.meter.remaining)
    let result = Result { () throws(PatternMatcher.Failure) in
      try matcher.firstMatch(from: start, isPlain: isPlain)
    }
    // If the matcher exceeded its budget, this charge fails.
    try charge(bytes: matcher.cost)
    switch result {
    case .success(let match): return match
    case .failure(.invalid(let reason)): throw Self.runtimeError(reason, line)
    case .failure(.budgetExceeded): throw .interrupted(.failure(.workLimitExceeded))
    }
  }

  /// Returns the captured values, or the whole match if the pattern has no captures.
  private mutating func captures(
    of match: PatternMatcher.Match,
    in subject: [UInt8],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    var values: [LuaValue] = []
    for capture in match.captures.isEmpty ? [.text(match.range)] : match.captures {
      try charge(steps: 2)
      switch capture {
      case .open: throw Self.runtimeError("unfinished capture", line)
      case .position(let index): values.append(.number(Double(index + 1)))
      case .text(let range):
        try charge(bytes: range.count)
        values.append(.text(Array(subject[range])))
      }
    }
    return values
  }
}

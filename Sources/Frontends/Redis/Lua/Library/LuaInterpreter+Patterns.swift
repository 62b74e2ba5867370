/// The state of the function that `string.gmatch` returns.
final class MatchIterator: Sendable {
  let subject: [UInt8]
  let pattern: [UInt8]
  /// The index of the iterator's position in ``LuaHeap/matchPositions``.
  let index: Int

  init(subject: [UInt8], pattern: [UInt8], index: Int) {
    self.subject = subject
    self.pattern = pattern
    self.index = index
  }
}

/// The state of `string.gsub`, which pauses at each match.
struct Substitution: Sendable {
  fileprivate let call: LibraryCall
  fileprivate let subject: [UInt8]
  fileprivate let pattern: [UInt8]
  fileprivate let maxCount: Int
  /// The size of the call's arguments.
  fileprivate let argumentByteCount: Int
  fileprivate var result: [UInt8] = []
  fileprivate var count = 0
  /// The length of the part of the subject that `result` stands for.
  fileprivate var copiedCount = 0
  fileprivate var lastMatch: Range<Int>?

  var byteCount: Int { argumentByteCount + 2 * result.count }
}

/// The pattern matching functions of the `string` library.
extension LuaInterpreter {
  /// Implements `string.find` and `string.match`.
  mutating func find(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    let subject = try string(call, 0)
    let pattern = try string(call, 1)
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
    let subject = try string(call, 0)
    let index = state.heap.matchPositions.count
    state.heap.matchPositions.append(0)
    return .matchIterator(MatchIterator(subject: subject, pattern: pattern, index: index))
  }

  mutating func advance(
    _ iterator: MatchIterator,
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    let position = state.heap.matchPositions[iterator.index]
    guard let match = try search(iterator.subject, for: iterator.pattern, from: position, line)
    else { return [] }
    state.heap.matchPositions[iterator.index] = match.range.nextSearchPosition
    return try captures(of: match, in: iterator.subject, line)
  }

  mutating func beginSubstitution(_ call: LibraryCall) throws(ExecutionError) {
    let subject = try string(call, 0)
    let pattern = try string(call, 1)
    let maxCount = try integer(call, 3, default: .max)
    let substitution = Substitution(
      call: call,
      subject: subject,
      pattern: pattern,
      maxCount: pattern.first == UInt8(ascii: "^") ? min(maxCount, 1) : maxCount,
      argumentByteCount: call.arguments.byteCount
    )
    try enterLibrary { $0.substitution = substitution }
  }

  /// Replaces the last match and finds the next, or returns the results of `string.gsub`.
  mutating func advance(
    _ gsub: inout Substitution,
    after replacement: LuaValue?
  ) throws(ExecutionError) -> [LuaValue]? {
    let call = gsub.call
    let subject = gsub.subject
    // If there is no replacement, the matched text is copied with the bytes that follow it.
    if let replacement, replacement.isTruthy, let range = gsub.lastMatch {
      guard let text = try string(replacement) else {
        throw call.error("invalid replacement value (a \(replacement.typeName))")
      }
      try append(subject[gsub.copiedCount..<range.lowerBound], to: &gsub.result)
      try append(text, to: &gsub.result)
      gsub.copiedCount = range.upperBound
    }
    guard gsub.result.count + subject.count - gsub.copiedCount <= RedisLimits.maxCommandBytes else {
      throw call.error("resulting string too large")
    }
    let position = gsub.lastMatch?.nextSearchPosition ?? 0
    guard gsub.count < gsub.maxCount,
      let match = try search(subject, for: gsub.pattern, from: position, call.line)
    else {
      try append(subject[gsub.copiedCount...], to: &gsub.result)
      return [.text(gsub.result), .number(Double(gsub.count))]
    }
    gsub.lastMatch = match.range
    gsub.count += 1
    let values = try captures(of: match, in: subject, call.line)
    switch call[2] {
    case .text, .number:
      state.push(.text(try expandTemplate(call, subject[match.range], captures: values)))
    case .table: state.push(try element(values[0], of: call[2], call.line))
    case .function, .builtIn: state.call(call[2], with: values, line: call.line)
    default: throw call.wrongType(2, expected: "string, function, or table")
    }
    return nil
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
    var matcher = PatternMatcher(subject: subject, pattern: pattern, budget: scope.meter.remaining)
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

extension Range<Int> {
  /// The position at which to search for the match after this one.
  fileprivate var nextSearchPosition: Int { upperBound + (isEmpty ? 1 : 0) }
}

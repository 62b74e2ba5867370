/// The `string` library, except for pattern matching.
extension LuaInterpreter {
  mutating func callString(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    try charge(steps: 1)
    if call.function == .char {
      var text: [UInt8] = []
      for index in call.arguments.indices { text.append(try byte(call, index)) }
      return [.text(text)]
    }
    let text = try string(call, 0)
    switch call.function {
    case .len: return [.number(Double(text.count))]
    case .upper, .lower:
      try charge(bytes: 2 * text.count)
      return [.text(call.function == .upper ? text.map(\.uppercased) : text.map(\.lowercased))]
    case .rep:
      let byteCount = max(try integer(call, 1), 0) * text.count
      guard byteCount <= RedisLimits.maxCommandBytes else {
        throw call.error("resulting string too large")
      }
      try charge(bytes: byteCount)
      return [.text(text.repeated(toCount: byteCount))]
    case .byte:
      let first = try integer(call, 1, default: 1)
      let bytes = text.slice(from: first, through: try integer(call, 2, default: first))
      try charge(values: bytes.count)
      return bytes.map { .number(Double($0)) }
    default:
      let first = try integer(call, 1, default: 1)
      let bytes = text.slice(from: first, through: try integer(call, 2, default: -1))
      try charge(bytes: bytes.count)
      return [.text(Array(bytes))]
    }
  }

  private mutating func byte(_ call: LibraryCall, _ index: Int) throws(ExecutionError) -> UInt8 {
    guard let byte = UInt8(exactly: try integer(call, index)) else {
      throw call.badArgument(index, "invalid value")
    }
    return byte
  }

  // MARK: Formatting

  mutating func format(_ call: LibraryCall) throws(ExecutionError) -> [UInt8] {
    var remaining = try string(call, 0)[...]
    try charge(keys: 1, bytes: 8 * remaining.count)
    var result = [UInt8]()
    var index = 0
    while let byte = remaining.popFirst() {
      guard byte == UInt8(ascii: "%"), remaining.first != byte else {
        if byte == UInt8(ascii: "%") { remaining.removeFirst() }
        result.append(byte)
        continue
      }
      try charge(keys: 2)
      guard let specifier = FormatSpecifier(consuming: &remaining) else {
        throw call.error("invalid format (missing conversion, or width or precision too long)")
      }
      index += 1
      try append(try format(call, index, as: specifier), to: &result)
    }
    return result
  }

  private mutating func format(
    _ call: LibraryCall,
    _ index: Int,
    as specifier: FormatSpecifier
  ) throws(ExecutionError) -> [UInt8] {
    switch specifier.conversion {
    case "s":
      let text = try string(call, index).prefix(specifier.precision ?? .max)
      try charge(bytes: text.count)
      return specifier.pad(Array(text))
    case "c": return specifier.pad([try byte(call, index)])
    case "d", "i", "u", "o", "x", "X": return specifier.format(try wideInteger(call, index))
    case "e", "E", "f", "g", "G":
      let number = try number(call, index)
      try charge(bytes: specifier.numberFormat.cost(of: number))
      return specifier.format(number)
    default: throw call.error("invalid option '%\(specifier.conversion)' to 'format'")
    }
  }
}

/// A `printf` conversion specifier, such as `%-8.3f`.
private struct FormatSpecifier {
  private let flags: ArraySlice<UInt8>
  private let width: Int
  let precision: Int?
  let conversion: Unicode.Scalar

  /// Parses the specifier that follows a `%`.
  ///
  /// As in Lua, its numbers have at most two digits.
  init?(consuming text: inout ArraySlice<UInt8>) {
    flags = text.prefix(5).prefix { "-+ 0".utf8.contains($0) }
    text.removeFirst(flags.count)
    width = text.removeDecimalNumber(maxDigits: 2) ?? 0
    if text.first == UInt8(ascii: ".") {
      text.removeFirst()
      precision = text.removeDecimalNumber(maxDigits: 2) ?? 0
    } else {
      precision = nil
    }
    guard let last = text.popFirst(), !(48...57).contains(last) else { return nil }
    conversion = Unicode.Scalar(last)
  }

  var numberFormat: NumberFormat {
    switch conversion {
    case "f": .fixed(precision: precision ?? 6)
    case "e", "E": .scientific(precision: precision ?? 6)
    default: .general(precision: precision ?? 6)
    }
  }

  private func has(_ flag: Unicode.Scalar) -> Bool { flags.contains(UInt8(ascii: flag)) }

  func pad(_ text: [UInt8]) -> [UInt8] {
    guard text.count < width else { return text }
    let spaces = [UInt8](repeating: UInt8(ascii: " "), count: width - text.count)
    return has("-") ? text + spaces : spaces + text
  }

  func format(_ integer: Int128) -> [UInt8] {
    let isSigned = conversion == "d" || conversion == "i"
    let magnitude = UInt64(truncatingIfNeeded: isSigned ? abs(integer) : integer)
    let radix = conversion == "o" ? 8 : conversion == "x" || conversion == "X" ? 16 : 10
    return layOut(
      sign: isSigned ? sign(isNegative: integer < 0) : [],
      digits: Array(String(magnitude, radix: radix).utf8),
      minDigits: precision
    )
  }

  func format(_ number: Double) -> [UInt8] {
    layOut(
      sign: sign(isNegative: number.sign == .minus && !number.isNaN),
      digits: numberFormat.format(abs(number)),
      minDigits: number.isFinite ? nil : 0
    )
  }

  private func sign(isNegative: Bool) -> [UInt8] {
    Array((isNegative ? "-" : has("+") ? "+" : has(" ") ? " " : "").utf8)
  }

  private func layOut(sign: [UInt8], digits: [UInt8], minDigits: Int?) -> [UInt8] {
    let count = minDigits ?? (has("0") && !has("-") ? width - sign.count : 0)
    let zeros = [UInt8](repeating: UInt8(ascii: "0"), count: max(count - digits.count, 0))
    return pad(sign + zeros + (conversion < "a" ? digits.map(\.uppercased) : digits))
  }
}

extension ArraySlice<UInt8> {
  /// Removes and returns a leading decimal number, or returns `nil` if there is none.
  mutating func removeDecimalNumber(maxDigits: Int) -> Int? {
    let digits = prefix(maxDigits).prefix { (48...57).contains($0) }
    removeFirst(digits.count)
    return digits.isEmpty ? nil : digits.reduce(0) { 10 * $0 + Int($1) - 48 }
  }
}

extension [UInt8] {
  /// Returns the bytes between two Lua positions, which count from the end if they are negative.
  fileprivate func slice(from first: Int, through last: Int) -> ArraySlice<UInt8> {
    let start = Swift.max(first < 0 ? count + first : first - 1, 0)
    let end = Swift.min(last < 0 ? count + last + 1 : last, count)
    return start < end ? self[start..<end] : []
  }

  /// Repeats the bytes until there are `byteCount` of them, which must be a multiple of `count`.
  fileprivate func repeated(toCount byteCount: Int) -> [UInt8] {
    guard byteCount > 0 else { return [] }
    // Append large blocks, because each append has a fixed cost.
    var block = self
    while block.count < Swift.min(byteCount, 1024) { block += block }
    var result: [UInt8] = []
    result.reserveCapacity(byteCount)
    while result.count < byteCount { result += block.prefix(byteCount - result.count) }
    return result
  }
}

import RoostBase

/// The `cjson` library.
///
/// This doesn't use `JSON`, because Lua strings can hold any bytes and each value must be charged.
extension LuaInterpreter {
  /// The bytes that have a short escape sequence, and the letters of those sequences.
  private static let escapedBytes = Array("\"\\/\u{8}\u{c}\n\r\t".utf8)
  private static let escapeLetters = Array(#""\/bfnrt"#.utf8)
  /// The cost of scanning one byte of text.
  private static let jsonByteCost = 16

  // MARK: Encoding

  mutating func encodeJSON(_ call: LibraryCall) throws(ExecutionError) -> [UInt8] {
    guard call.arguments.count == 1 else { throw call.badArgument(0, "expected 1 argument") }
    var output: [UInt8] = []
    try encodeJSON(call[0], to: &output, depth: 0, call)
    return output
  }

  private mutating func encodeJSON(
    _ value: LuaValue,
    to output: inout [UInt8],
    depth: Int,
    _ call: LibraryCall
  ) throws(ExecutionError) {
    try chargeNestedValue(depth: depth, call)
    switch value {
    case .nilValue, .jsonNull: output += "null".utf8
    case .boolean(let flag): output += String(flag).utf8
    case .number(let number):
      guard number.isFinite else {
        throw call.error("Cannot serialise number: must not be NaN or Inf")
      }
      output += try string(value) ?? []
    case .text(let text): try encodeJSON(text, to: &output)
    case .table(let table):
      let entries = try entries(of: table)
      if let length = try arrayLength(keys: entries.map(\.key), call) {
        for index in 1...length {
          output.append(UInt8(ascii: index == 1 ? "[" : ","))
          let element = state.heap[table][.number(Double(index))]
          try encodeJSON(element, to: &output, depth: depth + 1, call)
        }
        return output.append(UInt8(ascii: "]"))
      }
      output.append(UInt8(ascii: "{"))
      for (index, entry) in entries.enumerated() {
        guard let name = try string(entry.key) else {
          throw call.error("Cannot serialise boolean: table key must be a number or string")
        }
        if index > 0 { output.append(UInt8(ascii: ",")) }
        try encodeJSON(name, to: &output)
        output.append(UInt8(ascii: ":"))
        try encodeJSON(entry.value, to: &output, depth: depth + 1, call)
      }
      output.append(UInt8(ascii: "}"))
    default: throw call.error("Cannot serialise \(value.typeName): type not supported")
    }
  }

  /// Returns the largest key if there is one and all are positive integers, and otherwise `nil`.
  private func arrayLength(keys: [LuaValue], _ call: LibraryCall) throws(ExecutionError) -> Int? {
    var length = 0
    for key in keys {
      guard case .number(let number) = key, let index = Int(exactly: number), index > 0 else {
        return nil
      }
      length = max(length, index)
    }
    guard length <= max(2 * keys.count, 10) else {
      throw call.error("Cannot serialise table: excessively sparse array")
    }
    return length > 0 ? length : nil
  }

  private mutating func encodeJSON(
    _ text: [UInt8],
    to output: inout [UInt8]
  ) throws(ExecutionError) {
    try charge(steps: 1, bytes: Self.jsonByteCost * text.count)
    output.append(UInt8(ascii: "\""))
    for byte in text {
      if let index = Self.escapedBytes.firstIndex(of: byte) {
        output.append(UInt8(ascii: "\\"))
        output.append(Self.escapeLetters[index])
      } else if byte < 32 || byte == 127 {
        try charge(keys: 1)
        output += "\\u00\(byte < 16 ? "0" : "")\(String(byte, radix: 16))".utf8
      } else {
        output.append(byte)
      }
    }
    output.append(UInt8(ascii: "\""))
  }

  // MARK: Decoding

  mutating func decodeJSON(_ call: LibraryCall) throws(ExecutionError) -> LuaValue {
    var input = try string(call, 0)[...]
    try charge(bytes: Self.jsonByteCost * input.count)
    let value = try decodeJSON(&input, depth: 0, call)
    input.skipWhitespace()
    guard input.isEmpty else { throw call.expected("the end", at: input) }
    return value
  }

  private mutating func decodeJSON(
    _ input: inout ArraySlice<UInt8>,
    depth: Int,
    _ call: LibraryCall
  ) throws(ExecutionError) -> LuaValue {
    try chargeNestedValue(depth: depth, call)
    if input.skip("\"") { return .text(try decodeJSONString(&input, call)) }
    let isArray = input.skip("[")
    guard isArray || input.skip("{") else { return try decodeJSONLiteral(&input, call) }
    let table = try makeTable()
    let terminator: Unicode.Scalar = isArray ? "]" : "}"
    if input.skip(terminator) { return .table(table) }
    repeat {
      var key = LuaValue.number(Double(state.heap[table].list.count + 1))
      if !isArray {
        guard input.skip("\"") else { throw call.expected("object key string", at: input) }
        key = .text(try decodeJSONString(&input, call))
        guard input.skip(":") else { throw call.expected("colon", at: input) }
      }
      try set(key, to: try decodeJSON(&input, depth: depth + 1, call), in: table, call.line)
    } while input.skip(",")
    guard input.skip(terminator) else { throw call.expected("comma or '\(terminator)'", at: input) }
    return .table(table)
  }

  private mutating func decodeJSONLiteral(
    _ input: inout ArraySlice<UInt8>,
    _ call: LibraryCall
  ) throws(ExecutionError) -> LuaValue {
    let word = input.prefix { $0 > 32 && $0 != 44 && $0 != 93 && $0 != 125 }
    defer { input.removeFirst(word.count) }
    if word.elementsEqual("null".utf8) { return .jsonNull }
    if word.elementsEqual("true".utf8) { return .boolean(true) }
    if word.elementsEqual("false".utf8) { return .boolean(false) }
    guard let number = try number(.text(Array(word))) else {
      throw call.expected("value", at: input)
    }
    return .number(number)
  }

  /// Decodes the string that follows an opening quotation mark.
  private mutating func decodeJSONString(
    _ input: inout ArraySlice<UInt8>,
    _ call: LibraryCall
  ) throws(ExecutionError) -> [UInt8] {
    try charge(keys: 1)
    var text: [UInt8] = []
    while let byte = input.popFirst() {
      if byte == UInt8(ascii: "\"") { return text }
      if byte != UInt8(ascii: "\\") {
        text.append(byte)
      } else if let index = Self.escapeLetters.firstIndex(of: input.first ?? 0) {
        input.removeFirst()
        text.append(Self.escapedBytes[index])
      } else if let scalar = input.removeUnicodeEscape() {
        UTF8.encode(scalar) { text.append($0) }
      } else {
        throw call.expected("a valid escape sequence", at: input)
      }
    }
    throw call.expected("the end of the string", at: input)
  }
}

extension LibraryCall {
  fileprivate func expected(
    _ token: String,
    at input: ArraySlice<UInt8>
  ) -> LuaInterpreter.ExecutionError {
    error("invalid JSON: expected \(token) at character \(input.startIndex + 1)")
  }
}

extension ArraySlice<UInt8> {
  fileprivate mutating func skipWhitespace() {
    while let byte = first, byte == 32 || byte == 9 || byte == 10 || byte == 13 { removeFirst() }
  }

  /// Removes leading whitespace, and then `symbol` if it is next.
  fileprivate mutating func skip(_ symbol: Unicode.Scalar) -> Bool {
    skipWhitespace()
    guard first == UInt8(ascii: symbol) else { return false }
    removeFirst()
    return true
  }

  /// Removes `u`, and a second escape sequence if the two form a surrogate pair.
  fileprivate mutating func removeUnicodeEscape() -> Unicode.Scalar? {
    guard let high = removeCodeUnit() else { return nil }
    if let scalar = Unicode.Scalar(high) { return scalar }
    guard high < 0xDC00, popFirst() == UInt8(ascii: "\\"), let low = removeCodeUnit(),
      (0xDC00...0xDFFF).contains(low)
    else { return nil }
    let offset: UInt32 = (high - 0xD800) << 10 | (low - 0xDC00)
    return Unicode.Scalar(0x10000 + offset)
  }

  private mutating func removeCodeUnit() -> UInt32? {
    guard popFirst() == UInt8(ascii: "u") else { return nil }
    var unit: UInt32 = 0
    for _ in 0..<4 {
      guard let digit = popFirst().flatMap(UInt8.init(hexadecimalDigit:)) else { return nil }
      unit = unit << 4 | UInt32(digit)
    }
    return unit
  }
}

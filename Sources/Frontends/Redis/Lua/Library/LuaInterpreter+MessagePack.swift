/// The `cmsgpack` library.
extension LuaInterpreter {
  // MARK: Encoding

  mutating func encodeMessagePack(_ call: LibraryCall) throws(ExecutionError) -> [UInt8] {
    guard !call.arguments.isEmpty else { throw call.wrongType(0, expected: "value") }
    var output: [UInt8] = []
    for value in call.arguments { try pack(value, to: &output, depth: 0, call) }
    return output
  }

  private mutating func pack(
    _ value: LuaValue,
    to output: inout [UInt8],
    depth: Int,
    _ call: LibraryCall
  ) throws(ExecutionError) {
    try chargeNestedValue(depth: depth, call)
    switch value {
    case .boolean(let flag): output.append(flag ? 0xC3 : 0xC2)
    case .number(let number): output.appendPacked(number)
    case .text(let text):
      if text.count < 32 {
        output.append(0xA0 + UInt8(text.count))
      } else {
        output.appendPacked(Int64(text.count), firstTag: 0xD9)
      }
      try append(text, to: &output)
    case .table(let table):
      let entries = try entries(of: table)
      let isArray = entries.enumerated().allSatisfy { $1.key.equals(.number(Double($0 + 1))) }
      if entries.count < 16 {
        output.append((isArray ? 0x90 : 0x80) + UInt8(entries.count))
      } else {
        output.appendPacked(Int64(entries.count), firstTag: isArray ? 0xDC : 0xDE, minSize: 2)
      }
      for entry in entries {
        if !isArray { try pack(entry.key, to: &output, depth: depth + 1, call) }
        try pack(entry.value, to: &output, depth: depth + 1, call)
      }
    default: output.append(0xC0)
    }
  }

  // MARK: Decoding

  mutating func decodeMessagePack(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    var input = try string(call, 0)[...]
    try charge(bytes: input.count)
    var values: [LuaValue] = []
    while !input.isEmpty { values.append(try unpack(&input, depth: 0, call)) }
    return values
  }

  private mutating func unpack(
    _ input: inout ArraySlice<UInt8>,
    depth: Int,
    _ call: LibraryCall
  ) throws(ExecutionError) -> LuaValue {
    try chargeNestedValue(depth: depth, call)
    func read(_ size: Int) throws(ExecutionError) -> UInt64 {
      try input.removeBytes(size, call).integer(isBigEndian: true)
    }
    let tag = Int(try read(1))
    let count: Int
    switch tag {
    case 0x00...0x7F, 0xE0...0xFF: return .number(Double(Int8(truncatingIfNeeded: tag)))
    case 0xC0: return .nilValue
    case 0xC2, 0xC3: return .boolean(tag == 0xC3)
    case 0xCA: return .number(Double(Float(bitPattern: UInt32(try read(4)))))
    case 0xCB: return .number(Double(bitPattern: try read(8)))
    case 0xCC...0xCF: return .number(Double(try read(1 << (tag - 0xCC))))
    case 0xD0...0xD3:
      let size = 1 << (tag - 0xD0)
      return .number(Double(try read(size).signExtended(fromSize: size)))
    case 0xA0...0xBF, 0xD9...0xDB:
      let size = tag < 0xD9 ? tag - 0xA0 : Int(try read(1 << (tag - 0xD9)))
      return .text(Array(try input.removeBytes(size, call)))
    case 0x80...0x9F: count = tag & 0xF
    case 0xDC...0xDF: count = Int(try read(2 << (tag & 1)))
    default: throw call.error("Bad data format in input.")
    }
    let isArray = (0x90...0xDD).contains(tag)
    let table = try makeTable()
    for index in 0..<count {
      let key = isArray ? .number(Double(index + 1)) : try unpack(&input, depth: depth + 1, call)
      try set(key, to: try unpack(&input, depth: depth + 1, call), in: table, call.line)
    }
    return .table(table)
  }
}

extension [UInt8] {
  /// Appends a number in its shortest exact encoding.
  fileprivate mutating func appendPacked(_ number: Double) {
    if let integer = Int64(exactly: number) {
      guard !(-32...127).contains(integer) else {
        return append(UInt8(truncatingIfNeeded: integer))
      }
      appendPacked(integer, firstTag: integer < 0 ? 0xD0 : 0xCC)
    } else if let float = Float(exactly: number) {
      append(0xCA)
      appendInteger(UInt64(float.bitPattern), size: 4, isBigEndian: true)
    } else {
      append(0xCB)
      appendInteger(number.bitPattern, size: 8, isBigEndian: true)
    }
  }

  /// Appends a tag and an integer.
  ///
  /// Each tag after `firstTag` doubles the integer's size.
  fileprivate mutating func appendPacked(_ integer: Int64, firstTag: UInt8, minSize: Int = 1) {
    let bitCount =
      integer < 0 ? 65 - (~integer).leadingZeroBitCount : 64 - integer.leadingZeroBitCount
    var tag = firstTag
    var size = minSize
    while 8 * size < bitCount {
      tag += 1
      size *= 2
    }
    append(tag)
    appendInteger(UInt64(bitPattern: integer), size: size, isBigEndian: true)
  }
}

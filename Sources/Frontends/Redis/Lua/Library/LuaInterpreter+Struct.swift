/// The `struct` library, without alignment.
extension LuaInterpreter {
  private struct Field {
    enum Kind {
      case integer(isSigned: Bool)
      case float
      case padding
      /// A string of fixed size. If the size is 0, the previous number is its length.
      case bytes
      case terminatedString
    }

    let kind: Kind
    let size: Int
    let isBigEndian: Bool
  }

  private mutating func fields(_ call: LibraryCall) throws(ExecutionError) -> [Field] {
    var format = try string(call, 0)[...]
    try charge(keys: 1, steps: 2 * format.count)
    var fields = [Field]()
    var isBigEndian = false
    func add(_ kind: Field.Kind, _ size: Int) {
      fields.append(Field(kind: kind, size: size, isBigEndian: isBigEndian))
    }
    while let byte = format.popFirst() {
      let option = Unicode.Scalar(byte)
      let integer = Field.Kind.integer(isSigned: byte == byte.lowercased)
      switch option {
      case " ": continue
      case "<", ">": isBigEndian = option == ">"
      case "b", "B": add(integer, 1)
      case "h", "H": add(integer, 2)
      case "l", "L", "T": add(integer, 8)
      case "i", "I":
        let size = format.removeDecimalNumber(maxDigits: 2) ?? 4
        guard (1...8).contains(size) else {
          throw call.badArgument(0, "integer size must be 1 to 8")
        }
        add(integer, size)
      case "f": add(.float, 4)
      case "d": add(.float, 8)
      case "x": add(.padding, 1)
      case "c": add(.bytes, format.removeDecimalNumber(maxDigits: 9) ?? 1)
      case "s": add(.terminatedString, 0)
      default: throw call.badArgument(0, "invalid format option '\(option)'")
      }
    }
    return fields
  }

  mutating func packStruct(_ call: LibraryCall) throws(ExecutionError) -> [UInt8] {
    var output = [UInt8]()
    var index = 1
    for field in try fields(call) {
      switch field.kind {
      case .padding:
        output.append(0)
        continue
      case .integer:
        let bits = UInt64(truncatingIfNeeded: try wideInteger(call, index))
        output.appendInteger(bits, size: field.size, isBigEndian: field.isBigEndian)
      case .float:
        let number = try number(call, index)
        let bits = field.size == 4 ? UInt64(Float(number).bitPattern) : number.bitPattern
        output.appendInteger(bits, size: field.size, isBigEndian: field.isBigEndian)
      case .bytes, .terminatedString:
        let text = try string(call, index)
        guard text.count >= field.size else { throw call.badArgument(index, "string too short") }
        try append(text.prefix(field.size == 0 ? text.count : field.size), to: &output)
        if case .terminatedString = field.kind { output.append(0) }
      }
      index += 1
    }
    return output
  }

  mutating func unpackStruct(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    let text = try string(call, 1)
    let position = try integer(call, 2, default: 1)
    guard (1...(text.count + 1)).contains(position) else {
      throw call.badArgument(2, "offset out of range")
    }
    var input = text[(position - 1)...]
    var values: [LuaValue] = []
    for field in try fields(call) {
      var size = field.size
      if case .terminatedString = field.kind {
        size = input.prefix { $0 != 0 }.count + 1
      } else if size == 0 {
        guard case .number(let length)? = values.popLast(), let count = UInt32(exactly: length)
        else { throw call.error("format 'c0' needs a previous size") }
        size = Int(count)
      }
      try charge(bytes: 2 * min(size, input.count))
      let bytes = try input.removeBytes(size, call)
      var bits: UInt64 { bytes.integer(isBigEndian: field.isBigEndian) }
      switch field.kind {
      case .padding: continue
      case .integer(isSigned: true):
        values.append(.number(Double(bits.signExtended(fromSize: size))))
      case .integer: values.append(.number(Double(bits)))
      case .float where size == 4: values.append(.number(Double(Float(bitPattern: UInt32(bits)))))
      case .float: values.append(.number(Double(bitPattern: bits)))
      case .bytes: values.append(.text(Array(bytes)))
      case .terminatedString: values.append(.text(Array(bytes.dropLast())))
      }
    }
    return values + [.number(Double(input.startIndex + 1))]
  }
}

extension [UInt8] {
  /// Appends the low `size` bytes of `bits`.
  mutating func appendInteger(_ bits: UInt64, size: Int, isBigEndian: Bool) {
    for index in 0..<size {
      append(UInt8(truncatingIfNeeded: bits >> (8 * (isBigEndian ? size - 1 - index : index))))
    }
  }
}

extension ArraySlice<UInt8> {
  /// Removes and returns the first `size` bytes of the input that `call` is decoding.
  mutating func removeBytes(
    _ size: Int,
    _ call: LibraryCall
  ) throws(LuaInterpreter.ExecutionError) -> ArraySlice<UInt8> {
    guard size <= count else {
      throw call.error("\(call.function.rawValue): data string too short")
    }
    defer { removeFirst(size) }
    return prefix(size)
  }

  /// Returns the unsigned integer that up to eight bytes encode.
  func integer(isBigEndian: Bool) -> UInt64 {
    let bits: UInt64 = reduce(0) { $0 << 8 | UInt64($1) }
    return isBigEndian ? bits : bits.byteSwapped >> (64 - 8 * count)
  }
}

extension UInt64 {
  /// Interprets the low `size` bytes as a two's complement integer.
  func signExtended(fromSize size: Int) -> Int64 {
    let shift = 64 - 8 * size
    return Int64(bitPattern: self << shift) >> shift
  }
}

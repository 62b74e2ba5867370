package import RoostBase

/// How the value of a field is written.
package enum ProtobufWire: UInt64, Sendable {
  case varint = 0
  case fixed64 = 1
  case bytes = 2
  case fixed32 = 5
}

/// Reading: a message is fields in any order, and those that are unknown are skipped.
extension Span<UInt8> {
  /// Takes a number of up to 64 bits from the front, seven bits a byte, the least significant first.
  package mutating func readVarint() throws(WireError) -> UInt64 {
    var number: UInt64 = 0
    for place in 0..<min(count, 10) {
      let byte = self[place]
      number |= UInt64(byte & 0x7F) << UInt64(7 * place)
      guard byte & 0x80 != 0 else {
        self = extracting(droppingFirst: place + 1)
        return number
      }
    }
    guard count >= 10 else { throw .truncated(needed: count + 1, available: count) }
    throw .invalid("number of a protocol buffer")
  }

  /// Takes the number of the next field and how its value is written; nil at the end.
  package mutating func readField() throws(WireError) -> (number: Int, wire: ProtobufWire)? {
    guard !isEmpty else { return nil }
    let tag = try readVarint()
    guard let wire = ProtobufWire(rawValue: tag & 7), (1..<1 << 29).contains(tag >> 3) else {
      throw .invalid("field of a protocol buffer")
    }
    return (Int(tag >> 3), wire)
  }

  /// Takes the length of the bytes that follow, and makes sure that they are there.
  package mutating func readLength() throws(WireError) -> Int {
    let length = try readVarint()
    guard length <= UInt64(count) else {
      throw .truncated(needed: Int(clamping: length), available: count)
    }
    return Int(length)
  }

  /// Takes the value of a field that holds bytes or text.
  package mutating func readFieldBytes(_ wire: ProtobufWire) throws(WireError) -> [UInt8] {
    guard wire == .bytes else { throw .invalid("kind of a field") }
    return try readBytes(try readLength())
  }

  /// Takes the value of a field that holds a number.
  package mutating func readNumber(_ wire: ProtobufWire) throws(WireError) -> UInt64 {
    guard wire == .varint else { throw .invalid("kind of a field") }
    return try readVarint()
  }

  /// Takes the value of a field that nobody here knows.
  package mutating func skip(_ wire: ProtobufWire) throws(WireError) {
    switch wire {
    case .varint: _ = try readVarint()
    case .fixed64: _ = try read(UInt64.self)
    case .fixed32: _ = try read(UInt32.self)
    case .bytes:
      let length = try readLength()
      self = extracting(droppingFirst: length)
    }
  }
}

/// Writing: what is 0 or empty is left out.
extension [UInt8] {
  package mutating func append(varint number: UInt64) {
    var rest = number
    while rest >= 0x80 {
      append(UInt8(truncatingIfNeeded: rest) | 0x80)
      rest >>= 7
    }
    append(UInt8(rest))
  }

  package mutating func append(field: Int, _ number: UInt64) {
    guard number != 0 else { return }
    append(varint: UInt64(field) << 3)
    append(varint: number)
  }

  package mutating func append(field: Int, _ flag: Bool) { append(field: field, flag ? 1 : 0) }

  package mutating func append(field: Int, _ bytes: [UInt8]) {
    guard !bytes.isEmpty else { return }
    append(element: field, bytes)
  }

  package mutating func append(field: Int, _ text: String) {
    append(field: field, Array(text.utf8))
  }

  /// Appends one of several values of a field, which is there even if it is empty.
  package mutating func append(element field: Int, _ bytes: [UInt8]) {
    append(varint: UInt64(field) << 3 | ProtobufWire.bytes.rawValue)
    append(varint: UInt64(bytes.count))
    append(contentsOf: bytes)
  }

  /// Appends a message within this one, whose fields `body` appends.
  package mutating func append(message field: Int, _ body: (inout [UInt8]) -> Void) {
    append(varint: UInt64(field) << 3 | ProtobufWire.bytes.rawValue)
    let start = count
    append(0)
    body(&self)
    var length = count - start - 1
    guard length >= 0x80 else { return self[start] = UInt8(length) }
    // Its length needs more than the one byte that was left for it.
    var bytes: [UInt8] = []
    while length >= 0x80 {
      bytes.append(UInt8(length & 0x7F) | 0x80)
      length >>= 7
    }
    bytes.append(UInt8(length))
    replaceSubrange(start...start, with: bytes)
  }
}

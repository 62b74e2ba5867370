import RoostBase

/// The subset of Protocol Buffers encoding needed for etcd requests.
extension [UInt8] {
  mutating func append(field: Int, _ bytes: [UInt8]) {
    append(varint: UInt64(field << 3 | 2))
    append(varint: UInt64(bytes.count))
    append(contentsOf: bytes)
  }

  mutating func append(field: Int, _ number: UInt64) {
    append(varint: UInt64(field << 3))
    append(varint: number)
  }
}

/// A decoded varint or length-delimited field.
struct ProtobufField {
  var number: Int
  var value: UInt64
  var bytes: Range<Int>

  /// Decodes the field at `offset`, or returns `nil` at the end of the message or on invalid input.
  static func next(in message: Span<UInt8>, at offset: inout Int) -> ProtobufField? {
    var input = message.extracting(droppingFirst: offset)
    guard let tag = try? input.readVarint(), let value = try? input.readVarint() else { return nil }
    offset = message.count - input.count
    var field = ProtobufField(number: Int(tag >> 3), value: value, bytes: offset..<offset)
    switch tag & 7 {
    case 0: return field
    case 2:
      guard value <= UInt64(message.count - offset) else { return nil }
      field.bytes = offset..<(offset + Int(value))
      offset += Int(value)
      return field
    default: return nil
    }
  }

  /// Returns the first field with the given field number.
  static func first(_ number: Int, in message: Span<UInt8>) -> ProtobufField? {
    var offset = 0
    while let field = next(in: message, at: &offset) {
      if field.number == number { return field }
    }
    return nil
  }
}

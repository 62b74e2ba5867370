package import RoostBase
import RoostWire

/// The wire type of a protobuf field.
package enum ProtobufWireType: UInt64, Sendable {
  case varint = 0
  case fixed64 = 1
  case bytes = 2
  case fixed32 = 5
}

/// The encoded sizes of protobuf fields whose number is below 16.
enum ProtobufSize {
  /// The maximum number of fields in a request message other than a transaction.
  static let maxFieldCount = 20

  /// Returns the size of a varint field, which is omitted if it is zero.
  static func ofVarint(_ value: UInt64) -> Int {
    value == 0 ? 0 : 1 + (70 - value.leadingZeroBitCount) / 7
  }

  /// Returns the size of a bytes field or nested message, which is omitted if it is empty.
  static func ofBytes(_ count: Int) -> Int { ofVarint(UInt64(count)) + count }
}

/// Protobuf decoding primitives, which consume bytes from the front of the span.
extension Span<UInt8> {
  /// Reads the next field number and wire type, or returns `nil` at the end of the message.
  package mutating func readTag() throws(WireError) -> (number: Int, wire: ProtobufWireType)? {
    guard !isEmpty else { return nil }
    let tag = try readVarint()
    guard let wireType = ProtobufWireType(rawValue: tag & 7), (1..<1 << 29).contains(tag >> 3)
    else {
      throw .invalid("protobuf field tag")
    }
    return (Int(tag >> 3), wireType)
  }

  /// Reads a length prefix and checks that at least that many bytes remain.
  package mutating func readLength() throws(WireError) -> Int {
    let length = try readVarint()
    guard length <= UInt64(count) else {
      throw .truncated(needed: Int(clamping: length), available: count)
    }
    return Int(length)
  }

  /// Reads the value of a `bytes` or `string` field.
  package mutating func readFieldBytes(_ wireType: ProtobufWireType) throws(WireError) -> [UInt8] {
    guard wireType == .bytes else { throw .invalid("protobuf wire type") }
    return try readBytes(try readLength())
  }

  /// Skips a `bytes` field and returns the range of its value in a message of `end` bytes.
  mutating func readFieldRange(
    _ wireType: ProtobufWireType,
    end: Int
  ) throws(WireError) -> Range<Int> {
    guard wireType == .bytes else { throw .invalid("protobuf wire type") }
    return try readRange(try readLength(), end: end)
  }

  /// Reads the value of a varint field.
  package mutating func readUnsigned(_ wireType: ProtobufWireType) throws(WireError) -> UInt64 {
    guard wireType == .varint else { throw .invalid("protobuf wire type") }
    return try readVarint()
  }

  /// Throws an error if a message has more than `limit` fields, including repetitions.
  ///
  /// Decoding a field can allocate, so a message of two-byte fields would be slow for its size.
  func checkFieldCount(limit: Int) throws(WireError) {
    guard count > 2 * limit else { return }
    var input = extracting(...)
    var fieldCount = 0
    while let (_, wireType) = try input.readTag() {
      fieldCount += 1
      guard fieldCount <= limit else {
        throw .tooLarge(field: "field count", byteCount: UInt64(fieldCount), limit: limit)
      }
      try input.skip(wireType)
    }
  }

  /// Skips the value of an unknown field.
  package mutating func skip(_ wireType: ProtobufWireType) throws(WireError) {
    switch wireType {
    case .varint: _ = try readVarint()
    case .fixed64: _ = try read(UInt64.self)
    case .fixed32: _ = try read(UInt32.self)
    case .bytes:
      let length = try readLength()
      self = extracting(droppingFirst: length)
    }
  }
}

/// Protobuf encoding primitives, which omit zero and empty singular fields.
extension [UInt8] {
  package mutating func append(field: Int, _ value: UInt64) {
    guard value != 0 else { return }
    append(varint: UInt64(field) << 3)
    append(varint: value)
  }

  package mutating func append(field: Int, _ flag: Bool) { append(field: field, flag ? 1 : 0) }

  package mutating func append(field: Int, _ bytes: [UInt8]) { append(field: field, bytes.span) }

  mutating func append(field: Int, _ bytes: borrowing Span<UInt8>) {
    guard !bytes.isEmpty else { return }
    append(message: field, byteCount: bytes.count)
    append(contentsOf: bytes)
  }

  package mutating func append(field: Int, _ text: String) {
    append(field: field, Array(text.utf8))
  }

  /// Appends an element of a repeated field, even if the element is empty.
  package mutating func append(element field: Int, _ bytes: [UInt8]) {
    append(message: field, byteCount: bytes.count)
    append(contentsOf: bytes.span)
  }

  /// Appends the tag and length of a nested message, which the caller must follow with its fields.
  mutating func append(message field: Int, byteCount: Int) {
    append(varint: UInt64(field) << 3 | ProtobufWireType.bytes.rawValue)
    append(varint: UInt64(byteCount))
  }

  /// Appends a nested message whose fields are written by `body`.
  package mutating func append(message field: Int, _ body: (inout [UInt8]) -> Void) {
    append(message: field, byteCount: 0)
    let start = count - 1
    body(&self)
    let length = count - start - 1
    guard length >= 0x80 else {
      self[start] = UInt8(length)
      return
    }
    // The length doesn't fit in the one byte reserved for it, so replace that byte with a varint.
    var bytes: [UInt8] = []
    bytes.append(varint: UInt64(length))
    replaceSubrange(start...start, with: bytes)
  }
}

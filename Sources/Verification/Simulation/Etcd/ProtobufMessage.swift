import RoostBase
import RoostWire

/// A protobuf message as a list of fields.
///
/// The simulated etcd client shares no code with the frontend, so that a mistake in an encoder
/// can't be canceled out by the same mistake in a decoder.
struct ProtobufMessage {
  enum Value {
    case integer(UInt64)
    case bytes([UInt8])
  }

  private var fields: [(number: Int, value: Value)] = []

  init() {}

  /// Decodes a message that has only varint and length-delimited fields.
  init(decoding bytes: [UInt8]) throws(WireError) {
    var input = bytes[...]
    while !input.isEmpty {
      let tag = try Self.readVarint(&input)
      let integer = try Self.readVarint(&input)
      if tag & 7 == 0 {
        fields.append((Int(tag >> 3), .integer(integer)))
        continue
      }
      guard tag & 7 == 2, integer <= UInt64(input.count) else { throw .invalid("protobuf field") }
      fields.append((Int(tag >> 3), .bytes(Array(input.prefix(Int(integer))))))
      input = input.dropFirst(Int(integer))
    }
  }

  var encoded: [UInt8] {
    var output: [UInt8] = []
    for (number, value) in fields {
      switch value {
      case .integer(let integer): output += Self.varint(UInt64(number) << 3) + Self.varint(integer)
      case .bytes(let bytes):
        output += Self.varint(UInt64(number) << 3 | 2) + Self.varint(UInt64(bytes.count))
        output += bytes
      }
    }
    return output
  }

  // MARK: Writing

  mutating func add(_ number: Int, integer: UInt64) { fields.append((number, .integer(integer))) }
  mutating func add(_ number: Int, flag: Bool) { if flag { add(number, integer: 1) } }
  mutating func add(_ number: Int, bytes: [UInt8]) { fields.append((number, .bytes(bytes))) }
  mutating func add(_ number: Int, message: Self) { add(number, bytes: message.encoded) }

  /// Adds a revision, unless it is zero.
  mutating func add(_ number: Int, revision: Revision) {
    if revision != .zero { add(number, integer: revision.rawValue) }
  }

  /// Returns a message that has this one as its only field.
  func wrapped(inField number: Int) -> Self {
    var wrapper = Self()
    wrapper.add(number, message: self)
    return wrapper
  }

  // MARK: Reading

  func integer(_ number: Int) -> UInt64 {
    guard case .integer(let integer)? = lastValue(number) else { return 0 }
    return integer
  }

  func bytes(_ number: Int) -> [UInt8] {
    guard case .bytes(let bytes)? = lastValue(number) else { return [] }
    return bytes
  }

  func flag(_ number: Int) -> Bool { integer(number) != 0 }

  /// Returns a revision, or zero if the field is missing.
  func revision(_ number: Int) -> Revision { Revision(integer(number)) }

  /// Returns a nested message, which is empty if the field is missing.
  func message(_ number: Int) throws(WireError) -> Self { try Self(decoding: bytes(number)) }

  /// Returns the elements of a repeated field.
  func messages(_ number: Int) throws(WireError) -> [Self] {
    var messages: [Self] = []
    for field in fields where field.number == number {
      guard case .bytes(let bytes) = field.value else { throw .invalid("protobuf wire type") }
      messages.append(try Self(decoding: bytes))
    }
    return messages
  }

  /// Returns the elements of a repeated field of etcd's `KeyValue` type.
  func entries(_ number: Int) throws(WireError) -> [KeyValue] {
    try messages(number).map { entry in
      KeyValue(
        key: entry.bytes(1),
        value: entry.bytes(5),
        revisions: (entry.revision(2), entry.revision(3)),
        version: entry.integer(4),
        lease: entry.integer(6)
      )
    }
  }

  private func lastValue(_ number: Int) -> Value? { fields.last { $0.number == number }?.value }

  private static func varint(_ value: UInt64) -> [UInt8] {
    value < 0x80 ? [UInt8(value)] : [UInt8(value & 0x7F) | 0x80] + varint(value >> 7)
  }

  private static func readVarint(_ input: inout ArraySlice<UInt8>) throws(WireError) -> UInt64 {
    var value: UInt64 = 0
    for shift in stride(from: 0, to: 64, by: 7) {
      guard let byte = input.popFirst() else { break }
      value |= UInt64(byte & 0x7F) << UInt64(shift)
      if byte < 0x80 { return value }
    }
    throw .invalid("protobuf varint")
  }
}

import RoostBase
import RoostWire

/// Fields 1 to 4 of a request message that has no repeated fields, indexed by field number.
///
/// As in etcd 3.7, a field that has the wrong wire type reads as missing.
struct ProtobufFields: Sendable {
  private(set) var integers = InlineArray<5, UInt64>(repeating: 0)
  /// The strings, byte strings, and nested messages.
  private(set) var bytes = InlineArray<5, [UInt8]>(repeating: [])

  init(_ message: borrowing Span<UInt8>) throws(EtcdError) {
    self = try EtcdError.decoding(message, Self.init(decoding:))
  }

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    while let (fieldNumber, wireType) = try input.readTag() {
      switch (fieldNumber, wireType) {
      case (1...4, .varint): integers[fieldNumber] = try input.readVarint()
      case (1...4, .bytes): bytes[fieldNumber] = try input.readFieldBytes(wireType)
      default: try input.skip(wireType)
      }
    }
  }

  func signed(_ fieldNumber: Int) -> Int64 { Int64(bitPattern: integers[fieldNumber]) }
}

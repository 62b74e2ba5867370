import RoostBase
import RoostWire

/// A Redis string or hash and its encoding in the store.
///
/// Strings are normally stored verbatim so that clients of other protocols can read them. Hashes,
/// and strings that happen to start with the magic bytes, use this layout:
///
///     size  field
///     2     magic    0x00 0x52
///     1     type     0x53 for a string, 0x48 for a hash
///     ...   payload  the string, or each field's name and value with 4-byte length prefixes
enum StoredValue: Hashable, Sendable {
  case string([UInt8])
  case hash([HashField])

  struct HashField: Hashable, Sendable {
    let name: [UInt8]
    var value: [UInt8]
  }

  private static let magic: [UInt8] = [0, UInt8(ascii: "R")]

  init(_ bytes: [UInt8]) {
    guard bytes.starts(with: Self.magic), bytes.count > 2 else {
      self = .string(bytes)
      return
    }
    switch bytes[2] {
    case UInt8(ascii: "S"): self = .string(Array(bytes.dropFirst(3)))
    case UInt8(ascii: "H"):
      var input = bytes.span.extracting(droppingFirst: 3)
      // Another protocol may have written a value that has the hash header but doesn't decode.
      self = (try? Self.decodeFields(&input)).map { .hash($0) } ?? .string(bytes)
    default: self = .string(bytes)
    }
  }

  private static func decodeFields(_ input: inout Span<UInt8>) throws(WireError) -> [HashField] {
    var fields: [HashField] = []
    while !input.isEmpty {
      let name = try input.readPrefixedBytes("field", limit: CommandLimits.valueByteCount)
      let value = try input.readPrefixedBytes("field", limit: CommandLimits.valueByteCount)
      fields.append(HashField(name: name, value: value))
    }
    return fields
  }

  var encoded: [UInt8] {
    switch self {
    case .string(let text):
      return text.starts(with: Self.magic) ? Self.magic + [UInt8(ascii: "S")] + text : text
    case .hash(let fields):
      var bytes = Self.magic + [UInt8(ascii: "H")]
      for field in fields {
        bytes.append(prefixed: field.name)
        bytes.append(prefixed: field.value)
      }
      return bytes
    }
  }

  var typeName: String {
    switch self {
    case .string: "string"
    case .hash: "hash"
    }
  }
}

extension RedisError {
  static let wrongType = RedisError(
    "WRONGTYPE Operation against a key holding the wrong kind of value"
  )
}

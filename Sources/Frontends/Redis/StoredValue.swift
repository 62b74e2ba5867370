import RoostBase
import RoostWire

/// The value of a key by its type.
///
/// Texts are stored as they are, so that every client can read them. What begins with the bytes 0 and `R` says its type
/// in the third one.
///
///     size  field
///     2     0, 52
///     1     type     53: text, which itself begins with 0, 52; 48: hash
///     ...   text, or for each field of a hash its name and its value, each 4+n
enum StoredValue: Hashable, Sendable {
  case string([UInt8])
  case hash([HashField])

  struct HashField: Hashable, Sendable {
    let name: [UInt8]
    var value: [UInt8]
  }

  private static let mark: [UInt8] = [0, UInt8(ascii: "R")]

  init(_ bytes: [UInt8]) {
    guard bytes.starts(with: Self.mark), bytes.count > 2 else {
      self = .string(bytes)
      return
    }
    switch bytes[2] {
    case UInt8(ascii: "S"): self = .string(Array(bytes.dropFirst(3)))
    case UInt8(ascii: "H"):
      var input = bytes.span.extracting(droppingFirst: 3)
      // Another client may have written what only looks like a hash.
      self = (try? Self.fields(&input)).map { .hash($0) } ?? .string(bytes)
    default: self = .string(bytes)
    }
  }

  private static func fields(_ input: inout Span<UInt8>) throws(WireError) -> [HashField] {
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
      return text.starts(with: Self.mark) ? Self.mark + [UInt8(ascii: "S")] + text : text
    case .hash(let fields):
      var bytes = Self.mark + [UInt8(ascii: "H")]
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

/// A Redis string or hash and its encoding in the store.
///
/// Strings are normally stored verbatim so that clients of other protocols can read them. Hashes,
/// and strings that happen to start with the magic bytes, use this layout:
///
///     size  field
///     2     magic    0x00 0x52
///     1     type     0x53 for a string, 0x48 for a hash
///     ...   payload  the string, or each field's name and value with 4-byte length prefixes
enum StoredValue: Sendable {
  case string([UInt8])
  case hash(RedisHash)

  private static let magic: [UInt8] = [0, UInt8(ascii: "R")]
  private static let stringHeader = magic + [UInt8(ascii: "S")]
  static let hashHeader = magic + [UInt8(ascii: "H")]

  /// Decodes a value and returns it with the cost of doing so.
  static func decode(_ bytes: [UInt8]) -> (value: StoredValue, cost: Int) {
    if bytes.starts(with: stringHeader) {
      return (.string(Array(bytes.dropFirst(stringHeader.count))), bytes.count)
    }
    guard bytes.starts(with: hashHeader) else { return (.string(bytes), 0) }
    // Another protocol may have written a value that has the hash header but doesn't decode.
    guard let hash = RedisHash(encoded: bytes) else { return (.string(bytes), bytes.count) }
    return (.hash(hash), hash.count * RedisHash.fieldCost)
  }

  var encoded: [UInt8] {
    switch self {
    case .string(let text): text.starts(with: Self.magic) ? Self.stringHeader + text : text
    case .hash(let hash): hash.encoded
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

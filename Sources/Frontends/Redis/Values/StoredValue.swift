/// A Redis value and its encoding in the store.
///
/// Strings are normally stored verbatim so that clients of other protocols can read them. Other
/// types, and strings that happen to start with the magic bytes, use this layout:
///
///     size  field
///     2     magic    0x00 0x52
///     1     type     "S" string, "H" hash, "L" list, "U" set, or "Z" sorted set
///     ...   payload  the string, or a sequence of items with 4-byte length prefixes
///
/// A list has one item per element. The other collections alternate between names and values. A
/// set's values are empty, and a sorted set's are little-endian doubles.
enum StoredValue: Sendable {
  case string([UInt8])
  case hash(RedisHash)
  case list(RedisList)
  case set(RedisHash)
  case sortedSet(RedisSortedSet)

  static let headerByteCount = 3
  private static let magic: [UInt8] = [0, UInt8(ascii: "R")]
  private static let stringHeader = magic + [UInt8(ascii: "S")]
  static let hashHeader = magic + [UInt8(ascii: "H")]
  static let listHeader = magic + [UInt8(ascii: "L")]
  static let setHeader = magic + [UInt8(ascii: "U")]
  static let sortedSetHeader = magic + [UInt8(ascii: "Z")]

  /// Decodes a value and returns it with the cost of doing so.
  static func decode(_ bytes: [UInt8]) -> (value: StoredValue, cost: Int) {
    guard bytes.starts(with: magic) else { return (.string(bytes), 0) }
    if bytes.starts(with: stringHeader) {
      return (.string(Array(bytes.dropFirst(headerByteCount))), bytes.count)
    } else if bytes.starts(with: hashHeader), let hash = RedisHash(encoded: bytes) {
      return (.hash(hash), hash.count * RedisHash.fieldCost)
    } else if bytes.starts(with: listHeader), let list = RedisList(encoded: bytes) {
      return (.list(list), list.count * RedisList.elementCost)
    } else if bytes.starts(with: setHeader), let set = RedisHash(encoded: bytes),
      set.count <= RedisLimits.maxCollectionElements, !set.hasValues
    {
      return (.set(set), set.count * RedisHash.fieldCost)
    } else if bytes.starts(with: sortedSetHeader), let set = RedisSortedSet(encoded: bytes) {
      return (.sortedSet(set), set.count * RedisSortedSet.entryCost)
    }
    // Another protocol may have written a value that has a header but doesn't decode.
    return (.string(bytes), bytes.count)
  }

  static func encode(string text: [UInt8]) -> [UInt8] {
    text.starts(with: magic) ? stringHeader + text : text
  }

  var typeName: String {
    switch self {
    case .string: "string"
    case .hash: "hash"
    case .list: "list"
    case .set: "set"
    case .sortedSet: "zset"
    }
  }
}

extension RedisError {
  static let wrongType = RedisError(
    "WRONGTYPE Operation against a key holding the wrong kind of value"
  )
  static let tooManyElements = RedisError(
    "ERR list, set, or sorted set exceeds \(RedisLimits.maxCollectionElements) elements",
    abortsTransaction: true
  )
}

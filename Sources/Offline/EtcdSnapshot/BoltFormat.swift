/// The layout of bbolt, the database format that etcd uses for its store.
///
/// Integers are little-endian. Each page starts with a header of page ID (8 bytes), kind (2),
/// element count (2), and overflow page count (4). Pages 0 and 1 are meta pages:
///
///     offset  size  field
///     16      4     magic
///     20      4     version
///     24      4     page size
///     28      4     flags
///     32      16    root bucket
///     48      8     page ID of the freelist
///     56      8     page count
///     64      8     transaction ID
///     72      8     FNV-1a hash of the preceding fields
///
/// A bucket is a B+ tree, described by its root page ID (8) and a sequence number (8). If the ID is
/// 0, its only page follows inline. The root bucket maps names to the other buckets.
///
/// The header of a tree page is followed by its elements, and then by their keys and values. A leaf
/// element has flags (4), a key offset (4), a key length (4), and a value length (4). A branch
/// element has a key offset (4), a key length (4), and a page ID (8). Offsets are relative to the
/// element.
enum BoltFormat {
  enum PageKind: UInt16 {
    case branch = 1
    case leaf = 2
    case meta = 4
    case freelist = 16
  }

  static let magic: UInt32 = 0xED0C_DAED
  static let version: UInt32 = 2
  static let headerByteCount = 16
  static let elementByteCount = 16
  static let bucketByteCount = 16
  /// The size of a meta page's header and fields.
  static let metaByteCount = 80
  /// The flag of a leaf element whose value is a bucket.
  static let bucketFlag: UInt32 = 1

  static func checksum(ofMeta fields: some Sequence<UInt8>) -> UInt64 {
    fields.reduce(0xCBF2_9CE4_8422_2325) { ($0 ^ UInt64($1)) &* 0x100_0000_01B3 }
  }

  /// Returns the little-endian integer of `byteCount` bytes at `offset`, which must be in bounds.
  static func integer(in bytes: [UInt8], at offset: Int, byteCount: Int = 8) -> UInt64 {
    var value: UInt64 = 0
    for index in 0..<byteCount { value |= UInt64(bytes[offset + index]) << UInt64(8 * index) }
    return value
  }
}

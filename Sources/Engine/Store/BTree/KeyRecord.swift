import RoostBase

/// One version of a key, in one place of a ``RecordAllocator`` that is not changed until the record is given back.
///
/// The tree, the history and every copy of the state name it by its address. A removed key leaves a record without a
/// value, a tombstone, until history has gone past it.
///
///     offset  size  field
///     0       8     modified   revision that made this version
///     8       8     created    revision that created the key
///     16      8     version    from 1; 0 for a tombstone
///     24      8     lease      or session; 0: none
///     32      8     position   of the change that made it
///     40      4     checksum   of key and value
///     44      2     key bytes
///     46      2     1 if the value lies in a file, else 0
///     48      4     value bytes
///     52      ...   key, and the value or where it lies: a snapshot and an offset, each 8 bytes
///
/// SAFETY of the struct: whoever holds the map, or a copy of it, may read the records that it led to until it is written.
@safe struct KeyRecord: @unchecked Sendable {
  private static let headerByteCount = 52
  /// What stands in place of a value that lies in a file.
  static let locationByteCount = 16
  private static let evictedFlag: UInt64 = 1 << 48

  let start: UnsafeRawPointer

  /// The numbers of a version.
  struct Metadata: Equatable, Sendable {
    var modified: UInt64
    var created: UInt64
    var version: UInt64
    var lease: UInt64
    var position: UInt64
  }

  /// How many bytes a record needs.
  static func byteCount(_ keyByteCount: Int, _ valueByteCount: Int) -> Int {
    headerByteCount + keyByteCount + valueByteCount
  }

  /// Fills a place that has room for the record, and begins at a multiple of 8.
  init(
    at place: UnsafeMutableRawPointer,
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ numbers: Metadata
  ) {
    var checksum = CRC32C(of: key)
    checksum.update(with: value)
    unsafe self.init(at: place, key, numbers, UInt64(checksum.value), valueByteCount: value.count)
    unsafe value.withUnsafeBytes { value in
      if let source = value.baseAddress {
        // SAFETY: the caller has seen to the room.
        unsafe (place + Self.headerByteCount + key.count)
          .copyMemory(from: source, byteCount: value.count)
      }
    }
  }

  /// Fills a place that has room for the record with all but a value that lies in a file.
  init(
    at place: UnsafeMutableRawPointer,
    _ key: borrowing Span<UInt8>,
    _ numbers: Metadata,
    checksum: UInt32,
    valueByteCount: Int,
    storedAt stored: ValueLocation
  ) {
    let flags = UInt64(checksum) | Self.evictedFlag
    unsafe self.init(at: place, key, numbers, flags, valueByteCount: valueByteCount)
    let end = unsafe place + Self.headerByteCount + key.count
    // SAFETY: the caller has seen to the room.
    unsafe end.storeBytes(of: stored.snapshot, as: UInt64.self)
    unsafe end.storeBytes(of: stored.offset, toByteOffset: 8, as: UInt64.self)
  }

  private init(
    at place: UnsafeMutableRawPointer,
    _ key: borrowing Span<UInt8>,
    _ numbers: Metadata,
    _ checksumAndFlags: UInt64,
    valueByteCount: Int
  ) {
    precondition(key.count <= Int(UInt16.max), "a key's length has 16 bits")
    let header =
      [
        numbers.modified, numbers.created, numbers.version, numbers.lease, numbers.position,
        checksumAndFlags | UInt64(key.count) << 32,
      ] as InlineArray<6, UInt64>
    // SAFETY: the caller has seen to the room.
    for index in 0..<6 {
      unsafe place.storeBytes(of: header[index], toByteOffset: 8 * index, as: UInt64.self)
    }
    unsafe place.storeBytes(of: UInt32(valueByteCount), toByteOffset: 48, as: UInt32.self)
    unsafe key.withUnsafeBytes { key in
      if let source = key.baseAddress {
        unsafe (place + Self.headerByteCount).copyMemory(from: source, byteCount: key.count)
      }
    }
    unsafe start = UnsafeRawPointer(place)
  }

  var modified: UInt64 { field(0) }
  var created: UInt64 { field(8) }
  var version: UInt64 { field(16) }
  var lease: UInt64 { field(24) }
  var position: UInt64 { field(32) }

  var isTombstone: Bool { version == 0 }
  /// Whether the value lies in a file: ``withValue(from:_:)`` reads it.
  var isEvicted: Bool { field(40) & Self.evictedFlag != 0 }
  /// Of key and value.
  var checksum: UInt32 { UInt32(truncatingIfNeeded: field(40)) }
  var keyByteCount: Int { Int(field(40) >> 32 & 0xFFFF) }
  var valueByteCount: Int { Int(unsafe start.load(fromByteOffset: 48, as: UInt32.self)) }
  /// Key and value together.
  var byteCount: Int { keyByteCount + valueByteCount }

  var metadata: Metadata {
    Metadata(
      modified: modified,
      created: created,
      version: version,
      lease: lease,
      position: position
    )
  }

  /// What this version adds to the hash of the keyspace.
  var hash: UInt64 {
    // Wherever the value lies.
    let checksum = field(40) & ~Self.evictedFlag
    return StateHash.mix(checksum ^ StateHash.mix(modified ^ StateHash.mix(version ^ lease << 1)))
  }

  var key: [UInt8] { withKey { $0.copied() } }
  /// The value, which lies in memory.
  var value: [UInt8] { withValue { $0.copied() } }

  /// Where the value lies, which is in a file.
  var valueLocation: ValueLocation {
    precondition(isEvicted, "the value lies in a file")
    // SAFETY: its place stands behind the key.
    let end = unsafe start + Self.headerByteCount + keyByteCount
    return unsafe ValueLocation(
      snapshot: end.loadUnaligned(as: UInt64.self),
      offset: end.loadUnaligned(fromByteOffset: 8, as: UInt64.self)
    )
  }

  /// Lends the key's bytes.
  @inline(__always)
  func withKey<Result>(_ body: (borrowing Span<UInt8>) -> Result) -> Result {
    withBytes(from: 0, keyByteCount, body)
  }

  /// Lends the bytes of a value that lies in memory.
  @inline(__always)
  func withValue<Result>(_ body: (borrowing Span<UInt8>) -> Result) -> Result {
    precondition(!isEvicted, "the value lies in memory")
    return withBytes(from: keyByteCount, valueByteCount, body)
  }

  @inline(__always)
  private func withBytes<Result>(
    from offset: Int,
    _ count: Int,
    _ body: (borrowing Span<UInt8>) -> Result
  ) -> Result {
    // SAFETY: key and value lie there, behind each other.
    let bytes = unsafe UnsafeBufferPointer(
      start: (start + Self.headerByteCount + offset).assumingMemoryBound(to: UInt8.self),
      count: count
    )
    return unsafe body(bytes.span)
  }

  /// Appends the version as a reply carries it, as `KeyValue`.
  func encode(
    into output: inout [UInt8],
    from values: borrowing EvictedValues,
    withValue: Bool = true
  ) {
    output.append(littleEndian: UInt16(keyByteCount))
    withKey { output.append(contentsOf: $0) }
    output.append(littleEndian: UInt32(withValue ? valueByteCount : 0))
    if withValue { self.withValue(from: values) { output.append(contentsOf: $0) } }
    output.append(littleEndian: (created, modified, version, lease))
  }

  /// How many bytes ``encode(into:from:withValue:)`` appends.
  func encodedByteCount(withValue: Bool) -> Int {
    38 + (withValue ? byteCount : keyByteCount)
  }

  /// Whether this and `other` are one and the same version.
  func isSameVersion(as other: KeyRecord) -> Bool { position == other.position }

  /// Brings near what a comparison or a replacement touches.
  @inline(__always)
  func prefetch(_ byteCount: Int = 72) { unsafe Prefetch.bytes(at: start, count: byteCount) }

  @inline(__always)
  private func field(_ offset: Int) -> UInt64 {
    // SAFETY: the offset is that of a number of the header.
    unsafe start.load(fromByteOffset: offset, as: UInt64.self)
  }
}

/// How the hash of a state is made from the hashes of its parts.
enum StateHash {
  /// Spreads every bit of `number` over all bits of the result.
  @inline(__always)
  static func mix(_ number: UInt64) -> UInt64 {
    var mixed = number &+ 0x9E37_79B9_7F4A_7C15
    mixed = (mixed ^ mixed >> 30) &* 0xBF58_476D_1CE4_E5B9
    mixed = (mixed ^ mixed >> 27) &* 0x94D0_49BB_1331_11EB
    return mixed ^ mixed >> 31
  }
}

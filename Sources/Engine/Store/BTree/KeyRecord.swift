import RoostBase

/// An immutable version of a key, stored in a ``RecordAllocator`` slot.
///
/// The tree, the change log, and every copy of the state refer to a record by its address. Deleting
/// a key leaves a tombstone, a record without a value, until the deletion is compacted.
///
///     offset  size  field
///     0       8     modified   revision that wrote this version
///     8       8     created    revision that created the key
///     16      8     version    starts at 1; 0 for a tombstone
///     24      8     lease      lease or session ID; 0 if none
///     32      8     position   position in the change log
///     40      4     checksum   CRC-32C of the key and value
///     44      2     key length
///     46      2     unused
///     48      4     value length
///     52      ...   key
///     ...     ...   value
///
/// SAFETY: A record obtained from a tree remains valid while that copy of the tree is alive and
/// unmodified.
@safe struct KeyRecord: @unchecked Sendable {
  private static let headerByteCount = 52

  let start: UnsafeRawPointer

  /// The MVCC fields of the record header.
  struct Metadata: Equatable, Sendable {
    var modified: UInt64
    var created: UInt64
    var version: UInt64
    var lease: UInt64
    var position: UInt64
  }

  /// Returns the size of a record with the given key and value lengths, including its header.
  static func byteCount(_ keyByteCount: Int, _ valueByteCount: Int) -> Int {
    headerByteCount + keyByteCount + valueByteCount
  }

  /// Creates a reference to the record that is stored at `start`.
  init(start: UnsafeRawPointer) { unsafe self.start = start }

  /// Writes a record to `slot`, which must be 8-byte aligned and large enough to hold it.
  init(
    at slot: UnsafeMutableRawPointer,
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ metadata: Metadata,
    checksum: UInt32
  ) {
    precondition(key.count <= Int(UInt16.max), "key length must fit in 16 bits")
    let header =
      [
        metadata.modified, metadata.created, metadata.version, metadata.lease, metadata.position,
        UInt64(checksum) | UInt64(key.count) << 32,
      ] as InlineArray<6, UInt64>
    // SAFETY: The caller guarantees that the slot is large enough.
    for index in 0..<6 {
      unsafe slot.storeBytes(of: header[index], toByteOffset: 8 * index, as: UInt64.self)
    }
    unsafe slot.storeBytes(of: UInt32(value.count), toByteOffset: 48, as: UInt32.self)
    unsafe Self.copy(key, to: slot + Self.headerByteCount)
    unsafe Self.copy(value, to: slot + Self.headerByteCount + key.count)
    unsafe start = UnsafeRawPointer(slot)
  }

  @inline(__always)
  private static func copy(_ bytes: borrowing Span<UInt8>, to address: UnsafeMutableRawPointer) {
    // SAFETY: The address is in a slot that has room for the bytes.
    unsafe bytes.withUnsafeBytes { bytes in
      if let source = bytes.baseAddress {
        unsafe address.copyMemory(from: source, byteCount: bytes.count)
      }
    }
  }

  /// Returns the checksum that a record with the given key and value stores.
  @inline(__always)
  static func checksum(of key: borrowing Span<UInt8>, _ value: borrowing Span<UInt8>) -> UInt32 {
    var checksum = CRC32C(of: key)
    checksum.update(with: value)
    return checksum.value
  }

  var modified: UInt64 { field(0) }
  var created: UInt64 { field(8) }
  var version: UInt64 { field(16) }
  var lease: UInt64 { field(24) }
  var position: UInt64 { field(32) }

  var isTombstone: Bool { version == 0 }
  /// The CRC-32C of the key and value.
  var checksum: UInt32 { UInt32(truncatingIfNeeded: field(40)) }
  var keyByteCount: Int { Int(field(40) >> 32 & 0xFFFF) }
  var valueByteCount: Int { Int(unsafe start.load(fromByteOffset: 48, as: UInt32.self)) }
  /// The combined length of the key and value.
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

  /// This version's contribution to the keyspace hash.
  var hash: UInt64 {
    StateHash.mix(field(40) ^ StateHash.mix(modified ^ StateHash.mix(version ^ lease << 1)))
  }

  var key: [UInt8] { withKey { $0.copied() } }
  var value: [UInt8] { withValue { $0.copied() } }

  /// A description of the corruption if the key and value no longer match their checksum.
  var corruption: String? {
    let actual = withKey { key in withValue { Self.checksum(of: key, $0) } }
    guard actual != checksum else { return nil }
    return """
      \(StateEncoder.memoryCorruption): checksum mismatch in a record from revision \(modified)
      """
  }

  /// Calls `body` with the bytes of the key.
  @inline(__always)
  func withKey<Result>(_ body: (borrowing Span<UInt8>) -> Result) -> Result {
    withBytes(from: 0, keyByteCount, body)
  }

  /// Calls `body` with the bytes of the value.
  @inline(__always)
  func withValue<Result>(_ body: (borrowing Span<UInt8>) -> Result) -> Result {
    withBytes(from: keyByteCount, valueByteCount, body)
  }

  @inline(__always)
  private func withBytes<Result>(
    from offset: Int,
    _ count: Int,
    _ body: (borrowing Span<UInt8>) -> Result
  ) -> Result {
    // SAFETY: The key and value are stored contiguously after the header.
    let bytes = unsafe UnsafeBufferPointer(
      start: (start + Self.headerByteCount + offset).assumingMemoryBound(to: UInt8.self),
      count: count
    )
    return unsafe body(bytes.span)
  }

  /// Appends the record in the `KeyValue` wire format.
  func encode(into output: inout [UInt8], withValue: Bool = true) {
    output.append(littleEndian: UInt16(keyByteCount))
    withKey { output.append(contentsOf: $0) }
    output.append(littleEndian: UInt32(withValue ? valueByteCount : 0))
    if withValue { self.withValue { output.append(contentsOf: $0) } }
    output.append(littleEndian: (created, modified, version, lease))
  }

  /// Appends the record in the `KeyValue` wire format, with the value's size in place of the value.
  func encodeWithValueSize(into output: inout [UInt8]) {
    output.append(littleEndian: UInt16(keyByteCount))
    withKey { output.append(contentsOf: $0) }
    output.append(littleEndian: UInt32(MemoryLayout<UInt32>.size))
    output.append(littleEndian: UInt32(valueByteCount))
    output.append(littleEndian: (created, modified, version, lease))
  }

  /// Returns the number of bytes that ``encode(into:withValue:)`` appends.
  func encodedByteCount(withValue: Bool) -> Int {
    38 + (withValue ? byteCount : keyByteCount)
  }

  /// Returns whether both records were written by the same change.
  func isSameVersion(as other: KeyRecord) -> Bool { position == other.position }

  /// Prefetches the start of the record, which key comparisons and overwrites read.
  @inline(__always)
  func prefetch(_ byteCount: Int = 72) { unsafe Prefetch.bytes(at: start, count: byteCount) }

  @inline(__always)
  private func field(_ offset: Int) -> UInt64 {
    // SAFETY: Callers pass the offset of an aligned 8-byte header field.
    unsafe start.load(fromByteOffset: offset, as: UInt64.self)
  }
}

/// Helpers for combining hashes into the state hash.
enum StateHash {
  /// Mixes `value` with SplitMix64 so that every input bit affects every output bit.
  @inline(__always)
  static func mix(_ value: UInt64) -> UInt64 {
    var mixed = value &+ 0x9E37_79B9_7F4A_7C15
    mixed = (mixed ^ mixed >> 30) &* 0xBF58_476D_1CE4_E5B9
    mixed = (mixed ^ mixed >> 27) &* 0x94D0_49BB_1331_11EB
    return mixed ^ mixed >> 31
  }
}

import RoostBase
import RoostWire

/// An immutable version of a key, stored in a ``RecordAllocator`` slot.
///
/// The tree, the change log, and every copy of the state refer to a record by its address. Deleting
/// a key leaves a tombstone, a record without a value, until the deletion is compacted.
///
///     offset  size  field
///     0       4     CRC-32C of the key and value
///     4       2     key length
///     6       1     header length: 32, 40, or 72
///     7       3     value length
///     10      7     modified
///     17      7     created
///     24      3     version
///     27      5     position
///     32      8     lease, if the header is longer than 32 bytes
///     40      32    the four counters in full, if one of them doesn't fit in its field
///     ...     ...   key
///     ...     ...   value
///
/// Revisions get the widest fields, because a restore derives them from the wall clock, which can
/// raise them to about 2^47. This layout is private to the process: snapshots, hashes, and quotas
/// don't depend on it.
///
/// SAFETY: A record obtained from a tree remains valid while that copy of the tree is alive and
/// unmodified.
@safe struct KeyRecord: @unchecked Sendable {
  private static let shortHeaderByteCount = 32
  private static let leaseHeaderByteCount = 40
  private static let wideHeaderByteCount = 72

  let start: UnsafeRawPointer

  /// The MVCC fields of the record header.
  struct Metadata: Equatable, Sendable {
    var modified: Revision
    var created: Revision
    var version: UInt64
    var lease: LeaseNumber
    var position: UInt64

    /// The length of the shortest header that holds these fields.
    @inline(__always)
    var headerByteCount: Int {
      let revisionBits = modified.rawValue | created.rawValue
      guard revisionBits >> 56 | version >> 24 | position >> 40 == 0 else {
        return wideHeaderByteCount
      }
      return lease == .zero ? shortHeaderByteCount : leaseHeaderByteCount
    }
  }

  init(start: UnsafeRawPointer) { unsafe self.start = start }

  /// Writes a record to `slot`, which must be 8-byte aligned and large enough to hold it.
  init(
    at slot: UnsafeMutableRawPointer,
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ metadata: Metadata,
    checksum: UInt32
  ) {
    precondition(key.count >> 16 | value.count >> 24 == 0, "lengths must fit in their fields")
    let headerByteCount = metadata.headerByteCount
    // SAFETY: The caller guarantees that the slot is large enough.
    @inline(__always)
    func store<Value: FixedWidthInteger & BitwiseCopyable>(_ value: Value, at offset: Int) {
      unsafe slot.storeBytes(of: value.littleEndian, toByteOffset: offset, as: Value.self)
    }
    // A revision's field has 7 bytes, so its 8-byte store also covers the byte before the field.
    // The stores go from high offsets to low ones, so that the next store overwrites that byte.
    store(metadata.position << 24 | metadata.version, at: 24)
    store(metadata.created.rawValue << 8, at: 16)
    store(metadata.modified.rawValue << 8, at: 9)
    store(UInt32(truncatingIfNeeded: value.count << 8 | headerByteCount), at: 6)
    store(UInt16(truncatingIfNeeded: key.count), at: 4)
    store(checksum, at: 0)
    if headerByteCount > Self.shortHeaderByteCount { store(metadata.lease.rawValue, at: 32) }
    if headerByteCount == Self.wideHeaderByteCount {
      store(metadata.modified.rawValue, at: 40)
      store(metadata.created.rawValue, at: 48)
      store(metadata.version, at: 56)
      store(metadata.position, at: 64)
    }
    unsafe Self.copy(key, to: slot + headerByteCount)
    unsafe Self.copy(value, to: slot + headerByteCount + key.count)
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

  /// The revision that wrote this version.
  var modified: Revision { Revision(isWide ? field(40) : field(9) >> 8) }
  /// The revision that created the key.
  var created: Revision { Revision(isWide ? field(48) : field(16) >> 8) }
  /// The number of writes since the key was created, or 0 for a tombstone.
  var version: UInt64 { isWide ? field(56) : field(24) & 0xFF_FFFF }
  /// The position of this version's change in the change log.
  var position: UInt64 { isWide ? field(64) : field(24) >> 24 }
  /// The lease or session ID, or 0 if there is none.
  var lease: LeaseNumber {
    headerByteCount == Self.shortHeaderByteCount ? .zero : LeaseNumber(field(32))
  }
  /// The number that a record of an index stores in place of ``created``, such as a slot.
  var payload: UInt64 { created.rawValue }

  var isTombstone: Bool { version == 0 }
  /// The CRC-32C of the key and value.
  var checksum: UInt32 { field(0) }
  var keyByteCount: Int { Int(field(4) as UInt16) }
  var headerByteCount: Int { Int(field(6) as UInt8) }
  var valueByteCount: Int { Int((field(6) as UInt32) >> 8) }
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
    let contents = UInt64(checksum) | UInt64(keyByteCount) << 32
    let versionHash = StateHash.mix(version ^ lease.rawValue << 1)
    return StateHash.mix(contents ^ StateHash.mix(modified.rawValue ^ versionHash))
  }

  var key: [UInt8] { withKey { $0.copied() } }
  var value: [UInt8] { withValue { $0.copied() } }

  /// The failure to report if the key and value no longer match their checksum.
  var corruption: SnapshotFailure? {
    let actual = withKey { key in withValue { Self.checksum(of: key, $0) } }
    guard actual != checksum else { return nil }
    return .memoryCorruption("checksum mismatch in a record from revision \(modified)")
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
      start: (start + headerByteCount + offset).assumingMemoryBound(to: UInt8.self),
      count: count
    )
    return unsafe body(bytes.span)
  }

  /// Appends the record in the `KeyValue` wire format.
  func encode(into output: inout [UInt8], withValue: Bool = true) {
    let byteCount = encodedByteCount(withValue: withValue)
    let keyEnd = 2 + keyByteCount
    let valueCount = withValue ? valueByteCount : 0
    let counters = (
      created.rawValue.littleEndian, modified.rawValue.littleEndian, version.littleEndian,
      lease.rawValue.littleEndian
    )
    output.append(addingCapacity: byteCount) { output in
      // SAFETY: The buffer has `byteCount` bytes, which these fields fill exactly.
      unsafe output.withUnsafeMutableBufferPointer { buffer, initializedCount in
        guard let first = buffer.baseAddress else { return }
        let base = UnsafeMutableRawPointer(first)
        unsafe base.storeBytes(of: UInt16(keyByteCount).littleEndian, as: UInt16.self)
        withKey { unsafe Self.copy($0, to: base + 2) }
        unsafe (base + keyEnd).storeBytes(of: UInt32(valueCount).littleEndian, as: UInt32.self)
        if withValue { self.withValue { unsafe Self.copy($0, to: base + keyEnd + 4) } }
        unsafe (base + byteCount - 32).storeBytes(of: counters, as: type(of: counters))
        initializedCount = byteCount
      }
    }
  }

  /// Appends the record in the `KeyValue` wire format, with the value's size in place of the value.
  func encodeWithValueSize(into output: inout [UInt8]) {
    output.append(littleEndian: UInt16(keyByteCount))
    withKey { output.append(contentsOf: $0) }
    output.append(littleEndian: UInt32(MemoryLayout<UInt32>.size))
    output.append(littleEndian: UInt32(valueByteCount))
    output.append(littleEndian: (created.rawValue, modified.rawValue, version, lease.rawValue))
  }

  /// Returns the number of bytes that ``encode(into:withValue:)`` appends.
  func encodedByteCount(withValue: Bool) -> Int {
    38 + (withValue ? byteCount : keyByteCount)
  }

  /// Returns whether both records were written by the same change.
  func isSameVersion(as other: KeyRecord) -> Bool { position == other.position }

  /// Prefetches the start of the record, which key comparisons and overwrites read.
  @inline(__always)
  func prefetch(_ byteCount: Int = 56) { unsafe Prefetch.bytes(at: start, count: byteCount) }

  private var isWide: Bool { headerByteCount == Self.wideHeaderByteCount }

  @inline(__always)
  private func field<Value: FixedWidthInteger & BitwiseCopyable>(_ offset: Int) -> Value {
    // SAFETY: Callers pass an offset and a type whose bytes are all inside the header.
    Value(littleEndian: unsafe start.loadUnaligned(fromByteOffset: offset, as: Value.self))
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

extension KeyRecord.Metadata {
  /// Creates the metadata for a record of an index, which has no revisions and no lease.
  init(payload: UInt64 = 0) {
    self.init(modified: .zero, created: Revision(payload), version: 1, lease: .zero, position: 0)
  }
}

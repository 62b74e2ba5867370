import RoostBase

/// A 512-byte unit of a segment, which the disk writes atomically.
///
///     offset  size  field
///     0       4     checksum   CRC-32C of bytes 4..<512, XORed with the sector's salt
///     4       4     mark       bits 0-1: 1 header, 2 body, 3 trailer; bits 2-31: group number
///     8       504   content
///
/// The salt is derived from the cluster, the node, the file's original segment number, and the
/// sector number, so a sector from another file or offset fails validation. An unused segment
/// contains only zeros or stale groups, and no sector is written twice. A sector is therefore
/// *zero* (never written), *valid*, or *corrupt*, and a power failure can't make it corrupt.
enum Sector {
  static let byteCount = 512
  static let contentOffset = 8
  static let contentByteCount = byteCount - contentOffset

  enum Kind: UInt32 {
    case header = 1
    case body = 2
    case trailer = 3
  }

  enum State: Equatable {
    case zero
    /// An unwritten sector in which one or two bits have flipped.
    case strayBits
    case valid(Kind, group: UInt32)
    case corrupt
  }

  /// Returns the low 30 bits of a group number, which each of the group's sectors stores.
  static func tag(of group: UInt64) -> UInt32 {
    UInt32(truncatingIfNeeded: group) & 0x3FFF_FFFF
  }

  /// Returns whether `tag` belongs to a group before `group`, assuming they are within 2^29 groups.
  static func isTag(_ tag: UInt32, before group: UInt64) -> Bool {
    (tag &- self.tag(of: group)) & 0x3FFF_FFFF >= 0x2000_0000
  }

  /// Validates and classifies the sector in `bytes`.
  static func state(of bytes: borrowing Span<UInt8>, at sector: Int, in salt: SegmentSalt) -> State
  {
    if bytes.isZero { return .zero }
    var input = bytes.extracting(0..<bytes.count)
    guard bytes.count == byteCount, let storedChecksum = try? input.read(UInt32.self),
      storedChecksum == CRC32C(of: input).value ^ salt.mask(of: sector),
      let mark = try? input.read(UInt32.self), let kind = Kind(rawValue: mark & 3)
    else { return countSetBits(in: bytes, upTo: 3) < 3 ? .strayBits : .corrupt }
    return .valid(kind, group: mark >> 2)
  }

  /// Writes the kind and group tag of a sector whose content is already in the buffer.
  static func mark(_ kind: Kind, of group: UInt64, in buffer: DiskBuffer, at offset: Int) {
    buffer.put(littleEndian: kind.rawValue | tag(of: group) << 2, at: offset + 4)
  }

  /// Writes the checksums of `count` consecutive marked sectors, starting at sector number
  /// `sector`.
  static func seal(
    _ sector: Int,
    count: Int,
    in buffer: DiskBuffer,
    at offset: Int,
    salt: SegmentSalt
  ) {
    var sealedCount = 0
    while count - sealedCount >= 4 {
      let start = offset + sealedCount * byteCount
      let checksums = buffer.withSpan { bytes in
        CRC32C.interleavedChecksums(
          of: bytes.extracting(start + 4..<start + 4 * byteCount),
          stride: byteCount,
          byteCount: byteCount - 4
        )
      }
      let first = sector + sealedCount
      put(checksums.0, of: first, in: buffer, at: start, salt)
      put(checksums.1, of: first + 1, in: buffer, at: start + byteCount, salt)
      put(checksums.2, of: first + 2, in: buffer, at: start + 2 * byteCount, salt)
      put(checksums.3, of: first + 3, in: buffer, at: start + 3 * byteCount, salt)
      sealedCount += 4
    }
    while sealedCount < count {
      let start = offset + sealedCount * byteCount
      let checksum = buffer.checksum(of: start + 4..<start + byteCount).value
      put(checksum, of: sector + sealedCount, in: buffer, at: start, salt)
      sealedCount += 1
    }
  }

  private static func put(
    _ checksum: UInt32,
    of sector: Int,
    in buffer: DiskBuffer,
    at offset: Int,
    _ salt: SegmentSalt
  ) {
    buffer.put(littleEndian: checksum ^ salt.mask(of: sector), at: offset)
  }

  /// Counts the bits set in `bytes`, stopping early once the count reaches `limit`.
  static func countSetBits(in bytes: borrowing Span<UInt8>, upTo limit: Int) -> Int {
    var count = 0
    for index in bytes.indices where bytes[index] != 0 {
      count += bytes[index].nonzeroBitCount
      if count >= limit { break }
    }
    return count
  }
}

/// A hash of the cluster, node, and segment number that is mixed into each sector's checksum.
struct SegmentSalt: Equatable {
  private let seed: UInt64

  init(_ identity: JournalIdentity, segment: UInt64) {
    var seed: UInt64 = 0
    for component in [identity.cluster.rawValue, identity.node.rawValue, segment] {
      var mixer = SplitMix64(seed: seed ^ component)
      seed = mixer.next()
    }
    self.seed = seed
  }

  /// Returns the value to XOR with a sector's checksum.
  func mask(of sector: Int) -> UInt32 {
    var mixer = SplitMix64(seed: seed ^ UInt64(sector))
    return UInt32(truncatingIfNeeded: mixer.next())
  }
}

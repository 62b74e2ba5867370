import RoostBase

/// The header stored in the first 4,096 bytes of a segment file.
///
///     offset  size  field
///     0       8     magic          "ROOSTLOG"
///     8       4     version        1; 2 if packed; 3 if recycled
///     12      4     block size     group alignment: 512, 1024, 2048, or 4096
///     16      8     cluster
///     24      8     node
///     32      8     segment        the number in the file's name; numbers are never reused
///     40      8     byte count     of the file
///     48      8     first group    the number of the first group
///     56      56    summary        before the first group
///     112     8     void segment   the segment in which recovery cut the log, or 0
///     120     8     void offset    the offset of that cut
///     128     8     last group     the number of the last group if packed, otherwise 0
///     136     8     byte count     of the file before repacking if packed, otherwise 0
///     144     8     original       the file's original segment number if recycled, otherwise 0
///     152     8     unused         1 if recycled and not yet written to, otherwise 0
///     160     8     revokes from   0, or the first segment whose cut this header revokes
///     168     340   reserved       0
///     508     4     checksum       CRC-32C of bytes 0..<508
///
/// The header is stored twice, at offsets 0 and 2048. It is written together with the first group,
/// so an all-zero segment is preallocated but unused. A recycled file instead starts with a
/// placeholder header that is marked as unused and holds a lower bound for the first group number.
/// Sectors from earlier groups are treated as unwritten. A new file whose size differs from the
/// previous segment's also gets a placeholder, with its own number as the original.
///
/// If the log has a torn or corrupt tail, recovery *cuts* it by recording the offset in the next
/// segment's header. The data from that offset up to the new segment is *void*: it stays on disk
/// but is ignored.
///
/// A *packed* segment holds the same records in fewer, larger groups (see ``RepackSegmentJob``).
/// It is renamed into place only after it is completely durable.
package struct SegmentHeader: Equatable, Sendable {
  static let byteCount = 512
  static let secondCopyOffset = 2048
  /// The size of the header area, which is also the offset of the first group.
  static let areaByteCount = 4096
  static let version: UInt32 = 1
  static let packedVersion: UInt32 = 2
  static let reusedVersion: UInt32 = 3
  private static let magic: UInt64 = 0x474F_4C54_534F_4F52

  var blockSize: Int
  var identity: JournalIdentity
  var number: UInt64
  var segmentByteCount: Int
  var firstGroup: UInt64
  var summary: DurableSummary
  var voidStart: LogOffset?
  /// The number of the first segment whose `voidStart` must be ignored, or `nil` if there is none.
  ///
  /// Recovery sets this field to undo earlier log truncations when the discarded entries become
  /// readable again. It applies to every segment in `revokesCutsFrom..<number`.
  var revokesCutsFrom: UInt64?
  var packed: PackInfo?
  /// The file's origin if it was recycled, or `nil` if it was zero-filled.
  var reuse: ReuseInfo?

  /// Additional header fields for a packed segment.
  struct PackInfo: Equatable {
    /// The number of the last group.
    var lastGroup: UInt64
    /// The file size before repacking, which is also the expected size of subsequent segments.
    var unpackedByteCount: Int
  }

  /// Additional header fields for a recycled segment.
  struct ReuseInfo: Equatable {
    /// The file's original segment number, which salts its sector checksums.
    var originalNumber: UInt64
    /// Whether no group has been written since the file was recycled.
    var isUnused = false
  }

  /// The segment number that the file had when it was created.
  var originalNumber: UInt64 { reuse?.originalNumber ?? number }

  /// The file size before any repacking, which is also the expected size of the next segment.
  var unpackedByteCount: Int { packed?.unpackedByteCount ?? segmentByteCount }
}

/// A byte offset in a specific segment.
package struct LogOffset: Hashable, Comparable, Sendable {
  package let segment: UInt64
  package let offset: Int

  package static func < (lhs: LogOffset, rhs: LogOffset) -> Bool {
    (lhs.segment, lhs.offset) < (rhs.segment, rhs.offset)
  }
}

extension SegmentHeader {
  /// An error from decoding a segment header.
  package enum ParseError: Error, Equatable {
    case corrupt
    case newerFormat(UInt32)
  }

  package init(decoding bytes: borrowing Span<UInt8>) throws(ParseError) {
    do throws(WireError) {
      var input = bytes.extracting(0..<min(bytes.count, Self.byteCount))
      guard input.count == Self.byteCount else { throw .invalid("length") }
      var tail = input.extracting(droppingFirst: Self.byteCount - 4)
      let checksum = CRC32C(of: input.extracting(first: Self.byteCount - 4)).value
      guard try input.read(UInt64.self) == Self.magic, try tail.read(UInt32.self) == checksum
      else { throw .checksum }
      let version = try input.read(UInt32.self)
      guard (Self.version...Self.reusedVersion).contains(version) else {
        throw .tooLarge(
          field: "version",
          byteCount: UInt64(version),
          limit: Int(Self.reusedVersion)
        )
      }
      self = try Self(fields: &input, version: version)
    } catch {
      if case .tooLarge(_, let version, _) = error {
        throw .newerFormat(UInt32(truncatingIfNeeded: version))
      }
      throw .corrupt
    }
  }

  private init(fields input: inout Span<UInt8>, version: UInt32) throws(WireError) {
    let isPacked = version == Self.packedVersion
    blockSize = Int(try input.read(UInt32.self))
    let cluster = try ClusterID(decoding: &input)
    identity = JournalIdentity(cluster: cluster, node: try NodeID(decoding: &input))
    number = try input.read(UInt64.self)
    let byteCount = try input.read(UInt64.self)
    firstGroup = try input.read(UInt64.self)
    summary = try DurableSummary(decoding: &input)
    let voidSegment = try input.read(UInt64.self)
    let voidOffset = try input.read(UInt64.self)
    let lastGroup = try input.read(UInt64.self)
    let unpackedSize = try input.read(UInt64.self)
    let originalNumber = try input.read(UInt64.self)
    let unusedFlag = try input.read(UInt64.self)
    let firstRevokedSegment = try input.read(UInt64.self)
    guard JournalSettings.supportedBlockSizes.contains(blockSize), number > 0, firstGroup > 0,
      byteCount <= UInt64(JournalSettings.maxSegmentByteCount), voidSegment < number,
      voidOffset <= UInt64(JournalSettings.maxSegmentByteCount),
      !isPacked || lastGroup >= firstGroup,
      unpackedSize <= UInt64(JournalSettings.maxSegmentByteCount), originalNumber <= number,
      unusedFlag < 2,
      firstRevokedSegment < number
    else { throw .invalid("segment header") }
    segmentByteCount = Int(byteCount)
    packed = isPacked ? PackInfo(lastGroup: lastGroup, unpackedByteCount: Int(unpackedSize)) : nil
    reuse =
      version == Self.reusedVersion
      ? ReuseInfo(originalNumber: originalNumber, isUnused: unusedFlag == 1) : nil
    voidStart = voidSegment == 0 ? nil : LogOffset(segment: voidSegment, offset: Int(voidOffset))
    revokesCutsFrom = firstRevokedSegment == 0 ? nil : firstRevokedSegment
  }

  /// The encoded header area, including both copies and padding.
  var areaBytes: [UInt8] {
    var copy: [UInt8] = []
    copy.append(littleEndian: Self.magic)
    copy.append(
      littleEndian: packed != nil
        ? Self.packedVersion : reuse != nil ? Self.reusedVersion : Self.version
    )
    copy.append(littleEndian: UInt32(blockSize))
    identity.cluster.encode(into: &copy)
    identity.node.encode(into: &copy)
    copy.append(littleEndian: number)
    copy.append(littleEndian: UInt64(segmentByteCount))
    copy.append(littleEndian: firstGroup)
    summary.encode(into: &copy)
    copy.append(littleEndian: voidStart?.segment ?? 0)
    copy.append(littleEndian: UInt64(voidStart?.offset ?? 0))
    copy.append(littleEndian: packed?.lastGroup ?? 0)
    copy.append(littleEndian: UInt64(packed?.unpackedByteCount ?? 0))
    copy.append(littleEndian: reuse?.originalNumber ?? 0)
    copy.append(littleEndian: reuse?.isUnused == true ? 1 : 0 as UInt64)
    copy.append(littleEndian: revokesCutsFrom ?? 0)
    copy.append(contentsOf: [UInt8](repeating: 0, count: Self.byteCount - 4 - copy.count))
    copy.append(littleEndian: CRC32C(of: copy.span).value)
    let padding = [UInt8](repeating: 0, count: Self.secondCopyOffset - Self.byteCount)
    return copy + padding + copy + padding
  }
}

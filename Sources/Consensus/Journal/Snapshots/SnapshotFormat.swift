package import RoostBase

/// The snapshot encoding, used both on disk and for transfers between nodes.
///
///     offset  size  field
///     0       8     magic      "ROOSTSNP"
///     8       4     version    1
///     12      8     cluster
///     20      4     length     of the header
///     24      ...   header     state hash (8), epoch (8), last term, last index, time, membership
///     ...     4     checksum   CRC-32C of all preceding bytes
///
/// Chunks follow, numbered from 0:
///
///     0       4     length     1 to 262,144; 0 for the terminator
///     4       4     checksum   CRC-32C of the chunk number (8 bytes) and the content
///     8       ...   content
///
/// The terminator has only a length field. The file ends with a footer:
///
///     0       8     chunk count
///     8       8     byte count   of all chunks together
///     16      4     file CRC     CRC-32C of everything before the footer
///     20      4     checksum     CRC-32C of the footer's first 20 bytes
enum SnapshotFormat {
  static let magic: UInt64 = 0x504E_5354_534F_4F52
  static let version: UInt32 = 1
  static let chunkLimit = 262_144
  static let chunkOverhead = 8
  /// The size of the terminator and the footer.
  static let trailerByteCount = 28
  static let headerLimit = 1 << 18
  /// The size of the fixed fields before the header.
  static let prefixByteCount = 24

  static func encodeHeader(_ header: SnapshotFileHeader, of cluster: ClusterID) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: magic)
    bytes.append(littleEndian: version)
    cluster.encode(into: &bytes)
    bytes.append(prefixed: header.encoded())
    bytes.append(littleEndian: CRC32C(of: bytes.span).value)
    return bytes
  }

  /// Verifies and decodes a complete header, which must be from `cluster` unless that is `nil`.
  static func decodeHeader(
    _ bytes: borrowing Span<UInt8>,
    of cluster: ClusterID?
  ) throws(WireError) -> (header: SnapshotFileHeader, owner: ClusterID) {
    var input = bytes.extracting(...)
    guard try input.read(UInt64.self) == magic else { throw .invalid("magic") }
    guard try input.read(UInt32.self) == version else { throw .invalid("version") }
    let owner = try ClusterID(decoding: &input)
    let header = try input.readPrefixedBytes("snapshot header", limit: headerLimit)
    guard try input.read(UInt32.self) == CRC32C(of: bytes.extracting(droppingLast: 4)).value else {
      throw .checksum
    }
    guard cluster == nil || owner == cluster else { throw .invalid("cluster") }
    return (try SnapshotFileHeader(decodingAll: header), owner)
  }

  /// Returns the terminator and the footer, given the checksum of everything before them.
  static func trailer(
    chunkCount: UInt64,
    contentByteCount: UInt64,
    after checksum: CRC32C
  ) -> [UInt8] {
    var bytes = [UInt8](repeating: 0, count: 4)
    var checksum = checksum
    checksum.update(with: bytes.span)
    bytes.append(littleEndian: chunkCount)
    bytes.append(littleEndian: contentByteCount)
    bytes.append(littleEndian: checksum.value)
    let footerChecksum = CRC32C(of: bytes.span.extracting(droppingFirst: 4)).value
    bytes.append(littleEndian: footerChecksum)
    return bytes
  }

  /// Returns whether a terminator and footer are intact, regardless of what precedes them.
  static func isIntactTrailer(_ bytes: [UInt8]) -> Bool {
    let end = trailerByteCount - 4
    return bytes.uint32(at: 0) == 0
      && bytes.uint32(at: end) == CRC32C(of: bytes.span.extracting(4..<end)).value
  }

  /// Returns a chunk's stored checksum, which covers its number and its content.
  static func checksum(ofChunk number: UInt64, _ contentChecksum: CRC32C, byteCount: Int) -> UInt32
  {
    var prefix: [UInt8] = []
    prefix.append(littleEndian: number)
    var checksum = CRC32C(of: prefix.span)
    checksum.append(contentChecksum, byteCount: byteCount)
    return checksum.value
  }
}

/// A streaming encoder that frames state data in the snapshot format.
struct SnapshotEncoder {
  /// The size of every chunk except the last.
  private let chunkByteCount: Int
  private var buffer: [UInt8] = []
  private var chunkCount: UInt64 = 0
  private var contentByteCount: UInt64 = 0
  private var fileChecksum = CRC32C()
  /// The number of bytes emitted so far.
  private(set) var byteCount = 0
  /// The checksum of all bytes emitted so far.
  var checksum: UInt32 { fileChecksum.value }

  init(chunkByteCount: Int = SnapshotFormat.chunkLimit) { self.chunkByteCount = chunkByteCount }

  /// Returns the encoded file header.
  mutating func start(_ header: SnapshotFileHeader, of cluster: ClusterID) -> [UInt8] {
    let bytes = SnapshotFormat.encodeHeader(header, of: cluster)
    fileChecksum.update(with: bytes.span)
    byteCount += bytes.count
    return bytes
  }

  /// Buffers `data` and returns the encoding of any chunks that it completes.
  mutating func add(_ data: [UInt8]) -> [UInt8] {
    buffer += data
    var bytes: [UInt8] = []
    var offset = 0
    while buffer.count - offset >= chunkByteCount {
      appendChunk(offset..<offset + chunkByteCount, to: &bytes)
      offset += chunkByteCount
    }
    buffer.removeFirst(offset)
    byteCount += bytes.count
    return bytes
  }

  /// Returns the final chunk, the terminator, and the footer.
  mutating func finish() -> [UInt8] {
    var bytes: [UInt8] = []
    if !buffer.isEmpty { appendChunk(0..<buffer.count, to: &bytes) }
    let trailer = SnapshotFormat.trailer(
      chunkCount: chunkCount,
      contentByteCount: contentByteCount,
      after: fileChecksum
    )
    fileChecksum.update(with: trailer.span)
    byteCount += bytes.count + trailer.count
    return bytes + trailer
  }

  private mutating func appendChunk(_ range: Range<Int>, to bytes: inout [UInt8]) {
    let buffer = self.buffer
    let content = buffer.span.extracting(range)
    let checksum = CRC32C(of: content)
    let start = bytes.count
    bytes.append(littleEndian: UInt32(range.count))
    bytes.append(
      littleEndian: SnapshotFormat.checksum(
        ofChunk: chunkCount,
        checksum,
        byteCount: range.count
      )
    )
    fileChecksum.update(with: bytes.span.extracting(droppingFirst: start))
    fileChecksum.append(checksum, byteCount: range.count)
    bytes.append(contentsOf: content)
    chunkCount += 1
    contentByteCount += UInt64(range.count)
  }
}

/// A decoder for a snapshot that arrives in arbitrary pieces, which returns verified chunks.
package struct SnapshotDecoder: Sendable {
  private enum Stage {
    case header
    case chunks
    case done
  }

  private let cluster: ClusterID?
  private var stage = Stage.header
  private var buffer: [UInt8] = []
  private var chunkCount: UInt64 = 0
  private var contentByteCount: UInt64 = 0
  private var fileChecksum = CRC32C()
  /// The snapshot's header, or `nil` until it has been decoded.
  package private(set) var header: SnapshotFileHeader?

  /// Creates a decoder that accepts snapshots from `cluster`, or from any cluster if it is `nil`.
  package init(of cluster: ClusterID?) { self.cluster = cluster }

  /// Whether the entire snapshot has been decoded and verified.
  package var isComplete: Bool { stage == .done }

  /// Consumes `bytes` and returns any chunks that they complete.
  package mutating func decode(_ bytes: [UInt8]) throws(WireError) -> [[UInt8]] {
    if buffer.isEmpty { buffer = bytes } else { buffer += bytes }
    var chunks: [[UInt8]] = []
    var offset = 0
    while let byteCount = try decodeItem(from: offset, into: &chunks) { offset += byteCount }
    if offset == buffer.count { buffer = [] } else { buffer.removeFirst(offset) }
    if stage == .done, !buffer.isEmpty { throw .trailing(byteCount: buffer.count) }
    return chunks
  }

  /// The checksum of all items decoded so far.
  var checksum: CRC32C { fileChecksum }

  /// Decodes a header, chunk, or footer and returns its size, or `nil` if more input is needed.
  private mutating func decodeItem(
    from start: Int,
    into chunks: inout [[UInt8]]
  ) throws(WireError) -> Int? {
    let available = buffer.count - start
    switch stage {
    case .header: return try decodeHeader(from: start, available)
    case .chunks: return try decodeChunk(from: start, available, into: &chunks)
    case .done: return nil
    }
  }

  private mutating func decodeHeader(from start: Int, _ available: Int) throws(WireError) -> Int? {
    guard available >= SnapshotFormat.prefixByteCount else { return nil }
    let lengthOffset = start + SnapshotFormat.prefixByteCount - 4
    let headerByteCount = Int(buffer.uint32(at: lengthOffset))
    let limit = SnapshotFormat.headerLimit
    guard headerByteCount <= limit else {
      throw .tooLarge(field: "snapshot header", byteCount: UInt64(headerByteCount), limit: limit)
    }
    let byteCount = SnapshotFormat.prefixByteCount + headerByteCount + 4
    guard available >= byteCount else { return nil }
    let bytes = Array(buffer[start..<start + byteCount])
    header = try SnapshotFormat.decodeHeader(bytes.span, of: cluster).header
    fileChecksum.update(with: bytes.span)
    stage = .chunks
    return byteCount
  }

  private mutating func decodeChunk(
    from start: Int,
    _ available: Int,
    into chunks: inout [[UInt8]]
  ) throws(WireError) -> Int? {
    guard available >= 4 else { return nil }
    let buffer = self.buffer
    var input = buffer.span.extracting(droppingFirst: start)
    let itemBytes = input.extracting(0..<input.count)
    let length = Int(try input.read(UInt32.self))
    guard length <= SnapshotFormat.chunkLimit else {
      throw .tooLarge(
        field: "chunk",
        byteCount: UInt64(length),
        limit: SnapshotFormat.chunkLimit
      )
    }
    if length == 0 { return try decodeTrailer(from: start, available) }
    let byteCount = SnapshotFormat.chunkOverhead + length
    guard available >= byteCount else { return nil }
    let checksum = try input.read(UInt32.self)
    let content = input.extracting(first: length)
    let contentChecksum = CRC32C(of: content)
    guard
      checksum == SnapshotFormat.checksum(ofChunk: chunkCount, contentChecksum, byteCount: length)
    else { throw .checksum }
    fileChecksum.update(with: itemBytes.extracting(first: SnapshotFormat.chunkOverhead))
    fileChecksum.append(contentChecksum, byteCount: length)
    chunkCount += 1
    contentByteCount += UInt64(length)
    chunks.append(content.copied())
    return byteCount
  }

  private mutating func decodeTrailer(from start: Int, _ available: Int) throws(WireError) -> Int? {
    guard available >= SnapshotFormat.trailerByteCount else { return nil }
    let trailer = SnapshotFormat.trailer(
      chunkCount: chunkCount,
      contentByteCount: contentByteCount,
      after: fileChecksum
    )
    guard buffer[start...].starts(with: trailer) else { throw .checksum }
    fileChecksum.update(with: trailer.span)
    stage = .done
    return trailer.count
  }
}

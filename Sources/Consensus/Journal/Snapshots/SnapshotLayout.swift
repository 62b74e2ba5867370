import RoostBase

/// The positions of the chunks in a snapshot file, and the only code that reads them.
///
/// See ``SnapshotFormat`` for the format. All chunks except the last have the same size, so any
/// chunk can be found and verified without reading the others.
struct SnapshotLayout: Sendable {
  /// A chunk as it is stored, with its length and checksum.
  struct Chunk {
    let bytes: [UInt8]
    let contentChecksum: CRC32C
    /// The stored checksum XORed with the computed one, which is 0 if the content is intact.
    let syndrome: UInt32

    var content: [UInt8] { Array(bytes[SnapshotFormat.chunkOverhead...]) }
  }

  let name: String
  let fileByteCount: Int
  /// The offset of the first chunk.
  var start: Int
  var chunkByteCount = SnapshotFormat.chunkLimit

  /// The offset of the terminator, as implied by the file size.
  var end: Int { fileByteCount - SnapshotFormat.trailerByteCount }
  var chunkCount: Int { max(end - start + stride - 1, 0) / stride }
  private var stride: Int { chunkByteCount + SnapshotFormat.chunkOverhead }

  func offset(ofChunk number: Int) -> Int { start + number * stride }

  /// Returns the number of the chunk that contains a file offset, which must not precede ``start``.
  func chunkNumber(at offset: Int) -> Int { (offset - start) / stride }

  /// Returns the length of a chunk's content, as implied by the file size.
  func length(ofChunk number: Int) -> Int {
    max(min(chunkByteCount, end - offset(ofChunk: number) - SnapshotFormat.chunkOverhead), 0)
  }

  /// Reads a chunk as if its content had the given length, without verifying it.
  func read(
    chunk number: Int,
    length: Int,
    from files: any ReadableFiles
  ) throws(JournalError) -> Chunk {
    let overhead = SnapshotFormat.chunkOverhead
    let bytes = try read(overhead + length, at: offset(ofChunk: number), from: files)
    let content = CRC32C(of: bytes.span.extracting(droppingFirst: overhead))
    let checksum = SnapshotFormat.checksum(ofChunk: UInt64(number), content, byteCount: length)
    return Chunk(bytes: bytes, contentChecksum: content, syndrome: checksum ^ bytes.uint32(at: 4))
  }

  /// Reads a chunk and verifies its length and checksum.
  func chunk(_ number: Int, from files: any ReadableFiles) throws(JournalError) -> Chunk {
    let length = length(ofChunk: number)
    let chunk = try read(chunk: number, length: length, from: files)
    let storedLength = chunk.bytes.uint32(at: 0)
    let offset = offset(ofChunk: number)
    if storedLength > length, storedLength <= chunkByteCount {
      throw corruption(at: fileByteCount, "unexpected end of file")
    }
    guard storedLength == length, length > 0, chunk.syndrome == 0 else {
      throw corruption(at: offset, "checksum mismatch")
    }
    return chunk
  }

  /// Reads the length field at `offset`.
  func storedLength(at offset: Int, in files: any ReadableFiles) throws(JournalError) -> Int {
    Int(try read(4, at: offset, from: files).uint32(at: 0))
  }

  /// Reads exactly `byteCount` bytes.
  func read(
    _ byteCount: Int,
    at offset: Int,
    from files: any ReadableFiles
  ) throws(JournalError) -> [UInt8] {
    let bytes = try Journal.mapDiskError { () throws(DiskError) in
      try files.read(name, at: offset, byteCount: byteCount)
    }
    guard bytes.count == byteCount else {
      throw corruption(at: offset + bytes.count, "unexpected end of file")
    }
    return bytes
  }

  func corruption(at offset: Int, _ reason: String) -> JournalError {
    .corruptSnapshot(Corruption(file: name, offset: offset, reason: reason))
  }
}

extension SnapshotLayout {
  /// Creates a layout that knows only the file's size and where its header starts.
  init(_ name: String, in files: any ReadableFiles) throws(JournalError) {
    let status = try Journal.mapDiskError { () throws(DiskError) in try files.status(of: name) }
    self.init(name: name, fileByteCount: status.byteCount, start: SnapshotFormat.prefixByteCount)
  }

  /// Reads the header and its checksum, without verifying them.
  func readHeader(from files: any ReadableFiles) throws(JournalError) -> [UInt8] {
    let lengthOffset = SnapshotFormat.prefixByteCount - 4
    let length = try storedLength(at: lengthOffset, in: files)
    guard length <= SnapshotFormat.headerLimit else {
      throw corruption(at: lengthOffset, "invalid header length")
    }
    return try read(SnapshotFormat.prefixByteCount + length + 4, at: 0, from: files)
  }
}

package import RoostBase
import RoostRaft

/// A reader of a snapshot file that verifies everything that it returns.
///
/// It takes the files as an argument instead of keeping them, so that it can move between threads.
/// After an error, the caller must discard whatever it built from earlier chunks.
package struct SnapshotReader: Sendable {
  package let header: SnapshotFileHeader
  /// The cluster that wrote the snapshot.
  package let owner: ClusterID
  private let headerBytes: [UInt8]
  private let layout: SnapshotLayout
  private var nextChunkNumber = 0
  /// The checksum of the header and of everything that ``nextChunk(from:)`` has read.
  private var checksum: CRC32C
  /// The snapshot, once ``nextChunk(from:)`` has verified all of it.
  private(set) var verifiedSnapshot: StoredSnapshot?

  /// Reads the header of a snapshot from `cluster`, or from any cluster if it is `nil`.
  package init(
    _ name: String,
    in files: any ReadableFiles,
    of cluster: ClusterID?
  ) throws(JournalError) {
    var layout = try SnapshotLayout(name, in: files)
    let bytes = try layout.readHeader(from: files)
    do throws(WireError) {
      (header, owner) = try SnapshotFormat.decodeHeader(bytes.span, of: cluster)
    } catch {
      throw layout.corruption(at: 0, "\(error)")
    }
    guard FileName.snapshotIndex(name) ?? header.index == header.index else {
      throw layout.corruption(at: 0, "snapshot index does not match the file name")
    }
    layout.start = bytes.count
    // All chunks except the last have the same size, so take it from the first chunk. That length
    // isn't verified yet, but if it is corrupt, the first chunk fails verification when it is read.
    let length = try layout.storedLength(at: layout.start, in: files)
    layout.chunkByteCount = min(length, SnapshotFormat.chunkLimit)
    self.layout = layout
    headerBytes = bytes
    checksum = CRC32C(of: bytes.span)
  }

  package var name: String { layout.name }
  package var fileByteCount: Int { layout.fileByteCount }
  /// The number of bytes that have been read in order.
  package var offset: Int { min(layout.offset(ofChunk: nextChunkNumber), fileByteCount) }

  /// Returns the next chunk's content, or `nil` after verifying the end of the file.
  package mutating func nextChunk(from files: any ReadableFiles) throws(JournalError) -> [UInt8]? {
    guard nextChunkNumber < layout.chunkCount else {
      if verifiedSnapshot == nil { try verifyEnd(in: files) }
      return nil
    }
    let chunk = try layout.chunk(nextChunkNumber, from: files)
    let content = chunk.content
    checksum.update(with: chunk.bytes.span.extracting(droppingLast: content.count))
    checksum.append(chunk.contentChecksum, byteCount: content.count)
    nextChunkNumber += 1
    return content
  }

  /// Verifies the chunks that haven't been read, and returns the snapshot.
  mutating func verify(in files: any ReadableFiles) throws(JournalError) -> StoredSnapshot {
    while true {
      if let verifiedSnapshot { return verifiedSnapshot }
      _ = try nextChunk(from: files)
    }
  }

  /// Returns a range of the file as it is stored, after verifying every part that overlaps it.
  func bytes(in range: Range<Int>, from files: any ReadableFiles) throws(JournalError) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.reserveCapacity(range.count)
    while bytes.count < range.count {
      let offset = range.lowerBound + bytes.count
      let (start, part) = try self.part(containing: offset, from: files)
      bytes += part[(offset - start)...].prefix(range.count - bytes.count)
    }
    return bytes
  }

  func corruption(_ reason: String) -> JournalError { layout.corruption(at: offset, reason) }

  private func part(
    containing offset: Int,
    from files: any ReadableFiles
  ) throws(JournalError) -> (start: Int, bytes: [UInt8]) {
    guard offset < fileByteCount else {
      throw layout.corruption(at: fileByteCount, "unexpected end of file")
    }
    if offset < layout.start { return (0, headerBytes) }
    if offset >= layout.end { return (layout.end, try readTrailer(from: files)) }
    let number = layout.chunkNumber(at: offset)
    return (layout.offset(ofChunk: number), try layout.chunk(number, from: files).bytes)
  }

  private func readTrailer(from files: any ReadableFiles) throws(JournalError) -> [UInt8] {
    let offset = max(layout.end, layout.start)
    let bytes = try layout.read(SnapshotFormat.trailerByteCount, at: offset, from: files)
    guard SnapshotFormat.isIntactTrailer(bytes) else {
      throw layout.corruption(at: offset, "checksum mismatch")
    }
    return bytes
  }

  private mutating func verifyEnd(in files: any ReadableFiles) throws(JournalError) {
    let trailer = try readTrailer(from: files)
    let overhead = layout.chunkCount * SnapshotFormat.chunkOverhead
    let expected = SnapshotFormat.trailer(
      chunkCount: UInt64(layout.chunkCount),
      contentByteCount: UInt64(layout.end - layout.start - overhead),
      after: checksum
    )
    guard trailer == expected else { throw layout.corruption(at: layout.end, "checksum mismatch") }
    checksum.update(with: trailer.span)
    verifiedSnapshot = StoredSnapshot(
      header: header,
      byteCount: fileByteCount,
      checksum: checksum.value
    )
  }
}

/// A job that reads a verified byte range of a snapshot file for another node.
struct ReadSnapshotChunkJob: DiskWork {
  let request: SnapshotRead
  private let range: Range<Int>
  private(set) var result: Result<[UInt8], JournalError>?

  init(_ request: SnapshotRead) {
    self.request = request
    let end = Int(clamping: request.snapshot.byteCount)
    let start = min(Int(clamping: request.offset), end)
    range = start..<start + min(request.byteCount, end - start)
  }

  var name: String { FileName.snapshot(request.snapshot.metadata.index) }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    do throws(JournalError) {
      result = .success(try SnapshotReader(name, in: files, of: nil).bytes(in: range, from: files))
    } catch {
      result = .failure(error)
    }
    return nil
  }
}

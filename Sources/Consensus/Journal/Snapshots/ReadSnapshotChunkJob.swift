import RoostBase
import RoostRaft

/// A job that reads a byte range from a snapshot file and verifies the checksums that cover it.
///
/// See ``SnapshotFormat`` for the layout. All chunks except the last have the same size, so the job
/// can find the ones that overlap the range without reading the rest of the file.
struct ReadSnapshotChunkJob: DiskWork {
  let tag: UInt64
  let snapshot: SnapshotDescriptor
  private let range: Range<Int>
  private(set) var result: Result<[UInt8], JournalError>?

  init(tag: UInt64, of snapshot: SnapshotDescriptor, at offset: UInt64, byteCount: Int) {
    self.tag = tag
    self.snapshot = snapshot
    let start = Int(clamping: min(offset, snapshot.byteCount))
    range = start..<start + min(byteCount, Int(clamping: snapshot.byteCount) - start)
  }

  var name: String { FileName.snapshot(snapshot.metadata.index) }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    do throws(JournalError) {
      result = .success(try readVerifiedRange(from: files))
    } catch {
      result = .failure(error)
    }
    return nil
  }

  private func readVerifiedRange(from files: any ReadableFiles) throws(JournalError) -> [UInt8] {
    let fileSize = Int(clamping: snapshot.byteCount)
    let prefixSize = SnapshotFormat.prefixByteCount
    let chunksStart = prefixSize + (try readLength(at: prefixSize - 4, from: files)) + 4
    let chunksEnd = fileSize - SnapshotFormat.footerByteCount - 4
    guard chunksStart <= min(chunksEnd, prefixSize + SnapshotFormat.headerLimit + 4) else {
      throw mismatch(at: 0)
    }
    let chunkSize = try readLength(at: chunksStart, from: files)
    guard chunkSize <= SnapshotFormat.chunkLimit else { throw mismatch(at: chunksStart) }
    let stride = chunkSize + SnapshotFormat.chunkOverhead

    // Extend the range to the boundaries of the header, the chunks, and the footer.
    var number = max(0, min(range.lowerBound, chunksEnd) - chunksStart) / stride
    let start = range.lowerBound < chunksStart ? 0 : chunksStart + number * stride
    var end = chunksStart + (max(0, range.upperBound - chunksStart) + stride - 1) / stride * stride
    if end >= chunksEnd { end = fileSize }
    let bytes = try read(start..<end, from: files)

    if start == 0, !Self.endsWithChecksum(bytes, 0..<chunksStart) { throw mismatch(at: 0) }
    for offset in Swift.stride(from: max(start, chunksStart), to: min(end, chunksEnd), by: stride) {
      let chunk = offset - start..<min(offset + stride, chunksEnd) - start
      guard Self.isValidChunk(bytes, chunk, number: number) else { throw mismatch(at: offset) }
      number += 1
    }
    if end == fileSize {
      let terminator = chunksEnd - start
      guard bytes.uint32(at: terminator) == 0,
        Self.endsWithChecksum(bytes, terminator + 4..<bytes.count)
      else { throw mismatch(at: chunksEnd) }
    }
    return Array(bytes[range.lowerBound - start..<range.upperBound - start])
  }

  private static func endsWithChecksum(_ bytes: [UInt8], _ range: Range<Int>) -> Bool {
    let checksum = CRC32C(of: bytes.span.extracting(range.lowerBound..<range.upperBound - 4))
    return bytes.uint32(at: range.upperBound - 4) == checksum.value
  }

  private static func isValidChunk(_ bytes: [UInt8], _ range: Range<Int>, number: Int) -> Bool {
    let length = range.count - SnapshotFormat.chunkOverhead
    guard length > 0, Int(bytes.uint32(at: range.lowerBound)) == length else {
      return false
    }
    let content = CRC32C(of: bytes.span.extracting(range.upperBound - length..<range.upperBound))
    return bytes.uint32(at: range.lowerBound + 4)
      == SnapshotFormat.checksum(ofChunk: UInt64(number), content, byteCount: length)
  }

  private func readLength(at offset: Int, from files: any ReadableFiles) throws(JournalError) -> Int
  {
    Int(try read(offset..<offset + 4, from: files).uint32(at: 0))
  }

  private func read(
    _ range: Range<Int>,
    from files: any ReadableFiles
  ) throws(JournalError) -> [UInt8] {
    let bytes = try Journal.mapDiskError { () throws(DiskError) in
      try files.read(name, at: range.lowerBound, byteCount: range.count)
    }
    guard bytes.count == range.count else {
      let end = range.lowerBound + bytes.count
      throw .corruptSnapshot(Corruption(file: name, offset: end, reason: "unexpected end of file"))
    }
    return bytes
  }

  private func mismatch(at offset: Int) -> JournalError {
    .corruptSnapshot(Corruption(file: name, offset: offset, reason: "checksum mismatch"))
  }
}

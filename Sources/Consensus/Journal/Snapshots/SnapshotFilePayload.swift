package import RoostBase

/// Random access to the encoded state in a snapshot file, using offsets that exclude framing.
///
/// See ``SnapshotFormat`` for the layout. All chunks except the last have the same size.
package final class SnapshotFilePayload: Sendable {
  private let file: any OpenFile
  /// The file offset of the first chunk.
  private let start: Int
  private let chunkByteCount: Int

  /// Opens a snapshot file without verifying its checksums.
  init(_ name: String, on files: any ReadableFiles) throws(JournalError) {
    let file = try Journal.mapDiskError { () throws(DiskError) in try files.open(name) }
    let lengthOffset = SnapshotFormat.prefixByteCount - 4
    guard let headerByteCount = Self.readLength(at: lengthOffset, of: file) else {
      throw .corruptSnapshot(
        Corruption(file: name, offset: lengthOffset, reason: "unexpected end of file")
      )
    }
    start = SnapshotFormat.prefixByteCount + headerByteCount + 4
    guard let chunkByteCount = Self.readLength(at: start, of: file), chunkByteCount > 0 else {
      throw .corruptSnapshot(Corruption(file: name, offset: start, reason: "empty snapshot"))
    }
    self.chunkByteCount = chunkByteCount
    self.file = file
  }

  /// Creates a payload whose layout is already known.
  init(_ file: any OpenFile, start: Int, chunkByteCount: Int) {
    self.file = file
    self.start = start
    self.chunkByteCount = chunkByteCount
  }

  private static func readLength(at offset: Int, of file: any OpenFile) -> Int? {
    guard let bytes = file.read(at: offset, byteCount: 4, blocking: true), bytes.count == 4 else {
      return nil
    }
    var input = bytes.span
    return (try? input.read(UInt32.self)).map { Int($0) }
  }

  /// The file size in bytes.
  package var byteCount: Int { file.byteCount }

  /// Reads `byteCount` payload bytes at `offset`.
  ///
  /// Returns `nil` if the read fails, or if it would block and `blocking` is `false`.
  package func read(at offset: UInt64, byteCount: Int, blocking: Bool) -> [UInt8]? {
    guard byteCount > 0, let payloadOffset = Int(exactly: offset) else {
      return byteCount == 0 ? [] : nil
    }
    let begin = fileOffset(of: payloadOffset)
    let end = fileOffset(of: payloadOffset + byteCount - 1) + 1
    guard var bytes = file.read(at: begin, byteCount: end - begin, blocking: blocking),
      bytes.count == end - begin
    else { return nil }
    // Strip the chunk headers that fall within the range.
    var headerOffset = chunkByteCount - payloadOffset % chunkByteCount
    while bytes.count > byteCount {
      bytes.removeSubrange(headerOffset..<headerOffset + SnapshotFormat.chunkOverhead)
      headerOffset += chunkByteCount
    }
    return bytes
  }

  private func fileOffset(of offset: Int) -> Int {
    let chunk = offset / chunkByteCount
    return start + offset + (chunk + 1) * SnapshotFormat.chunkOverhead
  }
}

/// A snapshot's own file and the files of its base snapshots.
package struct SnapshotFileSet: Sendable {
  /// The index of the snapshot file being read, or `nil` if its key index is being read instead.
  package let primaryIndex: LogIndex?
  package let files: [LogIndex: SnapshotFilePayload]
  /// Whether corrupt values can be repaired later, in which case ``files`` may be incomplete.
  package let toleratesCorruptValues: Bool
}

/// An iterator over a snapshot's chunks that also keeps the file open for random access.
package struct SnapshotFileIterator: Sendable {
  private var file: SnapshotFile
  /// The open snapshot file, available after the first chunk is requested.
  package private(set) var payload: SnapshotFilePayload?

  init(_ name: String, of cluster: ClusterID) { file = SnapshotFile(name, of: cluster) }

  /// Returns the next chunk, or `nil` at the end of the snapshot or on error.
  package mutating func nextChunk(from files: any ReadableFiles) -> [UInt8]? {
    if payload == nil { payload = try? SnapshotFilePayload(file.name, on: files) }
    return payload == nil ? nil : try? file.nextChunk(from: files)
  }
}

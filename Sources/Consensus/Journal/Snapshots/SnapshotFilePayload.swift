package import RoostBase

/// The bytes of the state in a snapshot's file, by their place among them: without the headers between them.
///
/// ``SnapshotFormat`` says where these stand. All chunks but the last are as long as the first.
package final class SnapshotFilePayload: Sendable {
  private let file: any OpenFile
  /// Where the first chunk begins, and how long its content is.
  private let start: Int
  private let chunkByteCount: Int

  /// Opens a snapshot's file; it was checked before.
  init(_ name: String, on files: any ReadableFiles) throws(JournalError) {
    let file = try Journal.attempt { () throws(DiskError) in try files.open(name) }
    let lengthPlace = SnapshotFormat.prefixByteCount - 4
    guard let labelByteCount = Self.number(at: lengthPlace, of: file) else {
      throw .snapshotDamaged(Corruption(file: name, offset: lengthPlace, reason: "it ends early"))
    }
    start = SnapshotFormat.prefixByteCount + labelByteCount + 4
    guard let chunkByteCount = Self.number(at: start, of: file), chunkByteCount > 0 else {
      throw .snapshotDamaged(Corruption(file: name, offset: start, reason: "it holds nothing"))
    }
    self.chunkByteCount = chunkByteCount
    self.file = file
  }

  private static func number(at offset: Int, of file: any OpenFile) -> Int? {
    guard let bytes = file.read(at: offset, byteCount: 4, waits: true), bytes.count == 4 else {
      return nil
    }
    var input = bytes.span
    return (try? input.read(UInt32.self)).map { Int($0) }
  }

  /// The length of the file.
  package var byteCount: Int { file.byteCount }

  /// Bytes of the state from `offset` on; nil if they can't be had, or not without waiting and `waits` is false.
  package func read(at offset: UInt64, byteCount: Int, waits: Bool) -> [UInt8]? {
    guard byteCount > 0, let first = Int(exactly: offset) else { return byteCount == 0 ? [] : nil }
    let begin = fileOffset(of: first)
    let end = fileOffset(of: first + byteCount - 1) + 1
    guard var bytes = file.read(at: begin, byteCount: end - begin, waits: waits),
      bytes.count == end - begin
    else { return nil }
    // The first header that stands between them, and so on.
    var header = chunkByteCount - first % chunkByteCount
    while bytes.count > byteCount {
      bytes.removeSubrange(header..<header + SnapshotFormat.chunkOverhead)
      header += chunkByteCount
    }
    return bytes
  }

  private func fileOffset(of offset: Int) -> Int {
    let chunk = offset / chunkByteCount
    return start + offset + (chunk + 1) * SnapshotFormat.chunkOverhead
  }
}

/// What a snapshot is read from: its own file and those that it leans on.
package struct SnapshotFileSet: Sendable {
  /// The snapshot, if it is its file that is read; nil if it is the one of its keys.
  package let own: LogIndex?
  package let files: [LogIndex: SnapshotFilePayload]
}

/// The way through a snapshot's pieces for whoever takes them one at a time, and keeps its file.
package struct SnapshotFileIterator: Sendable {
  private var file: SnapshotFile
  /// The snapshot's file, once a piece was asked for.
  package private(set) var content: SnapshotFilePayload?

  init(_ name: String, of cluster: ClusterID) { file = SnapshotFile(name, of: cluster) }

  /// The next piece; nil after the last, and if it can't be read.
  package mutating func nextPiece(from files: any ReadableFiles) -> [UInt8]? {
    if content == nil { content = try? SnapshotFilePayload(file.name, on: files) }
    return content == nil ? nil : try? file.nextPiece(from: files)
  }
}

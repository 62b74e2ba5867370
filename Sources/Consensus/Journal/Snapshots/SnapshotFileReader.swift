package import RoostBase

/// A synchronous snapshot reader for use before the node is running.
///
/// A running node uses ``Journal/startLoading(into:)`` to read in the background instead.
package struct SnapshotFileReader {
  private let files: any ReadableFiles
  private var file: SnapshotFile

  /// Creates a reader that accepts snapshots from `cluster`, or from any cluster if it is `nil`.
  package init(_ name: String, on files: any ReadableFiles, of cluster: ClusterID?) {
    self.files = files
    file = SnapshotFile(name, of: cluster)
  }

  /// Whether reading continues without the value files that are missing or have no valid layout.
  var toleratesCorruptValues: Bool {
    get { file.toleratesCorruptValues }
    set { file.toleratesCorruptValues = newValue }
  }

  /// The cluster that wrote the snapshot, available after the first read.
  package var owner: ClusterID? { file.owner }
  /// The name of the file.
  package var name: String { file.name }
  /// The number of bytes read so far.
  package var byteCount: Int { file.offset }

  /// The snapshot's header, available after the first read.
  package var header: SnapshotFileHeader? { file.header }

  /// Returns the next chunk, or `nil` if there are no more.
  ///
  /// Throws ``JournalError/corruptSnapshot(_:)`` if the file is corrupt. The caller should then
  /// discard any state built from earlier chunks.
  package mutating func nextChunk() throws(JournalError) -> [UInt8]? {
    try file.nextChunk(from: files)
  }

  /// Returns the next chunk, or `nil` if there are no more.
  ///
  /// The first call also passes the snapshot's backing files to `begin`.
  package mutating func nextChunk(
    _ begin: (SnapshotFileSet) -> Void
  ) throws(JournalError) -> [UInt8]? {
    try file.nextChunk(from: files, begin)
  }

  /// Reads the header without consuming any chunks.
  mutating func readHeader() throws(JournalError) -> SnapshotFileHeader {
    try file.readHeader(from: files)
  }

  /// Calls `read`, verifies any chunks that it leaves unread, and returns the verified snapshot.
  mutating func verify(
    _ read: (inout SnapshotFileReader) throws(JournalError) -> Void = { _ in }
  ) throws(JournalError) -> StoredSnapshot {
    _ = try readHeader()
    try read(&self)
    while try nextChunk() != nil {}
    return file.storedSnapshot()
  }
}

extension SnapshotFileHeader {
  /// Reads the header of a snapshot file, or returns `nil` if it is unreadable or invalid.
  init?(in name: String, on files: any ReadableFiles) {
    var decoder = SnapshotDecoder(of: nil)
    let limit = SnapshotFormat.prefixByteCount + SnapshotFormat.headerLimit + 4
    guard let bytes = try? files.read(name, at: 0, byteCount: limit),
      (try? decoder.decodeFirstItem(of: bytes)) != nil, let header = decoder.header
    else { return nil }
    self = header
  }
}

/// The state of a sequential read through a snapshot file, which can move between threads.
struct SnapshotFile: Sendable {
  private static let readSize = 4 * (SnapshotFormat.chunkLimit + SnapshotFormat.chunkOverhead)

  let name: String
  private var decoder: SnapshotDecoder
  private(set) var offset = 0
  private var chunks: ArraySlice<[UInt8]> = []
  /// Whether the `begin` callback has been called.
  private var hasBegun = false
  var toleratesCorruptValues = false

  init(_ name: String, of cluster: ClusterID?) {
    self.name = name
    decoder = SnapshotDecoder(of: cluster)
  }

  var header: SnapshotFileHeader? { decoder.header }
  var owner: ClusterID? { decoder.owner }

  /// Returns the next verified chunk, or `nil` if there are no more.
  mutating func nextChunk(
    from files: any ReadableFiles
  ) throws(JournalError) -> [UInt8]? {
    while chunks.isEmpty, !decoder.isComplete { try readMore(from: files) }
    return chunks.popFirst()
  }

  /// Reads the header and checks that it matches the file name.
  mutating func readHeader(from files: any ReadableFiles) throws(JournalError) -> SnapshotFileHeader
  {
    while header == nil { try readMore(from: files) }
    guard let header, [name, indexedSnapshotName].contains(FileName.snapshot(header.index)) else {
      throw corruptionError("snapshot index does not match the file name")
    }
    return header
  }

  private mutating func readMore(from files: any ReadableFiles) throws(JournalError) {
    let start = offset
    // End the read on a chunk boundary so that later chunks don't need reassembly.
    let byteCount = Self.readSize - decoder.bufferedByteCount
    let bytes = try Journal.mapDiskError { () throws(DiskError) in
      try files.read(name, at: start, byteCount: byteCount)
    }
    guard !bytes.isEmpty else { throw corruptionError("unexpected end of file") }
    offset += bytes.count
    do throws(WireError) {
      chunks += try decoder.decode(bytes)
    } catch {
      throw corruptionError("\(error)")
    }
    if decoder.isComplete, try !isAtEnd(of: files) {
      throw corruptionError("trailing data after the footer")
    }
  }

  /// Returns the next chunk, or `nil` if there are no more.
  ///
  /// The first call also passes the snapshot's backing files to `begin`.
  mutating func nextChunk(
    from files: any ReadableFiles,
    _ begin: (SnapshotFileSet) -> Void
  ) throws(JournalError) -> [UInt8]? {
    let chunk = try nextChunk(from: files)
    if !hasBegun { begin(try openFileSet(on: files)) }
    hasBegun = true
    return chunk
  }

  /// Opens the snapshot and its base snapshots for random access.
  private func openFileSet(on files: any ReadableFiles) throws(JournalError) -> SnapshotFileSet {
    guard let header else { preconditionFailure("snapshot header has not been read") }
    var payloads: [LogIndex: SnapshotFilePayload] = [:]
    for index in [header.index] + header.baseSnapshots.map(\.index) {
      do throws(JournalError) {
        payloads[index] = try SnapshotFilePayload(FileName.snapshot(index), on: files)
      } catch {
        if case .disk(let cause) = error, cause.reason != .notFound { throw error }
        guard toleratesCorruptValues, FileName.snapshot(index) != name else { throw error }
      }
    }
    return SnapshotFileSet(
      primaryIndex: indexedSnapshotName == nil ? header.index : nil,
      files: payloads,
      toleratesCorruptValues: toleratesCorruptValues
    )
  }

  /// The name of the indexed snapshot, or `nil` if this file isn't a key index.
  private var indexedSnapshotName: String? {
    FileName.parseKeyIndex(name).map { FileName.snapshot($0.index) }
  }

  /// Returns the snapshot's header, size, and checksum after the entire file has been read.
  func storedSnapshot() -> StoredSnapshot {
    guard let header else { preconditionFailure("snapshot header has not been read") }
    return StoredSnapshot(header: header, byteCount: offset, checksum: decoder.checksum.value)
  }

  private func isAtEnd(of files: any ReadableFiles) throws(JournalError) -> Bool {
    try Journal.mapDiskError { () throws(DiskError) in
      try files.read(name, at: offset, byteCount: 1).isEmpty
    }
  }

  func corruptionError(_ reason: String) -> JournalError {
    .corruptSnapshot(Corruption(file: name, offset: offset, reason: reason))
  }
}

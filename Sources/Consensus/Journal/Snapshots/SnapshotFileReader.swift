package import RoostBase

/// Reads the pieces of state out of a snapshot's file before the node runs.
///
/// It reads at once. While the node runs, ``Journal/startLoading(into:)`` reads beside it.
package struct SnapshotFileReader {
  private let files: any ReadableFiles
  private var file: SnapshotFile

  /// A reader of the file with that name, which refuses snapshots of other clusters; nil: of none.
  package init(_ name: String, on files: any ReadableFiles, of cluster: ClusterID?) {
    self.files = files
    file = SnapshotFile(name, of: cluster)
  }

  /// Whose snapshot it is, once a piece was asked for.
  package var owner: ClusterID? { file.owner }
  /// How much of the file was read.
  package var byteCount: Int { file.offset }

  /// What the snapshot is of, once a piece was asked for.
  package var label: SnapshotFileHeader? { file.label }

  /// The next piece, or nil after the last.
  ///
  /// - Throws: ``JournalError/snapshotDamaged(_:)`` if it is not what was written. The pieces before
  ///   were good, but nothing should be made of them.
  package mutating func nextPiece() throws(JournalError) -> [UInt8]? {
    try file.nextPiece(from: files)
  }

  /// The next piece, or nil after the last; before the first, `begin` is told which files the snapshot is read from.
  package mutating func nextPiece(
    _ begin: (SnapshotFileSet) -> Void
  ) throws(JournalError) -> [UInt8]? {
    try file.nextPiece(from: files, begin)
  }

  /// Reads what the snapshot is of, before its first piece.
  mutating func readHeader() throws(JournalError) -> SnapshotFileHeader {
    try file.readHeader(from: files)
  }

  /// Reads all of it, or what `read` leaves, and says what it is of.
  mutating func verify(
    _ read: (inout SnapshotFileReader) throws(JournalError) -> Void = { _ in }
  ) throws(JournalError) -> StoredSnapshot {
    _ = try readHeader()
    try read(&self)
    while try nextPiece() != nil {}
    return file.stored()
  }
}

extension SnapshotFileHeader {
  /// What stands at the front of a snapshot's file; nil if that can't be read.
  init?(in name: String, on files: any ReadableFiles) {
    var decoder = SnapshotDecoder(of: nil)
    let limit = SnapshotFormat.prefixByteCount + SnapshotFormat.labelLimit + 4
    guard let bytes = try? files.read(name, at: 0, byteCount: limit),
      (try? decoder.decodeFirstItem(of: bytes)) != nil, let label = decoder.label
    else { return nil }
    self = label
  }
}

/// The file of a snapshot as far as it was read, from its first byte on, on whichever thread reads it.
struct SnapshotFile: Sendable {
  private static let readSize = 4 * (SnapshotFormat.chunkLimit + SnapshotFormat.chunkOverhead)

  let name: String
  private var decoder: SnapshotDecoder
  private(set) var offset = 0
  private var pieces: ArraySlice<[UInt8]> = []
  /// Whether somebody was told which files it is read from.
  private var hasBegun = false

  init(_ name: String, of cluster: ClusterID?) {
    self.name = name
    decoder = SnapshotDecoder(of: cluster)
  }

  var label: SnapshotFileHeader? { decoder.label }
  var owner: ClusterID? { decoder.owner }

  /// The next piece, or nil after the last; it was compared with its checksum.
  mutating func nextPiece(
    from files: any ReadableFiles
  ) throws(JournalError) -> [UInt8]? {
    while pieces.isEmpty, !decoder.isComplete { try readMore(from: files) }
    return pieces.popFirst()
  }

  /// What the snapshot is of: it stands before the first piece.
  mutating func readHeader(from files: any ReadableFiles) throws(JournalError) -> SnapshotFileHeader
  {
    while label == nil { try readMore(from: files) }
    guard let label, [name, keysOwner].contains(FileName.snapshot(label.index)) else {
      throw damage("it holds another snapshot than its name says")
    }
    return label
  }

  private mutating func readMore(from files: any ReadableFiles) throws(JournalError) {
    let start = offset
    // So that later portions end where pieces end, and none has to be put together.
    let byteCount = Self.readSize - decoder.openByteCount
    let bytes = try Journal.attempt { () throws(DiskError) in
      try files.read(name, at: start, byteCount: byteCount)
    }
    guard !bytes.isEmpty else { throw damage("it ends early") }
    offset += bytes.count
    do throws(WireError) {
      pieces += try decoder.decode(bytes)
    } catch {
      throw damage("\(error)")
    }
    if decoder.isComplete, try !isAtEnd(of: files) { throw damage("bytes follow the end") }
  }

  /// The next piece, or nil after the last; before the first, `begin` is told which files the snapshot is read from.
  mutating func nextPiece(
    from files: any ReadableFiles,
    _ begin: (SnapshotFileSet) -> Void
  ) throws(JournalError) -> [UInt8]? {
    let piece = try nextPiece(from: files)
    if !hasBegun { begin(try contents(on: files)) }
    hasBegun = true
    return piece
  }

  /// This file and those that it leans on.
  private func contents(on files: any ReadableFiles) throws(JournalError) -> SnapshotFileSet {
    guard let label else { preconditionFailure("a snapshot's label stands before its pieces") }
    var contents: [LogIndex: SnapshotFilePayload] = [:]
    for index in [label.index] + label.baseSnapshots.map(\.index) {
      contents[index] = try SnapshotFilePayload(FileName.snapshot(index), on: files)
    }
    return SnapshotFileSet(own: keysOwner == nil ? label.index : nil, files: contents)
  }

  /// The file of the snapshot whose keys are in this one, if it holds keys alone.
  private var keysOwner: String? {
    FileName.snapshotOfKeys(name).map { FileName.snapshot($0.index) }
  }

  /// What the file holds, once all of it was read.
  func stored() -> StoredSnapshot {
    guard let label else { preconditionFailure("what was read whole has a label") }
    return StoredSnapshot(label: label, byteCount: offset, checksum: decoder.checksum.value)
  }

  private func isAtEnd(of files: any ReadableFiles) throws(JournalError) -> Bool {
    try Journal.attempt { () throws(DiskError) in
      try files.read(name, at: offset, byteCount: 1).isEmpty
    }
  }

  func damage(_ reason: String) -> JournalError {
    .snapshotDamaged(Corruption(file: name, offset: offset, reason: reason))
  }
}

import RoostBase

/// A job that streams a snapshot to a temporary file and renames it into place.
///
/// The file is fsynced and read back from the device before it supersedes the previous snapshot. If
/// the source provides a key index, the job writes that file in the same way.
struct SaveSnapshotJob: DiskWork {
  private let header: SnapshotFileHeader
  private let settings: JournalSettings
  private let name: String
  /// The source, which is released once exhausted because it may retain a large amount of memory.
  private var source: (any SnapshotSource)?
  private var file: SnapshotFileWriter
  private var keyIndex: SnapshotFileWriter?
  private var operations: ArraySlice<DiskOperation> = []

  init(
    _ header: SnapshotFileHeader,
    of cluster: ClusterID,
    from source: any SnapshotSource,
    settings: JournalSettings,
    as name: String? = nil
  ) {
    self.header = header
    self.settings = settings
    self.source = source
    self.name = name ?? FileName.snapshot(header.index)
    file = SnapshotFileWriter(FileName.temporary(self.name), settings)
    file.start(header, of: cluster, &operations)
    guard source.hasKeyIndex else { return }
    keyIndex = SnapshotFileWriter(FileName.temporaryKeyIndex(of: header.index), settings)
    keyIndex?.start(header, of: cluster, &operations)
  }

  var isLongRunning: Bool { true }

  /// Adds operations that run before the job writes anything.
  mutating func prepend(_ first: [DiskOperation]) {
    operations.insert(contentsOf: first, at: operations.startIndex)
  }

  mutating func releaseResources() { source = nil }

  /// The resulting snapshot, which is valid once the job has finished.
  var snapshot: StoredSnapshot {
    StoredSnapshot(header: header, byteCount: file.byteCount, checksum: file.checksum)
  }

  /// The name of the key index file, if one was written.
  private(set) var keyIndexName: String?

  /// The reason the state couldn't be encoded, in which case the partial file is unusable.
  private(set) var failure: String?

  /// The base snapshots that were already known to be damaged when the save began.
  ///
  /// They don't fail the save, which must be able to free memory and log while they are repaired.
  var knownDamage: Set<LogIndex> = []
  /// The base snapshots that turned out to be missing or truncated, which also fails the save.
  private(set) var damagedBases: [(index: LogIndex, corruption: Corruption)] = []

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    while operations.isEmpty, source != nil { addNextChunk(reading: files) }
    return operations.popFirst()
  }

  private mutating func addNextChunk(reading files: any ReadableFiles) {
    guard let chunk = source?.nextChunk() else {
      damagedBases = header.baseSnapshots.filter { !knownDamage.contains($0.index) }.compactMap {
        base in
        base.checkFile(in: files).map { (base.index, $0) }
      }
      failure = source?.failure ?? damagedBases.first.map { "damaged base file: \($0.corruption)" }
      source = nil
      return failure == nil ? finish() : ()
    }
    // A source that has failed returns empty chunks while it looks for more corruption.
    guard source?.failure == nil else { return operations.append(.pause) }
    file.add(chunk, &operations)
    if keyIndex != nil, let indexChunk = source?.keyIndexData(for: chunk) {
      keyIndex?.add(indexChunk, &operations)
    }
  }

  private mutating func finish() {
    file.finish(&operations)
    keyIndex?.finish(&operations)
    let snapshot = snapshot
    operations += Self.verifyOperations(of: file.name, snapshot.byteCount, snapshot.checksum)
    var renameOperations = [DiskOperation.rename(file.name, to: name)]
    if let keyIndex,
      settings.shouldKeepKeyIndex(indexByteCount: keyIndex.byteCount, of: snapshot.byteCount)
    {
      operations += Self.verifyOperations(of: keyIndex.name, keyIndex.byteCount, keyIndex.checksum)
      let name = FileName.keyIndex(of: snapshot.reference)
      renameOperations.append(.rename(keyIndex.name, to: name))
      keyIndexName = name
    } else if let keyIndex {
      renameOperations.append(.remove(keyIndex.name))
    }
    operations += renameOperations + [.syncDirectory]
  }

  /// Returns the operations that fsync and verify a snapshot file and rename it into place.
  static func installOperations(
    _ temporaryName: String,
    _ name: String,
    byteCount: Int,
    checksum: UInt32
  ) -> [DiskOperation] {
    verifyOperations(of: temporaryName, byteCount, checksum) + [
      .rename(temporaryName, to: name), .syncDirectory,
    ]
  }

  private static func verifyOperations(
    of name: String,
    _ byteCount: Int,
    _ checksum: UInt32
  ) -> [DiskOperation] {
    [.sync(name), .verify(name, offset: 0, byteCount: byteCount, checksum: checksum)]
  }
}

/// A writer that generates the disk operations for a file in the snapshot format.
private struct SnapshotFileWriter: Sendable {
  let name: String
  private var encoder: SnapshotEncoder
  /// The number of bytes written between fsyncs, which keeps each fsync short.
  private let syncInterval: Int
  private var bytesSinceSync = 0

  init(_ name: String, _ settings: JournalSettings) {
    self.name = name
    encoder = SnapshotEncoder(chunkByteCount: settings.snapshotChunkByteCount)
    syncInterval = settings.snapshotSyncInterval
  }

  var byteCount: Int { encoder.byteCount }
  /// The checksum of all bytes emitted so far.
  var checksum: UInt32 { encoder.checksum }

  mutating func start(
    _ header: SnapshotFileHeader,
    of cluster: ClusterID,
    _ operations: inout ArraySlice<DiskOperation>
  ) {
    write(encoder.start(header, of: cluster), to: &operations)
  }

  mutating func add(_ chunk: [UInt8], _ operations: inout ArraySlice<DiskOperation>) {
    write(encoder.add(chunk), to: &operations)
  }

  mutating func finish(_ operations: inout ArraySlice<DiskOperation>) {
    write(encoder.finish(), to: &operations)
  }

  private mutating func write(_ bytes: [UInt8], to operations: inout ArraySlice<DiskOperation>) {
    guard !bytes.isEmpty else { return }
    operations.append(.write(name, offset: encoder.byteCount - bytes.count, bytes: bytes))
    bytesSinceSync += bytes.count
    guard bytesSinceSync > syncInterval else { return }
    bytesSinceSync = 0
    operations.append(.sync(name))
  }
}

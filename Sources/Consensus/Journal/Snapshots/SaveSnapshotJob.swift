import RoostBase

/// A job that streams a snapshot to a temporary file and renames it into place.
///
/// The file is fsynced and read back from the device before it supersedes the previous snapshot.
struct SaveSnapshotJob: DiskWork {
  private let header: SnapshotFileHeader
  private let name: String
  /// The number of bytes written between fsyncs, which keeps each fsync short.
  private let syncInterval: Int
  /// The source, which is released once exhausted because it may retain a large amount of memory.
  private var source: (any SnapshotSource)?
  private var encoder: SnapshotEncoder
  private var bytesSinceSync = 0
  private var operations: ArraySlice<DiskOperation> = []
  /// The reason the state couldn't be encoded, in which case the partial file is unusable.
  private(set) var failure: SnapshotFailure?

  init(
    _ header: SnapshotFileHeader,
    of cluster: ClusterID,
    from source: any SnapshotSource,
    settings: JournalSettings,
    as name: String? = nil
  ) {
    self.header = header
    self.source = source
    self.name = name ?? FileName.snapshot(header.index)
    syncInterval = settings.snapshotSyncInterval
    encoder = SnapshotEncoder(chunkByteCount: settings.snapshotChunkByteCount)
    write(encoder.start(header, of: cluster))
  }

  var isLongRunning: Bool { true }

  /// Adds operations that run before the job writes anything.
  mutating func prepend(_ first: [DiskOperation]) {
    operations.insert(contentsOf: first, at: operations.startIndex)
  }

  mutating func releaseResources() { source = nil }

  /// The resulting snapshot, which is valid once the job has finished.
  var snapshot: StoredSnapshot {
    StoredSnapshot(header: header, byteCount: encoder.byteCount, checksum: encoder.checksum)
  }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    while operations.isEmpty, source != nil { addNextChunk() }
    return operations.popFirst()
  }

  /// Runs the job synchronously, calling `progress` with the number of bytes written.
  mutating func run(on disk: any Disk, progress: (Int) -> Void) throws(JournalError) {
    while let operation = next(reading: disk) {
      progress(snapshot.byteCount)
      try Journal.mapDiskError { () throws(DiskError) in try disk.perform(operation) }
    }
    if let failure { throw .unusableState(failure.description) }
  }

  private mutating func addNextChunk() {
    if let chunk = source?.nextChunk() { return write(encoder.add(chunk)) }
    failure = source.take()?.failure
    guard failure == nil else { return }
    write(encoder.finish())
    operations += Self.operations(installing: snapshot, from: FileName.temporary(name), as: name)
  }

  private mutating func write(_ bytes: [UInt8]) {
    guard !bytes.isEmpty else { return }
    let file = FileName.temporary(name)
    operations.append(.write(file, offset: encoder.byteCount - bytes.count, bytes: bytes))
    bytesSinceSync += bytes.count
    guard bytesSinceSync > syncInterval else { return }
    bytesSinceSync = 0
    operations.append(.sync(file))
  }

  /// Returns the operations that fsync and verify a snapshot file and rename it into place.
  static func operations(
    installing snapshot: StoredSnapshot,
    from file: String,
    as name: String
  ) -> [DiskOperation] {
    [
      .sync(file),
      .verify(file, offset: 0, byteCount: snapshot.byteCount, checksum: snapshot.checksum),
      .rename(file, to: name), .syncDirectory,
    ]
  }
}

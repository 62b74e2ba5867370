import RoostBase

/// Writes a snapshot: aside, piece by piece, and under its own name once all of it is durable.
///
/// It ends with reading it back from the medium: only then is the snapshot before it superseded. Beside it, and in the same way, it
/// writes the file of its keys, if the source has any.
struct SaveSnapshotJob: DiskWork {
  private let label: SnapshotFileHeader
  private let settings: JournalSettings
  private let name: String
  /// Nil once all of it is written: it may hold the last references to much memory.
  private var source: (any SnapshotSource)?
  private var file: SnapshotFileWriter
  private var keys: SnapshotFileWriter?
  private var operations: ArraySlice<DiskOperation> = []

  init(
    _ label: SnapshotFileHeader,
    of cluster: ClusterID,
    from source: any SnapshotSource,
    settings: JournalSettings,
    as name: String? = nil
  ) {
    self.label = label
    self.settings = settings
    self.source = source
    self.name = name ?? FileName.snapshot(label.index)
    file = SnapshotFileWriter(FileName.new(self.name), settings)
    file.start(label, of: cluster, &operations)
    guard source.hasKeys else { return }
    keys = SnapshotFileWriter(FileName.newKeys(of: label.index), settings)
    keys?.start(label, of: cluster, &operations)
  }

  var takesLong: Bool { true }

  mutating func releaseResources() { source = nil }

  /// What is on the disk once all is done.
  var stored: StoredSnapshot {
    StoredSnapshot(label: label, byteCount: file.byteCount, checksum: file.checksum)
  }

  /// The file of its keys, if there is one.
  private(set) var keysName: String?

  /// Why the state could not be written; what there is of the file is of no use.
  private(set) var failure: String?

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    while operations.isEmpty, source != nil { addNextPiece() }
    return operations.popFirst()
  }

  private mutating func addNextPiece() {
    guard let piece = source?.nextPiece() else {
      failure = source?.failure
      source = nil
      return failure == nil ? end() : ()
    }
    file.add(piece, &operations)
    if keys != nil, let part = source?.keys(of: piece) { keys?.add(part, &operations) }
  }

  private mutating func end() {
    file.end(&operations)
    keys?.end(&operations)
    let stored = stored
    operations += Self.verification(of: file.name, stored.byteCount, stored.checksum)
    var names = [DiskOperation.rename(file.name, to: name)]
    if let keys, settings.shouldKeepKeyIndex(keysByteCount: keys.byteCount, of: stored.byteCount) {
      operations += Self.verification(of: keys.name, keys.byteCount, keys.checksum)
      let name = FileName.keys(of: stored.part)
      names.append(.rename(keys.name, to: name))
      keysName = name
    } else if let keys {
      names.append(.remove(keys.name))
    }
    operations += names + [.syncDirectory]
  }

  /// Gives a snapshot that is written its name, and proves that it can be read.
  static func installOperations(
    _ new: String,
    _ name: String,
    byteCount: Int,
    checksum: UInt32
  ) -> [DiskOperation] {
    verification(of: new, byteCount, checksum) + [.rename(new, to: name), .syncDirectory]
  }

  private static func verification(
    of name: String,
    _ byteCount: Int,
    _ checksum: UInt32
  ) -> [DiskOperation] {
    [.sync(name), .verify(name, offset: 0, byteCount: byteCount, checksum: checksum)]
  }
}

/// A file in the format of snapshots that is being written.
private struct SnapshotFileWriter: Sendable {
  let name: String
  private var encoder: SnapshotEncoder
  /// How much is written between two syncs, so that no sync has much to do.
  private let syncInterval: Int
  private var sinceSync = 0

  init(_ name: String, _ settings: JournalSettings) {
    self.name = name
    encoder = SnapshotEncoder(chunkByteCount: settings.snapshotChunkByteCount)
    syncInterval = settings.snapshotSyncInterval
  }

  var byteCount: Int { encoder.byteCount }
  /// Of everything that was given out.
  var checksum: UInt32 { encoder.checksum }

  mutating func start(
    _ label: SnapshotFileHeader,
    of cluster: ClusterID,
    _ operations: inout ArraySlice<DiskOperation>
  ) {
    write(encoder.start(label, of: cluster), to: &operations)
  }

  mutating func add(_ piece: [UInt8], _ operations: inout ArraySlice<DiskOperation>) {
    write(encoder.add(piece), to: &operations)
  }

  mutating func end(_ operations: inout ArraySlice<DiskOperation>) {
    write(encoder.end(), to: &operations)
  }

  private mutating func write(_ bytes: [UInt8], to operations: inout ArraySlice<DiskOperation>) {
    guard !bytes.isEmpty else { return }
    operations.append(.write(name, offset: encoder.byteCount - bytes.count, bytes: bytes))
    sinceSync += bytes.count
    guard sinceSync > syncInterval else { return }
    sinceSync = 0
    operations.append(.sync(name))
  }
}

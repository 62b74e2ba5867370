import RoostBase

/// A temporary snapshot file that holds values while a restore replays a long log.
package enum ScratchSnapshot {
  /// Both a normal startup and the next restore remove a file with this name.
  private static let name = FileName.temporary(FileName.restored("scratch"))

  /// Writes a snapshot, passes its chunks to `body` until it returns `false`, and unlinks the file.
  ///
  /// The payload remains readable afterward. Its disk space is freed when it is released.
  package static func write(
    _ header: SnapshotFileHeader,
    from source: consuming any SnapshotSource,
    on disk: any Disk,
    _ body: ([UInt8], SnapshotFilePayload) throws(JournalError) -> Bool
  ) throws(JournalError) {
    let removals = [name, FileName.temporary(name)].map(DiskOperation.remove)
    try Journal.mapDiskError { () throws(DiskError) in try disk.perform(removals) }
    defer { try? disk.perform(removals) }
    let cluster = ClusterID(1)
    var job = SaveSnapshotJob(
      header,
      of: cluster,
      from: consume source,
      settings: JournalSettings(),
      as: name
    )
    try job.run(on: disk)
    let payload = try SnapshotFilePayload(name, on: disk)
    var reader = SnapshotFileReader(name, on: disk, of: cluster)
    while let chunk = try reader.nextChunk(), try body(chunk, payload) {}
  }
}

extension SaveSnapshotJob {
  /// Runs the job synchronously, calling `progress` with the number of bytes written.
  mutating func run(on disk: any Disk, progress: (Int) -> Void = { _ in }) throws(JournalError) {
    while let operation = next(reading: disk) {
      progress(snapshot.byteCount)
      try Journal.mapDiskError { () throws(DiskError) in try disk.perform(operation) }
    }
    if let failure { throw .unusableState(failure) }
  }
}

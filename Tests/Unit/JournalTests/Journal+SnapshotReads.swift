import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

private struct ByteSink: SnapshotSink {
  var bytes: [UInt8] = []

  mutating func add(_ piece: [UInt8]) { bytes += piece }
  func finish() {}
}

extension Journal {
  /// Loads the newest snapshot and returns its concatenated pieces.
  func loadSnapshot(on disk: SimulatedDisk) throws -> [UInt8] {
    try #require(newestSnapshot != nil)
    startLoading(into: ByteSink())
    let report = try completeLastJob(on: disk)
    if let failure = report.loadFailure { throw failure }
    return try #require(report.loaded?.1 as? ByteSink).bytes
  }

  /// Returns a range of a snapshot file, or `nil` if the file can't be read.
  func readChunk(
    of snapshot: SnapshotDescriptor,
    at offset: UInt64,
    byteCount: Int,
    on disk: SimulatedDisk
  ) throws -> [UInt8]? {
    startReading(snapshot, at: offset, byteCount: byteCount, tag: 0)
    return try completeLastJob(on: disk).snapshotParts.first?.1
  }

  /// Runs the most recently submitted job to completion and leaves all other jobs pending.
  private func completeLastJob(on disk: SimulatedDisk) throws -> JournalReport {
    let job = try #require(disk.pending.last)
    while disk.pending.contains(job) { disk.step(job) }
    return poll()
  }
}

extension JournalBench {
  func loadSnapshot() throws -> [UInt8] { try journal.loadSnapshot(on: disk) }

  func readChunk(
    of snapshot: SnapshotDescriptor,
    at offset: UInt64,
    byteCount: Int
  ) throws -> [UInt8]? {
    try journal.readChunk(of: snapshot, at: offset, byteCount: byteCount, on: disk)
  }
}

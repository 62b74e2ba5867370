import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

private struct ByteSink: SnapshotSink {
  var bytes: [UInt8] = []

  mutating func add(_ chunk: [UInt8]) { bytes += chunk }
  func finish() {}
}

extension Journal {
  /// Loads the newest snapshot and returns its concatenated chunks.
  func loadSnapshot(on disk: SimulatedDisk) throws -> [UInt8] {
    try #require(newestSnapshot != nil)
    startLoading(into: ByteSink())
    let report = try completeLastJob(on: disk)
    if let failure = report.loadFailure { throw failure }
    return try #require(report.loadResult?.1 as? ByteSink).bytes
  }

  /// Returns a range of a snapshot file, or `nil` if the file can't be read.
  func readChunk(
    of snapshot: SnapshotDescriptor,
    at offset: UInt64,
    byteCount: Int,
    on disk: SimulatedDisk
  ) throws -> [UInt8]? {
    startReading(SnapshotRead(snapshot, at: offset, byteCount: byteCount))
    return try completeLastJob(on: disk).snapshotReads.first?.1
  }

  /// Runs the most recently submitted job to completion and leaves all other jobs pending.
  private func completeLastJob(on disk: SimulatedDisk) throws -> PollSummary {
    let job = try #require(disk.pendingJobIDs.last)
    while disk.pendingJobIDs.contains(job) { disk.step(job) }
    return pollSummary()
  }
}

extension JournalHarness {
  func loadSnapshot() throws -> [UInt8] { try journal.loadSnapshot(on: disk) }

  func readChunk(
    of snapshot: SnapshotDescriptor,
    at offset: UInt64,
    byteCount: Int
  ) throws -> [UInt8]? {
    try journal.readChunk(of: snapshot, at: offset, byteCount: byteCount, on: disk)
  }
}

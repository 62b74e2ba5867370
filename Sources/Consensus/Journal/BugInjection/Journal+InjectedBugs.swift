/// A bug that can be injected into a ``Journal`` to verify that the tests detect it.
///
/// The journal's logic is unaware of these bugs. Each one either wraps the disk to alter its
/// operations or discards evidence that recovery found after the end of the log. Regular release
/// builds omit the injection code.
package enum JournalBug: String, CaseIterable, Sendable {
  /// Reports a write as durable as soon as it is submitted.
  case acknowledgeBeforeSync
  /// Reports a write as durable while an earlier write is still in flight.
  case acknowledgeOutOfOrder
  /// Truncates corruption as if it were a torn tail.
  case corruptionTreatedAsTornTail
  /// Ignores the summaries of groups that follow the corruption.
  case ignoreLaterGroups
  /// Ignores a missing group even though a later group records it as durable.
  case ignoreDurableThrough
  /// Doesn't record in the next segment's header where recovery truncated the log.
  case omitTruncationPoint
  /// Deletes the previous snapshot before the new one is written.
  case deleteOldSnapshotEarly
  /// Replaces a segment with its repacked copy before the copy is durable.
  case replaceSegmentBeforeSync
  /// Reads the log while writes from a killed process are still in flight.
  case ignoreInFlightWrites
}

#if INJECTED_BUGS

extension JournalSettings {
  /// Returns a copy of these settings that injects `bug` into the journal.
  package func injecting(_ bug: JournalBug) -> JournalSettings {
    var settings = self
    settings.injectedBug = bug
    return settings
  }

  /// Wraps `disk` to simulate the injected bug, if any.
  func applyInjectedBug(to disk: any Disk) -> any Disk {
    injectedBug.map { BugInjectingDisk(disk, $0) } ?? disk
  }

  /// Discards the recovery evidence that the injected bug would overlook.
  func applyInjectedBug(to evidence: inout Evidence, after summary: DurableSummary) {
    switch injectedBug {
    case .corruptionTreatedAsTornTail where evidence.corruption != nil,
      .ignoreDurableThrough where evidence.lastCorruptOffset == LogOffset(segment: 0, offset: 0):
      evidence.hasContent = evidence.hasContent || evidence.corruption != nil
      evidence.corruption = nil
    case .ignoreLaterGroups: evidence.summary = summary
    default: break
    }
  }
}

/// A disk wrapper that alters operations to simulate a journal bug.
private final class BugInjectingDisk: Disk {
  private let disk: any Disk
  private let bug: JournalBug
  /// The IDs of log writes not yet reported as complete, in submission order.
  private var inFlight: [UInt64] = []
  private var completions: [DiskCompletion] = []

  init(_ disk: any Disk, _ bug: JournalBug) {
    self.disk = disk
    self.bug = bug
  }

  var maxConcurrentWrites: Int { disk.maxConcurrentWrites }

  func list() throws(DiskError) -> [String] { try disk.list() }
  func byteCount(of name: String) throws(DiskError) -> Int { try disk.byteCount(of: name) }
  func identity(of name: String) throws(DiskError) -> FileIdentity { try disk.identity(of: name) }
  func prefetch(_ name: String) { disk.prefetch(name) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try disk.read(name, at: offset, byteCount: byteCount)
  }

  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    if bug != .ignoreInFlightWrites { try disk.waitForEarlierWrites(to: names) }
  }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    guard bug == .omitTruncationPoint, case .write(let name, offset: 0, let bytes) = operation,
      var header = try? SegmentHeader(decoding: bytes.span)
    else { return try disk.perform(operation) }
    header.voidStart = nil
    try disk.perform(.write(name, offset: 0, bytes: header.areaBytes))
  }

  func space() -> DiskSpace? { disk.space() }

  func submit(_ work: any DiskWork, id: UInt64) {
    if bug == .replaceSegmentBeforeSync, let repackJob = work as? RepackSegmentJob {
      return disk.submit(UnverifiedRepackJob(repackJob: repackJob), id: id)
    }
    if bug == .deleteOldSnapshotEarly, work is SaveSnapshotJob {
      for name in (try? disk.list()) ?? [] where FileName.snapshotIndex(name) != nil {
        try? disk.perform(.remove(name))
      }
    }
    disk.submit(work, id: id)
  }

  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, id: UInt64) {
    inFlight.append(id)
    disk.write(buffer, to: name, at: offset, id: id)
    if bug == .acknowledgeBeforeSync { complete(through: id) }
  }

  func takeCompletions() -> [DiskCompletion] {
    for completion in disk.takeCompletions() {
      guard BackgroundJobs.group(of: completion.id) != nil, completion.error == nil else {
        completions.append(completion)
        continue
      }
      if bug == .acknowledgeOutOfOrder { complete(through: completion.id) }
      guard let index = inFlight.firstIndex(of: completion.id) else { continue }
      inFlight.remove(at: index)
      completions.append(completion)
    }
    defer { completions = [] }
    return completions
  }

  private func complete(through id: UInt64) {
    while let first = inFlight.first, first <= id {
      inFlight.removeFirst()
      completions.append(DiskCompletion(id: first, error: nil))
    }
  }
}

/// A repack job that skips the fsync and verification before the rename.
private struct UnverifiedRepackJob: DiskWork {
  var repackJob: RepackSegmentJob

  var isLongRunning: Bool { repackJob.isLongRunning }

  mutating func releaseResources() { repackJob.releaseResources() }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    while let operation = repackJob.next(reading: files) {
      switch operation {
      case .sync, .verify: continue
      default: return operation
      }
    }
    return nil
  }
}

#else

extension JournalSettings {
  @inline(__always)
  func applyInjectedBug(to disk: any Disk) -> any Disk { disk }

  @inline(__always)
  func applyInjectedBug(to evidence: inout Evidence, after summary: DurableSummary) {}
}

#endif

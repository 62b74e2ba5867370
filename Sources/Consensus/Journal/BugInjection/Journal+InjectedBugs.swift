/// Bugs that can be planted into a ``Journal``, to see that the tests find them.
///
/// The journal knows nothing of them: it gets a disk that does something else than it was asked for, or takes what stands behind the
/// log's end for less than it is. A plain release build contains none of it.
package enum JournalBug: String, CaseIterable, Sendable {
  /// A write counts as durable at once.
  case acknowledgeBeforeSync
  /// A write counts as durable although one before it is still under way.
  case acknowledgeOutOfOrder
  /// Damage is cut off like a torn tail.
  case cutDamage
  /// What groups behind the damage say of the log's end is forgotten.
  case forgetLaterGroups
  /// A group that a later one knew to be durable is not missed.
  case ignoreDurableThrough
  /// A new segment does not say that the one before was cut.
  case forgetCut
  /// The snapshot before is removed when a new one is begun.
  case removeBeforeSnapshot
  /// A packed segment takes the place of the other one before it is durable.
  case packWithoutProof
  /// The log is read while writes of a killed process can still land in it.
  case ignoreEarlierWrites
}

#if INJECTED_BUGS

extension JournalSettings {
  /// These settings, with a bug in the journal that is opened with them.
  package func injecting(_ bug: JournalBug) -> JournalSettings {
    var settings = self
    settings.injectedBug = bug
    return settings
  }

  /// The disk as a journal with the planted bug uses it.
  func applyInjectedBug(to disk: any Disk) -> any Disk {
    injectedBug.map { MisusedDisk(disk, $0) } ?? disk
  }

  /// Takes what stands behind the log's end as a journal with the planted bug does.
  func applyInjectedBug(to evidence: inout Evidence, behind summary: DurableSummary) {
    switch injectedBug {
    case .cutDamage where evidence.damage != nil,
      .ignoreDurableThrough where evidence.lastDamage == LogOffset(segment: 0, offset: 0):
      evidence.hasContent = evidence.hasContent || evidence.damage != nil
      evidence.damage = nil
    case .forgetLaterGroups: evidence.summary = summary
    default: break
    }
  }
}

/// Stands between a journal and its disk, and does what a journal with a bug would do.
private final class MisusedDisk: Disk {
  private let disk: any Disk
  private let bug: JournalBug
  /// Writes of the log that the journal takes to be under way, in order.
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
  func prefetch(of name: String) { disk.prefetch(of: name) }
  func open(_ name: String) throws(DiskError) -> any OpenFile { try disk.open(name) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    try disk.read(name, at: offset, byteCount: byteCount)
  }

  func waitForEarlierWrites(to names: [String]) throws(DiskError) {
    if bug != .ignoreEarlierWrites { try disk.waitForEarlierWrites(to: names) }
  }

  func perform(_ operation: DiskOperation) throws(DiskError) {
    guard bug == .forgetCut, case .write(let name, offset: 0, let bytes) = operation,
      var header = try? SegmentHeader(decoding: bytes.span)
    else { return try disk.perform(operation) }
    header.void = nil
    try disk.perform(.write(name, offset: 0, bytes: header.areaBytes))
  }

  func submit(_ work: any DiskWork, number: UInt64) {
    if bug == .packWithoutProof, let packing = work as? RepackSegmentJob {
      return disk.submit(UnprovenPacking(packing: packing), number: number)
    }
    if bug == .removeBeforeSnapshot, work is SaveSnapshotJob {
      for name in (try? disk.list()) ?? [] where FileName.snapshotIndex(name) != nil {
        try? disk.perform(.remove(name))
      }
    }
    disk.submit(work, number: number)
  }

  func write(_ buffer: DiskBuffer, to name: String, at offset: Int, number: UInt64) {
    inFlight.append(number)
    disk.write(buffer, to: name, at: offset, number: number)
    if bug == .acknowledgeBeforeSync { complete(through: number) }
  }

  func takeCompletions() -> [DiskCompletion] {
    for completion in disk.takeCompletions() {
      guard BackgroundJobs.group(of: completion.number) != nil, completion.error == nil else {
        completions.append(completion)
        continue
      }
      if bug == .acknowledgeOutOfOrder { complete(through: completion.number) }
      guard let place = inFlight.firstIndex(of: completion.number) else { continue }
      inFlight.remove(at: place)
      completions.append(completion)
    }
    defer { completions = [] }
    return completions
  }

  private func complete(through number: UInt64) {
    while let first = inFlight.first, first <= number {
      inFlight.removeFirst()
      completions.append(DiskCompletion(number: first, error: nil))
    }
  }
}

/// Gives a packed segment its name without a look at what is on the medium.
private struct UnprovenPacking: DiskWork {
  var packing: RepackSegmentJob

  var takesLong: Bool { packing.takesLong }

  mutating func releaseResources() { packing.releaseResources() }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    while let operation = packing.next(reading: files) {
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
  func applyInjectedBug(to evidence: inout Evidence, behind summary: DurableSummary) {}
}

#endif

package import RoostBase
import RoostRaft

/// A journal's latest measurement of its disk, and the state of its reserve.
struct SpaceAccount {
  /// The size of the file system, or `Int.max` if it is unknown.
  var totalByteCount = Int.max
  /// The free space, or `Int.max` if it is unknown.
  var freeByteCount = Int.max
  /// The size of the reserve file, or 0 if it has been released.
  var reserveByteCount = 0
  /// Whether a job has finished since the last measurement.
  var isStale = false
  var measurementCount = 0
  /// Whether the journal keeps only the files that it can't do without.
  var isConserving = false
  /// The size of the snapshot that this node needs but has no space for, or `nil` if there is none.
  var refusedByteCount: Int?

  var isKnown: Bool { totalByteCount != .max }
}

/// Disk space accounting.
///
/// The journal preallocates a file named `reserve`, and removes it when the log, a repack job, or a
/// snapshot can't proceed otherwise. Holding it until then keeps other programs from taking the
/// space that is needed to delete keys and to compact the log afterward.
extension Journal {
  /// The size of the file system, or `nil` if it is unknown.
  package var diskByteCount: Int? { space.isKnown ? space.totalByteCount : nil }

  /// A counter that changes whenever the sizes below may have changed.
  package var measurementCount: Int { space.measurementCount }

  /// The space that a new snapshot can use, including the files that would be removed for it.
  package var availableByteCount: Int {
    guard space.isKnown else { return .max }
    return space.freeByteCount + space.reserveByteCount + Self.byteCount(of: recycledSegments[...])
      + Int(receivedByteCount)
  }

  /// The size of the reserve, which depends only on the settings and the size of the disk.
  package var reserveByteCount: Int {
    min(max(3 * settings.minSegmentByteCount, maxSegmentByteCount), space.totalByteCount / 8)
  }

  /// The size of all log files, including those that are waiting to be used.
  package var logByteCount: Int {
    let spareByteCount = if case .ready(let segment) = spare { segment.byteCount } else { 0 }
    return Self.byteCount(of: segments[...]) + Self.byteCount(of: recycledSegments[...])
      + spareByteCount
  }

  /// The size of the full segments that the newest snapshot doesn't cover.
  package var compactableLogByteCount: Int {
    let index = snapshots.newest?.header.index ?? .zero
    let first = segments.lastIndex { $0.previousIndex <= index } ?? 0
    return Self.byteCount(of: segments[first...].dropLast())
  }

  /// The size of the newest snapshot.
  package var snapshotByteCount: Int { snapshots.newest?.byteCount ?? 0 }

  /// The name of the newest snapshot's file, or `nil` if there is no snapshot.
  package var newestSnapshotName: String? {
    snapshots.newest.map { FileName.snapshot($0.header.index) }
  }

  /// Whether files are being removed, so that the free space is about to change.
  package var isChangingFreeSpace: Bool { backgroundJobs.isChangingFreeSpace }

  /// The kinds of entries that the log has space for.
  ///
  /// The end of the last segment is kept for votes, term changes, and leadership transfers.
  package var logSpace: DiskSpaceLevel {
    guard space.refusedByteCount == nil else { return .exhausted }
    guard isDiskFull else { return .available }
    let capacity = GroupHeader.recordCapacity(of: active.remainingCapacity)
    let isBlocked = !pendingWrites.isEmpty && pendingWrites.firstRecordByteCount > capacity
    if isBlocked || active.remainingCapacity < settings.minSegmentByteCount / 16 {
      return .exhausted
    }
    return active.remainingCapacity < settings.minSegmentByteCount / 2 ? .critical : .low
  }

  /// Measures the disk, restores the reserve, and retries work that ran out of space.
  ///
  /// Call this method about once per second.
  package func retry() {
    guard failure == nil else { return }
    measureSpace()
    if space.isConserving { removeOptionalFiles() }
    retrySpare()
    allocateReserve()
  }

  /// Sets whether the journal uses small segments and removes all files that it can do without.
  package func conserveSpace(_ isConserving: Bool) {
    space.isConserving = isConserving
    if isConserving, failure == nil { removeOptionalFiles() }
  }

  func measureSpace() {
    let measurement = disk.space()
    space.isStale = false
    space.measurementCount += 1
    space.totalByteCount = measurement?.totalByteCount ?? .max
    space.freeByteCount = measurement?.freeByteCount ?? .max
    // A missing file means that the reserve was released, possibly by an operator.
    space.reserveByteCount = space.isKnown ? (try? disk.byteCount(of: FileName.reserve)) ?? 0 : 0
    if let needed = space.refusedByteCount, !space.isKnown || needed <= space.freeByteCount {
      space.refusedByteCount = nil
    }
  }

  private static func byteCount(of segments: ArraySlice<SegmentStart>) -> Int {
    segments.reduce(0) { $0 + $1.byteCount }
  }
}

// MARK: Segment sizes

extension Journal {
  /// The size to which segments grow, which is at most 1/32 of the disk.
  private var maxSegmentByteCount: Int {
    let share = ((space.totalByteCount / 32) >> 20) << 20
    return max(settings.minSegmentByteCount, min(settings.segmentByteCount, share))
  }

  /// The size of the next segment, or `nil` if there is no space for one.
  var nextSegmentByteCount: Int? {
    let minByteCount = settings.minSegmentByteCount
    let byteCount =
      space.isConserving || isDiskFull
      ? minByteCount : min(maxSegmentByteCount, max(minByteCount, 2 * active.byteCount))
    let recycledByteCount = recycledSegments.map(\.byteCount).max() ?? 0
    // Unless a recycled file provides the space, leave some free for the output of a repack job,
    // and for the new segment that startup must create if the log has a torn tail.
    return [byteCount, minByteCount].first {
      $0 <= recycledByteCount || $0 + minByteCount / 4 <= space.freeByteCount
    }
  }

  /// The maximum number of segments to keep for reuse.
  var recycledSegmentLimit: Int {
    let limit = space.isConserving ? 1 : max(1, space.totalByteCount / 8 / maxSegmentByteCount)
    return min(settings.maxRecycledSegments, limit)
  }

  /// Frees space for a segment that startup must create, and returns the size to use.
  ///
  /// On a full disk, the segment may be too small for large entries. They wait for the next one.
  func makeRoomAtStartup() throws(DiskError) -> Int {
    measureSpace()
    try disk.perform(makeRoom(for: settings.minSegmentByteCount))
    measureSpace()
    guard space.freeByteCount < settings.minSegmentByteCount else {
      return settings.minSegmentByteCount
    }
    return max(2, space.freeByteCount / 2 / 4096) * 4096
  }
}

// MARK: Freeing space

extension Journal {
  /// Frees what it can after the next segment couldn't be allocated.
  func didRunOutOfSpace() {
    isDiskFull = true
    // Release the files that were retained for repair, or there would be no room to receive the
    // missing entries. This is safe because the log has advanced since startup, which means that a
    // leader exists and has all committed entries.
    if isRepairing, summary.last != lastPositionAtStart { finishRepair() }
    removeOptionalFiles()
    if active.remainingCapacity < 2 * settings.minSegmentByteCount { releaseReserve() }
  }

  /// Removes the old segments and snapshots that are retained for lagging members or for reuse.
  ///
  /// Those members will receive the newest snapshot instead.
  private func removeOptionalFiles() {
    guard let newest = snapshots.newest else { return }
    retireSegments(through: newest.header.metadata.position)
    snapshots.previousLastSent = nil
    removeFiles(takeUnneededSnapshots())
    removeFiles(takeExcessRecycledSegments())
  }

  /// Returns the operations that free enough space for a new file, as far as that is possible.
  func makeRoom(for byteCount: Int) -> [DiskOperation] {
    guard space.isKnown else { return [] }
    var shortage = byteCount - space.freeByteCount + settings.minSegmentByteCount
    guard shortage > 0 else { return [] }
    shortage -= Self.byteCount(of: recycledSegments[...])
    var names = takeExcessRecycledSegments(keeping: 0)
    if shortage > 0, space.reserveByteCount > 0 { names.append(FileName.reserve) }
    return names.isEmpty ? [] : names.map { .remove($0) } + [.syncDirectory]
  }

  /// Throws if a snapshot from the leader wouldn't fit even after ``makeRoom(for:)``.
  func requireSpace(
    for descriptor: SnapshotDescriptor,
    replacing transfer: SnapshotReceiveState?
  ) throws(SnapshotReceiveError) {
    measureSpace()
    space.refusedByteCount = nil
    let needed = Int(clamping: descriptor.byteCount)
    guard needed - (transfer?.receivedByteCount ?? 0) > availableByteCount else { return }
    space.refusedByteCount = needed
    discard(FileName.partial(descriptor))
    throw .noSpace(neededBytes: needed, availableBytes: availableByteCount)
  }

  func releaseReserve() {
    guard space.reserveByteCount > 0, !backgroundJobs.isChangingFreeSpace else { return }
    discard(FileName.reserve)
  }

  private func allocateReserve() {
    guard space.isKnown, space.reserveByteCount == 0, !isDiskFull, !snapshots.isSaving,
      snapshots.receiving == nil, !backgroundJobs.isChangingFreeSpace,
      space.freeByteCount >= reserveByteCount + 2 * settings.minSegmentByteCount
    else { return }
    let name = FileName.temporary(FileName.reserve)
    let work = OperationList([
      .allocate(name, byteCount: reserveByteCount), .rename(name, to: FileName.reserve),
    ])
    disk.submit(work, id: backgroundJobs.start(.reserve))
  }

  func didAllocateReserve(_ error: DiskError?) {
    // The log doesn't depend on the reserve, and `retry()` allocates it again.
    guard let error, !error.isResourceShortage else { return }
    guard error.reason == .noSpace else {
      failure = failure ?? error
      return
    }
    discard(FileName.temporary(FileName.reserve))
  }
}

extension SnapshotReceiveError: CustomStringConvertible {
  package var description: String {
    switch self {
    case .outOfOrder(let offset): "chunk is out of order; expected offset \(offset)"
    case .staleSnapshot: "it isn't newer than the local snapshot"
    case .invalid(let error): "invalid snapshot: \(error)"
    case .noSpace(let needed, let available):
      "no space left on device; it needs \(needed) bytes, but only \(available) are available"
    }
  }
}

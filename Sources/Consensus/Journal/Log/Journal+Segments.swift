import RoostBase
import RoostRaft

/// A registry that assigns submission IDs and tracks the journal's in-flight background jobs.
struct BackgroundJobs {
  /// The kind of a background job, with the context needed to handle its completion.
  enum Purpose: Equatable {
    /// Preparing the given spare segment, optionally from a recycled file.
    case spare(Journal.SpareSegment)
    /// Removing a partial spare segment after the disk ran out of space.
    case spareCleanup
    /// Allocating the reserve file.
    case reserve
    /// Repacking the given segment.
    case repack(UInt64)
    /// Saving a local snapshot at the given index.
    case save(LogIndex)
    /// Writing a chunk of an incoming snapshot.
    case receive(SnapshotDescriptor, byteCount: Int)
    /// Verifying a received snapshot and renaming it into place.
    case install(StoredSnapshot)
    /// Reading a snapshot chunk for another node.
    case read
    /// Reading log entries for another node.
    case readLog
    /// Loading a snapshot into a sink.
    case load(StoredSnapshot)
    /// Running a caller-supplied job.
    case external
    /// Replacing the marker file that names the last segment, which leaves the given markers.
    case marker([UInt64])
    /// Checking that files exist and haven't been truncated or replaced.
    case stat
    /// Verifying the contents of a file.
    case verify
    /// Rewriting a damaged identity file.
    case identity
    /// A job whose completion needs no handling unless it fails.
    case other
  }

  private var nextSequence: UInt64 = 1
  private(set) var purposes: [UInt64: Purpose] = [:]

  /// Registers a job and returns its submission ID.
  mutating func start(_ purpose: Purpose) -> UInt64 {
    let id = nextSequence << 1 | 1
    nextSequence += 1
    purposes[id] = purpose
    return id
  }

  /// Returns whether any writes for the given incoming snapshot are in flight.
  func isReceiving(_ descriptor: SnapshotDescriptor) -> Bool {
    purposes.values.contains { purpose in
      if case .receive(descriptor, _) = purpose { true } else { false }
    }
  }

  var isWritingMarker: Bool {
    purposes.values.contains { purpose in
      if case .marker = purpose { true } else { false }
    }
  }

  /// Whether files are being removed or the reserve is being allocated.
  var isChangingFreeSpace: Bool { purposes.values.contains { $0 == .other || $0 == .reserve } }

  mutating func finish(_ id: UInt64) -> Purpose? { purposes.removeValue(forKey: id) }

  /// Returns the submission ID for a group.
  ///
  /// Groups have even IDs, and background jobs have odd IDs.
  static func id(ofGroup group: UInt64) -> UInt64 { group << 1 }

  /// Returns the group number for a submission ID, or `nil` if the ID belongs to a background job.
  static func group(of id: UInt64) -> UInt64? { id & 1 == 0 ? id >> 1 : nil }
}

// MARK: Spare segment

extension Journal {
  /// Starts preparing the next segment unless it is ready, in progress, or waiting for disk space.
  func prepareSpare() {
    guard spare == .none else { return }
    measureSpace()
    guard let byteCount = nextSegmentByteCount else {
      spare = .outOfSpace
      return didRunOutOfSpace()
    }
    var next = SpareSegment(number: active.number + 1, byteCount: byteCount)
    spare = .preparing(next.number)
    let recycled = takeRecycled(for: next)
    // A reused file needs a placeholder header to mark its old groups as stale. A file whose size
    // differs from the active segment's needs one to record that size, because recovery expects a
    // file without any header to have the same size as the previous segment.
    if recycled?.originalNumber != nil || byteCount != active.byteCount {
      let originalNumber = recycled?.originalNumber ?? next.number
      next.reuse = SegmentHeader.ReuseInfo(originalNumber: originalNumber, isUnused: true)
    }
    let placeholder = next.reuse == nil ? nil : unusedHeader(of: next)
    let job = PrepareSpareJob(next, from: recycled, placeholder: placeholder)
    disk.submit(job, id: backgroundJobs.start(.spare(next)))
  }

  /// Removes and returns a recycled segment, preferring one that doesn't need zero-filling.
  private func takeRecycled(for next: SpareSegment) -> SegmentStart? {
    let reusableIndex = recycledSegments.lastIndex { segment in
      segment.byteCount == next.byteCount
        && segment.originalNumber.map { next.number - $0 <= settings.reuseLimit } ?? false
    }
    return reusableIndex.map { recycledSegments.remove(at: $0) }
      ?? recycledSegments.popLast()?.withoutReuse
  }

  /// Returns the placeholder header that a recycled segment has until its first group is written.
  ///
  /// The header marks every group before `firstGroup` as stale. Only durable segments are recycled,
  /// so `durableThrough + 1` is higher than the number of any group that is left in the file.
  private func unusedHeader(of segment: SpareSegment) -> SegmentHeader {
    SegmentHeader(
      blockSize: settings.blockSize,
      identity: identity,
      number: segment.number,
      segmentByteCount: segment.byteCount,
      firstGroup: durableThrough + 1,
      summary: DurableSummary(),
      reuse: segment.reuse
    )
  }

  /// Creates a marker file for the newest durable segment, so that recovery can tell if the segment
  /// goes missing.
  func markLastSegment() {
    guard durableSegment > markers.last ?? 1, !backgroundJobs.isWritingMarker else { return }
    var operations: [DiskOperation] = [
      .write(FileName.marker(durableSegment), offset: 0, bytes: []), .syncDirectory,
    ]
    operations += markers.map { .remove(FileName.marker($0)) }
    disk.submit(OperationList(operations), id: backgroundJobs.start(.marker([durableSegment])))
  }

  /// Retries preparing the spare segment after the disk ran out of space.
  func retrySpare() {
    guard failure == nil, spare == .outOfSpace else { return }
    spare = .none
    prepareSpare()
  }

  /// Returns the operations that create a zero-filled segment and rename it into place.
  static func preallocationOperations(of number: UInt64, byteCount: Int) -> [DiskOperation] {
    let name = FileName.segment(number)
    let temporaryName = FileName.temporary(name)
    return [
      .fill(temporaryName, byteCount: byteCount), .sync(temporaryName),
      .rename(temporaryName, to: name), .syncDirectory,
    ]
  }

  private func didPrepare(_ segment: SpareSegment, _ completion: DiskCompletion) {
    if let job = completion.work as? PrepareSpareJob, let corruption = job.corruption,
      let number = job.recycledNumber
    {
      scrubber.markDamaged(.spare(number), corruption)
    }
    switch completion.error?.reason {
    case nil:
      spare = .ready(segment)
      isDiskFull = false
    case .noSpace:
      didRunOutOfSpace()
      // The partial file used up the remaining space. Remove it so that a snapshot can be saved,
      // which in turn frees log segments.
      let temporaryName = FileName.temporary(FileName.segment(segment.number))
      let removal = OperationList([.remove(temporaryName), .syncDirectory])
      disk.submit(removal, id: backgroundJobs.start(.spareCleanup))
    default: failure = failure ?? completion.error
    }
  }

  func didCompleteJob(_ completion: DiskCompletion) {
    didRewriteFiles(completion)
    let purpose = backgroundJobs.finish(completion.id)
    switch purpose {
    case .read, .readLog, .external, .stat, .verify: break
    default: space.isStale = true
    }
    switch purpose {
    case .spare(let segment): didPrepare(segment, completion)
    case .spareCleanup:
      failure = failure ?? completion.error
      spare = .outOfSpace
    case .reserve: didAllocateReserve(completion.error)
    case .repack(let number): didRepack(number, completion)
    case .save(let index):
      didSave(index, completion)
    case .receive(let descriptor, let byteCount):
      events.append(.wroteChunk(descriptor, byteCount: byteCount))
      didReceive(descriptor, completion.error)
    case .install(let snapshot):
      didInstall(snapshot, completion.error)
    case .marker(let numbers):
      if let error = completion.error {
        // If the disk is full, the next log write retries the marker.
        if error.reason != .noSpace { failure = failure ?? error }
      } else {
        markers = numbers
        markLastSegment()
      }
    case .read: didRead(completion)
    case .stat: didStat(completion)
    case .verify: didVerify(completion)
    case .identity: didRewriteIdentity(completion)
    case .readLog: didReadLog(completion)
    case .load(let snapshot): didLoad(snapshot, completion)
    case .external:
      if let work = completion.work { events.append(.finished(work)) }
      failure = failure ?? completion.error
    case .other, nil:
      failure = failure ?? completion.error
      retrySpare()
    }
  }
}

// MARK: Repacking

extension Journal {
  /// A full segment that is mostly padding.
  struct RepackCandidate: Equatable {
    let number: UInt64
    let lastGroup: UInt64
  }

  /// Starts repacking the oldest sparse segment once it can no longer change.
  ///
  /// The first group after the segment must also be durable, so that the log never ends in a packed
  /// segment.
  func repackNextSegment() {
    while let candidate = repackQueue.first, repackingSegment == nil,
      durableThrough > candidate.lastGroup
    {
      // Repacking frees most of a segment, so it may use the reserve for its output.
      if space.freeByteCount < settings.minSegmentByteCount {
        releaseReserve()
        guard !backgroundJobs.isChangingFreeSpace else { return }
      }
      repackQueue.removeFirst()
      guard segments.contains(where: { $0.number == candidate.number }) else { continue }
      precondition(candidate.number < durableSegment, "cannot repack a segment that may change")
      repackingSegment = candidate.number
      let work = RepackSegmentJob(
        candidate.number,
        through: candidate.lastGroup,
        of: identity
      )
      disk.submit(work, id: backgroundJobs.start(.repack(candidate.number)))
    }
  }

  /// Handles the completion of a repack job.
  ///
  /// A full disk or a checksum mismatch leaves the original segment in place. Any other error is
  /// fatal.
  func didRepack(_ number: UInt64, _ completion: DiskCompletion) {
    repackingSegment = nil
    // The repacked file is shorter, so it must be zero-filled before reuse.
    if let index = segments.firstIndex(where: { $0.number == number }) {
      segments[index] = segments[index].withoutReuse
      segments[index].byteCount = (try? disk.byteCount(of: FileName.segment(number))) ?? 0
    } else {
      recycle([SegmentStart(number: number, previousIndex: .zero, originalNumber: nil)])
    }
    guard let error = completion.error else { return retrySpare() }
    guard error.reason == .noSpace || error.reason == .checksumMismatch else {
      failure = failure ?? error
      return
    }
    discard(FileName.temporary(FileName.segment(number)))
  }
}

import RoostBase
import RoostRaft

/// A registry that assigns submission IDs and tracks the journal's in-flight background jobs.
struct BackgroundJobs {
  /// The kind of a background job, with the context needed to handle its completion.
  enum Purpose: Equatable {
    /// Preparing the given spare segment, optionally from a recycled file.
    case spare(UInt64, SegmentHeader.ReuseInfo?)
    /// Removing a partial spare segment after the disk ran out of space.
    case spareCleanup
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
    /// Running a caller-supplied job with the given tag.
    case external(UInt64)
    /// Moving files into the archive.
    case archiving([String])
    /// Replacing the marker file that names the last segment.
    case marker(previous: [UInt64])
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
    let number = active.number + 1
    spare = .preparing(number)
    var operations = Self.preallocationOperations(of: number, byteCount: settings.segmentByteCount)
    var reuse: SegmentHeader.ReuseInfo?
    if let segment = takeRecycled(for: number) {
      let name = FileName.segment(number)
      let temporaryName = FileName.temporary(name)
      if let originalNumber = segment.originalNumber {
        reuse = SegmentHeader.ReuseInfo(originalNumber: originalNumber, isUnused: true)
        operations = [
          .write(temporaryName, offset: 0, bytes: unusedHeader(number, reuse).areaBytes),
          .sync(temporaryName),
          .rename(temporaryName, to: name), .syncDirectory,
        ]
      }
      operations =
        [.rename(FileName.segment(segment.number), to: temporaryName), .syncDirectory] + operations
    }
    disk.submit(OperationList(operations), id: backgroundJobs.start(.spare(number, reuse)))
  }

  /// Removes and returns a recycled segment, preferring one that doesn't need zero-filling.
  private func takeRecycled(for number: UInt64) -> SegmentStart? {
    let reusableIndex = recycledSegments.lastIndex { segment in
      segment.originalNumber.map { number - $0 <= settings.reuseLimit } ?? false
    }
    return reusableIndex.map { recycledSegments.remove(at: $0) }
      ?? recycledSegments.popLast()?.withoutReuse
  }

  /// Returns the placeholder header that a recycled segment has until its first group is written.
  ///
  /// No stale group in the file has a number above `durableThrough`, because only durable segments
  /// are recycled.
  private func unusedHeader(_ number: UInt64, _ reuse: SegmentHeader.ReuseInfo?) -> SegmentHeader {
    SegmentHeader(
      blockSize: settings.blockSize,
      identity: identity,
      number: number,
      segmentByteCount: settings.segmentByteCount,
      firstGroup: durableThrough + 1,
      summary: DurableSummary(),
      reuse: reuse
    )
  }

  /// Creates a marker file for a segment that is in use, so that recovery can tell if the segment
  /// goes missing.
  func markLastSegment(_ number: UInt64) {
    var operations: [DiskOperation] = [
      .write(FileName.marker(number), offset: 0, bytes: []), .syncDirectory,
    ]
    operations += markers.map { .remove(FileName.marker($0)) }
    disk.submit(OperationList(operations), id: backgroundJobs.start(.marker(previous: markers)))
    markers = [number]
  }

  /// Retries preparing the spare segment after the disk ran out of space.
  ///
  /// Call this method about once per second.
  package func retry() {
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

  func didCompleteJob(_ completion: DiskCompletion, into report: inout JournalReport) {
    switch backgroundJobs.finish(completion.id) {
    case .spare(let number, let reuse):
      switch completion.error?.reason {
      case nil:
        spare = .ready(number, reuse)
        isDiskFull = false
      case .noSpace:
        isDiskFull = true
        // Release the files that were retained for repair, or there would be no room to receive the
        // missing entries. This is safe because the log has advanced since startup, which means
        // that a leader exists and has all committed entries.
        if isRepairing, summary.last != lastPositionAtStart { finishRepair() }
        // Stop retaining log for lagging members. They will receive a snapshot instead.
        if let newest = snapshots.newest {
          retireSegments(through: newest.header.metadata.position)
        }
        // The partial file used up the remaining space. Remove it so that a snapshot can be saved,
        // which in turn frees log segments.
        let temporaryName = FileName.temporary(FileName.segment(number))
        let removal = OperationList([.remove(temporaryName), .syncDirectory])
        disk.submit(removal, id: backgroundJobs.start(.spareCleanup))
      default: failure = failure ?? completion.error
      }
    case .spareCleanup:
      failure = failure ?? completion.error
      spare = .outOfSpace
    case .repack(let number): didRepack(number, completion)
    case .save(let index):
      didSave(index, completion, into: &report)
    case .receive(let descriptor, let byteCount):
      report.writtenChunks.append((descriptor, byteCount))
      didReceive(descriptor, completion.error, into: &report)
    case .install(let snapshot):
      didInstall(snapshot, completion.error, into: &report)
    // If archiving fails, delete the files as if archiving were disabled.
    case .archiving(let names): if completion.error != nil { removeFiles(names) }
    case .marker(let previous):
      // If the disk is full, the next log write retries the marker.
      guard completion.error?.reason != .noSpace else { return markers = previous }
      failure = failure ?? completion.error
    case .read: didRead(completion, into: &report)
    case .readLog: didReadLog(completion, into: &report)
    case .load(let snapshot): didLoad(snapshot, completion, into: &report)
    case .external(let tag):
      if let work = completion.work { report.finishedJobs.append((tag, work)) }
      failure = failure ?? completion.error
    case .other, nil:
      failure = failure ?? completion.error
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
    while repackingSegment == nil, let candidate = repackQueue.first,
      durableThrough > candidate.lastGroup
    {
      repackQueue.removeFirst()
      guard segments.contains(where: { $0.number == candidate.number }) else { continue }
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
    } else {
      recycleOrArchive([SegmentStart(number: number, previousIndex: .zero, originalNumber: nil)])
    }
    guard let error = completion.error else { return }
    guard error.reason == .noSpace || error.reason == .checksumMismatch else {
      failure = failure ?? error
      return
    }
    discard(FileName.temporary(FileName.segment(number)))
  }
}

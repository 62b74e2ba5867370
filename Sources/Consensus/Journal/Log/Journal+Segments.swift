import RoostBase
import RoostRaft

/// The numbers under which a journal submits, and what it waits for besides groups.
struct BackgroundJobs {
  /// What a background job is for.
  enum Purpose: Equatable {
    /// Making the spare segment of this number, of an earlier one if that is said.
    case spare(UInt64, SegmentHeader.Reuse?)
    /// Removing what there is of a spare segment that found no space.
    case refusedSpare
    /// Packing the segment of this number.
    case packing(UInt64)
    /// Writing the snapshot of our own state after this entry.
    case save(LogIndex)
    /// Writing so many bytes of this snapshot from another node.
    case receive(SnapshotDescriptor, byteCount: Int)
    /// Giving a snapshot from another node its name.
    case install(StoredSnapshot)
    /// Reading bytes of a snapshot for another node.
    case read
    /// Reading entries of the log for another node.
    case readLog
    /// Reading this snapshot into a sink.
    case load(StoredSnapshot)
    /// What somebody else has under this tag.
    case external(UInt64)
    /// Moving files into the archive.
    case archiving([String])
    /// Replacing the marker file that names the last segment.
    case marker(previous: [UInt64])
    /// Something whose failure alone matters.
    case other
  }

  private var next: UInt64 = 1
  private(set) var purposes: [UInt64: Purpose] = [:]

  /// A fresh number, which is remembered until it is completed.
  mutating func start(_ purpose: Purpose) -> UInt64 {
    let number = next << 1 | 1
    next += 1
    purposes[number] = purpose
    return number
  }

  /// Whether bytes of a snapshot from another node are still being written.
  func isReceiving(_ descriptor: SnapshotDescriptor) -> Bool {
    purposes.values.contains { purpose in
      if case .receive(descriptor, _) = purpose { true } else { false }
    }
  }

  mutating func finish(_ number: UInt64) -> Purpose? { purposes.removeValue(forKey: number) }

  /// Groups have even numbers, background jobs odd ones.
  static func number(ofGroup group: UInt64) -> UInt64 { group << 1 }

  /// The group that a number stands for, if it is one's.
  static func group(of number: UInt64) -> UInt64? { number & 1 == 0 ? number >> 1 : nil }
}

// MARK: The next segment

extension Journal {
  /// Starts making the next segment, if there is none and none is on its way.
  func prepareSpare() {
    guard spare == .none else { return }
    let number = active.number + 1
    spare = .preparing(number)
    var operations = Self.preparation(of: number, byteCount: settings.segmentByteCount)
    var reuse: SegmentHeader.Reuse?
    if let old = takeRecycled(for: number) {
      let name = FileName.segment(number)
      let new = FileName.new(name)
      if let madeAs = old.madeAs {
        reuse = SegmentHeader.Reuse(madeAs: madeAs, isUnused: true)
        operations = [
          .write(new, offset: 0, bytes: unusedHeader(number, reuse).areaBytes), .sync(new),
          .rename(new, to: name), .syncDirectory,
        ]
      }
      operations = [.rename(FileName.segment(old.number), to: new), .syncDirectory] + operations
    }
    disk.submit(OperationList(operations), number: background.start(.spare(number, reuse)))
  }

  /// Takes an old segment to make another of it, one that need not be filled with zeros if there is any.
  private func takeRecycled(for number: UInt64) -> SegmentStart? {
    let reusable = recycled.lastIndex { old in
      old.madeAs.map { number - $0 <= settings.reuseLimit } ?? false
    }
    return reusable.map { recycled.remove(at: $0) } ?? recycled.popLast()?.withoutReuse
  }

  /// The header of a segment whose file was an earlier one, until its first group is written.
  ///
  /// All groups of that one are durable, or it would still be in use.
  private func unusedHeader(_ number: UInt64, _ reuse: SegmentHeader.Reuse?) -> SegmentHeader {
    SegmentHeader(
      unit: settings.unit,
      identity: identity,
      number: number,
      segmentByteCount: settings.segmentByteCount,
      firstGroup: durableThrough + 1,
      summary: DurableSummary(),
      reuse: reuse
    )
  }

  /// Records outside the log that a segment is in use, so that a start can detect its loss.
  func markLastSegment(_ number: UInt64) {
    var operations: [DiskOperation] = [
      .write(FileName.marker(number), offset: 0, bytes: []), .syncDirectory,
    ]
    operations += markers.map { .remove(FileName.marker($0)) }
    disk.submit(OperationList(operations), number: background.start(.marker(previous: markers)))
    markers = [number]
  }

  /// Tries again what a full disk refused.
  ///
  /// To be called about once a second.
  package func retry() {
    guard failure == nil, spare == .refused else { return }
    spare = .none
    prepareSpare()
  }

  /// Makes a segment that is all zero, under its own name once it is.
  static func preparation(of number: UInt64, byteCount: Int) -> [DiskOperation] {
    let name = FileName.segment(number)
    let new = FileName.new(name)
    return [
      .fill(new, byteCount: byteCount), .sync(new), .rename(new, to: name), .syncDirectory,
    ]
  }

  func didPerform(_ completion: DiskCompletion, into report: inout JournalReport) {
    switch background.finish(completion.number) {
    case .spare(let number, let reuse):
      switch completion.error?.reason {
      case nil:
        spare = .ready(number, reuse)
        isFull = false
      case .noSpace:
        isFull = true
        // The log has advanced, so a leader has all committed entries. Keeping the old files would
        // leave no room to receive them.
        if isRepairing, summary.last != lastPositionAtStart { finishRepair() }
        // Members that lack much get a snapshot instead.
        if let newest = snapshots.newest { retireSegments(through: newest.label.mark.position) }
        // What there is of it has taken the last space, which a snapshot needs that makes room.
        let new = FileName.new(FileName.segment(number))
        let removal = OperationList([.remove(new), .syncDirectory])
        disk.submit(removal, number: background.start(.refusedSpare))
      default: failure = failure ?? completion.error
      }
    case .refusedSpare:
      failure = failure ?? completion.error
      spare = .refused
    case .packing(let number): didPack(number, completion)
    case .save(let index):
      didSave(index, completion, into: &report)
    case .receive(let descriptor, let byteCount):
      report.writtenParts.append((descriptor, byteCount))
      didReceive(descriptor, completion.error, into: &report)
    case .install(let stored):
      didInstall(stored, completion.error, into: &report)
    // What can't be kept is removed, as it would be without an archive.
    case .archiving(let names): if completion.error != nil { removeFiles(names) }
    case .marker(let previous):
      // If the disk is full, the next log write retries the marker.
      guard completion.error?.reason != .noSpace else { return markers = previous }
      failure = failure ?? completion.error
    case .read: didRead(completion, into: &report)
    case .readLog: didReadLog(completion, into: &report)
    case .load(let stored): didLoad(stored, completion, into: &report)
    case .external(let tag):
      if let work = completion.work { report.finished.append((tag, work)) }
      failure = failure ?? completion.error
    case .other, nil:
      failure = failure ?? completion.error
    }
  }
}

// MARK: Full segments

extension Journal {
  /// A full segment that is mostly padding.
  struct Packable: Equatable {
    let number: UInt64
    let lastGroup: UInt64
  }

  /// Starts packing the oldest sparse segment, if it is sure to stay what it is.
  ///
  /// The first group after it is durable too, so that the log never ends in a packed segment.
  func packNext() {
    while packing == nil, let next = packable.first, durableThrough > next.lastGroup {
      packable.removeFirst()
      guard segments.contains(where: { $0.number == next.number }) else { continue }
      packing = next.number
      let work = RepackSegmentJob(
        next.number,
        through: next.lastGroup,
        of: identity
      )
      disk.submit(work, number: background.start(.packing(next.number)))
    }
  }

  /// What could not be packed stays as it was; only a disk that fails in earnest ends the journal.
  func didPack(_ number: UInt64, _ completion: DiskCompletion) {
    packing = nil
    // Its file is another one now, and shorter.
    if let index = segments.firstIndex(where: { $0.number == number }) {
      segments[index] = segments[index].withoutReuse
    } else {
      recycleOrArchive([SegmentStart(number: number, after: .zero, madeAs: nil)])
    }
    guard let error = completion.error else { return }
    guard error.reason == .noSpace || error.reason == .mismatch else {
      failure = failure ?? error
      return
    }
    discard(FileName.new(FileName.segment(number)))
  }
}

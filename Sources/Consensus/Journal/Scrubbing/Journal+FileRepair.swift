package import RoostBase
import RoostRaft

// Repair of the damage that the scrubber finds.
//
// The journal rewrites small files itself. Snapshots and log segments are instead made obsolete by
// a new snapshot, which the caller saves from memory. A damaged file that holds data is removed
// only after that snapshot is durable.

extension Journal {
  /// The number of files that are known to be corrupt or missing and haven't been repaired yet.
  package var damagedFileCount: Int { scrubber.damagedFiles.count }

  /// The lowest index at which a snapshot would repair a damaged file, or `nil` if none is needed.
  ///
  /// The value is updated by ``poll()`` and may equal the index of the newest snapshot.
  package var repairIndex: LogIndex? { scrubber.repairIndex }

  /// Starts the next step of each repair, and recognizes the repairs that have finished.
  func advanceFileRepairs() {
    scrubber.repairIndex = nil
    guard !scrubber.damagedFiles.isEmpty else { return }
    for file in scrubber.damagedFiles {
      var index: LogIndex?
      if isNeeded(file) {
        switch file {
        case .snapshot: index = snapshots.newest?.header.index
        case .segment(let number): index = retireDamagedSegment(number)
        case .spare(let number): discardSpare(number)
        case .identity, .marker: break
        }
      }
      if let index { scrubber.repairIndex = min(scrubber.repairIndex ?? index, index) }
    }
    for file in scrubber.damagedFiles where !isNeeded(file) { scrubber.markRepaired(file) }
  }

  /// Takes the next step toward retiring a segment, and returns the snapshot index that it needs.
  private func retireDamagedSegment(_ number: UInt64) -> LogIndex? {
    let position = snapshots.newest?.header.metadata.position ?? .start
    let nextStart = segments.lazy.filter { $0.number > number }.map(\.previousIndex).min()
    // The segment can be retired only once a snapshot reaches the index at which a later segment
    // starts, so that recovery can start there. Switch to a new segment if there is no later one,
    // or if a truncation has left the log short of that index, which an idle log may never reach.
    guard let nextStart, nextStart <= max(summary.last.index, position.index) else {
      scrubber.segmentToAbandon = active.number
      // A segment is started by its first write, so force one.
      if case .ready = spare, pendingWrites.isEmpty { pendingWrites.add(summary.hardState) }
      return nil
    }
    guard nextStart <= position.index else { return nextStart }
    retireSegments(through: position)
    return nil
  }

  private func discardSpare(_ number: UInt64) {
    // The next call to `prepareSpare` replaces the file.
    if case .ready(let next) = spare, next.number == number {
      spare = .none
      return
    }
    recycledSegments.removeAll { $0.number == number }
    discard(FileName.segment(number))
  }

  /// Starts replacing the identity file, so that earlier copies of the directory can be detected.
  ///
  /// The file records its own inode number and birth time. Copying an old directory over this one
  /// in place changes neither value, so the copy would pass for the original. Once the file has
  /// been replaced, the values recorded in an earlier copy no longer match it.
  package func rewriteIdentityFile() {
    guard failure == nil, isCheckable(.identity) else { return }
    let contents = IdentityFile(owner: identity, incarnation: scrubber.incarnation)
    disk.submit(RewriteIdentityJob(contents), id: backgroundJobs.start(.identity))
  }

  /// Starts rewriting the identity file and the segment marker if they are damaged.
  func rewriteDamagedMetadata() {
    for file in scrubber.damagedFiles where isCheckable(file) {
      switch file {
      case .identity: rewriteIdentityFile()
      case .marker(let number):
        let name = FileName.marker(number)
        let work = OperationList([
          .remove(name), .write(name, offset: 0, bytes: []), .syncDirectory,
        ])
        disk.submit(work, id: backgroundJobs.start(.marker(markers)))
      default: break
      }
    }
  }

  /// Updates the scrubber for the files that a completed job may have replaced.
  func didRewriteFiles(_ completion: DiskCompletion) {
    guard let purpose = backgroundJobs.purposes[completion.id] else { return }
    for file in rewrites(purpose) {
      scrubber.invalidate(file)
      if case .marker = file, completion.error == nil { scrubber.markRepaired(file) }
    }
  }

  /// Handles the completion of a ``RewriteIdentityJob``, which is retried if the disk was full.
  func didRewriteIdentity(_ completion: DiskCompletion) {
    if let error = completion.error {
      if error.reason != .noSpace, error.reason != .notFound { failure = failure ?? error }
    } else if (completion.work as? RewriteIdentityJob)?.didWrite == true {
      scrubber.markRepaired(.identity)
    }
  }
}

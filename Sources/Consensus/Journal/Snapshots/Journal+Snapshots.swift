package import RoostBase
package import RoostRaft

/// What a ``Journal`` knows of snapshots: the one it has, and those that are being written.
struct Snapshots {
  var newest: StoredSnapshot?
  /// The file with its keys, if it has one.
  var keys: String?
  /// Whether one of our own state is being written.
  var isSaving = false
  var receiving: SnapshotReceiveState?
  /// The files that exist.
  var files: Set<LogIndex> = []
  /// The one that was last read for another node since the newest was saved.
  var lastSent: LogIndex?
  /// The one that was last read for another node before that; it stays until the next is saved.
  var lastSentBefore: LogIndex?
  /// The one that is being read into a sink, and the number of that work.
  var loading: (number: UInt64, index: LogIndex)?
}

/// A snapshot that is coming in from another node.
struct SnapshotReceiveState {
  let descriptor: SnapshotDescriptor
  var decoder: SnapshotDecoder
  var receivedByteCount = 0
  /// Whether it is getting its name.
  var isInstalling = false
  /// The bytes that were taken since the last sync was asked for.
  var sinceSync = 0

  init(_ descriptor: SnapshotDescriptor, of cluster: ClusterID) {
    self.descriptor = descriptor
    decoder = SnapshotDecoder(of: cluster)
  }

  /// Goes on with what a restart found.
  init(_ found: PartialSnapshot) {
    descriptor = found.descriptor
    decoder = found.decoder
    receivedByteCount = found.byteCount
  }

  /// The file that it comes in by.
  var name: String { FileName.partial(descriptor) }

  /// Of all bytes, once they were taken.
  var checksum: UInt32 { decoder.checksum.value }

  /// Whether all bytes were taken, and are those of the snapshot that was named.
  var isComplete: Bool {
    decoder.isComplete && decoder.label?.mark == descriptor.mark
      && UInt64(receivedByteCount) == descriptor.byteCount
      && UInt64(checksum) == descriptor.checksum
  }
}

/// Why bytes of a snapshot from another node are not taken.
package enum SnapshotReceiveError: Error, Equatable, Sendable {
  /// These are not the next bytes; go on at this offset.
  case expects(offset: Int)
  /// It is not newer than what is here.
  case old
  /// It is not what a node of this cluster wrote.
  case invalid(WireError)
}

// MARK: Saving

extension Journal {
  /// The newest snapshot that is complete, and was read back.
  package var newestSnapshot: StoredSnapshot? { snapshots.newest }

  /// The snapshots that the next one can lean on: their files stay for as long as it is the newest.
  ///
  /// None if old files go into an archive, where each has to be of use alone.
  package var availableBaseSnapshots: [SnapshotFileReference] {
    guard !settings.archivesLog, let newest = snapshots.newest else { return [] }
    return newest.label.baseSnapshots + [newest.part]
  }

  /// Whether a snapshot of our own state is being written.
  package var isSavingSnapshot: Bool { snapshots.isSaving }

  private var newestIndex: LogIndex { snapshots.newest?.label.index ?? .zero }

  /// Starts writing a snapshot beside everything else; ``poll()`` says when it is done.
  ///
  /// One at a time, and only of what is newer than the last, or of the same if that leans on others and this does not. When it is
  /// done, the log files that it makes superfluous are removed.
  package func saveSnapshot(_ label: SnapshotFileHeader, from source: any SnapshotSource) {
    precondition(!snapshots.isSaving, "one snapshot is written at a time")
    precondition(isNewer(label), "a snapshot is newer than the last")
    guard failure == nil else { return }
    snapshots.isSaving = true
    let work = SaveSnapshotJob(
      label,
      of: identity.cluster,
      from: source,
      settings: settings
    )
    disk.submit(work, number: background.start(.save(label.index)))
  }

  /// Whether a snapshot would be of more use than the newest.
  private func isNewer(_ label: SnapshotFileHeader) -> Bool {
    guard label.index == newestIndex, let newest = snapshots.newest else {
      return label.index > newestIndex
    }
    return !newest.isSelfContained && label.baseSnapshots.isEmpty
  }

  func didSave(
    _ index: LogIndex,
    _ completion: DiskCompletion,
    into report: inout JournalReport
  ) {
    snapshots.isSaving = false
    let files = [FileName.new(FileName.snapshot(index)), FileName.newKeys(of: index)]
    if let error = completion.error {
      report.snapshotFailure = error
      return didFailSnapshot(files, error)
    }
    guard let saving = completion.work as? SaveSnapshotJob else { return }
    if let failure = saving.failure {
      report.unsavedState = failure
      return removeFiles(files)
    }
    let stored = saving.stored
    // One that came from the leader meanwhile is newer, or has taken the place of what this one leans on.
    guard isNewer(stored.label),
      stored.label.baseSnapshots.allSatisfy({ snapshots.files.contains($0.index) })
    else {
      report.unsavedState = "one that came from the leader has taken its place"
      if let keys = saving.keysName { discard(keys) }
      return index == newestIndex ? () : discard(FileName.snapshot(index))
    }
    report.savedSnapshot = stored
    supersede(with: stored, keys: saving.keysName)
  }

  /// A full disk, or one that reads back something else, costs the snapshot; all else is the end.
  ///
  /// So does a file that is not there: it was given up while some of it was still to be written.
  private func didFailSnapshot(_ files: [String], _ error: DiskError) {
    guard [.noSpace, .mismatch, .missing].contains(error.reason) else {
      failure = failure ?? error
      return
    }
    if error.reason == .noSpace { removeFiles(takeExcessRecycledSegments(keeping: 1)) }
    removeFiles(files)
  }

  /// Lets the next start look at all of the snapshot, since a value in it is not as it was.
  package func invalidateKeyIndex() {
    guard let keys = snapshots.keys.take() else { return }
    // If the disk refuses even this, the next start ends like this one.
    try? disk.perform([.remove(keys), .syncDirectory])
  }

  /// Removes what is left of a file that could not be made.
  func discard(_ file: String) { removeFiles([file]) }

  /// Makes a snapshot the newest, and removes the files that it makes superfluous.
  private func supersede(with stored: StoredSnapshot, keys: String? = nil) {
    if let old = snapshots.keys { discard(old) }
    snapshots.keys = keys
    snapshots.lastSentBefore = snapshots.lastSent
    snapshots.lastSent = nil
    snapshots.newest = stored
    snapshots.files.insert(stored.label.index)
    retireSegments(through: stored.label.mark.position)
    if spare == .refused { retry() }
    // What is as old as that is of no use any more, unless it has just come in and is getting its name.
    if let known = snapshots.receiving, known.descriptor.mark.index <= stored.label.index,
      !known.decoder.isComplete
    {
      snapshots.receiving = nil
      discard(known.name)
    }
    archiveOrDelete(unneededSnapshots())
    removeFiles(takeExcessRecycledSegments())
  }

  /// Takes old segments that wait to be used again, but for as many as may, and answers their files.
  func takeExcessRecycledSegments(keeping count: Int? = nil) -> [String] {
    let surplus = recycled.dropLast(count ?? settings.maxRecycledSegments)
    recycled.removeFirst(surplus.count)
    return surplus.map { FileName.segment($0.number) }
  }

  /// Takes out of the list of snapshots those that nobody reads any more, and answers their files.
  func unneededSnapshots() -> [String] {
    guard !isRepairing else { return [] }
    let needed = [
      snapshots.newest?.label.index, snapshots.lastSent, snapshots.lastSentBefore,
      snapshots.loading?.index,
    ]
    let support = Set(snapshots.newest?.label.baseSnapshots.map(\.index) ?? [])
    let old = snapshots.files.filter { !needed.contains($0) && !support.contains($0) }
    snapshots.files.subtract(old)
    return old.sorted().map { FileName.snapshot($0) }
  }

  /// Takes segments out of use: they become new ones, or part of the archive.
  func recycleOrArchive(_ old: [SegmentStart]) {
    guard settings.archivesLog else { return recycled += old }
    archiveOrDelete(old.map { FileName.segment($0.number) })
  }

  /// Moves files into the archive if there is one; else removes them.
  func archiveOrDelete(_ names: [String]) {
    guard settings.archivesLog, !names.isEmpty else { return removeFiles(names) }
    let operations = names.map { DiskOperation.rename($0, to: "\(Archive.folder)/\($0)") }
    let number = background.start(.archiving(names))
    disk.submit(OperationList(operations + [.syncDirectory]), number: number)
  }

  /// Removes files beside everything else.
  func removeFiles(_ names: [String]) {
    guard !names.isEmpty else { return }
    let operations = names.map { DiskOperation.remove($0) } + [.syncDirectory]
    disk.submit(OperationList(operations), number: background.start(.other))
  }

  /// Stops using the segments that end before the end of a snapshot, but for what other members lack.
  ///
  /// One that a write is still under way to stays until the next snapshot: the cluster may have committed what this
  /// disk is slow to write, and the write must not land in the segment that is made of the file.
  func retireSegments(through place: LogPosition) {
    guard !isRepairing else { return }
    let needed = segments.lastIndex { $0.after <= place.index && $0.number <= durableSegment } ?? 0
    let start = firstKept(before: needed)
    // One that is being packed is in use until that is done.
    recycleOrArchive(segments[..<start].filter { $0.number != packing })
    segments.removeFirst(start)
    // Where the log has another entry at that place, the cut that takes it away is still to come, and may go below.
    guard terms.term(at: place.index) == place.term, let first = segments.first else { return }
    let base = min(first.after, place.index)
    if let term = terms.term(at: base) { terms.drop(through: LogPosition(term: term, index: base)) }
  }

  /// The first of the segments before one that stay for members that lack them; that one itself if there would be too many.
  private func firstKept(before start: Int) -> Int {
    guard let neededLog, !isFull,
      let first = segments.lastIndex(where: { $0.after < neededLog }), first < start
    else { return start }
    let byteLimit = max(settings.keptLogByteCount, 2 * (snapshots.newest?.byteCount ?? 0))
    return (start - first) * settings.segmentByteCount <= byteLimit ? first : start
  }
}

// MARK: Receiving

extension Journal {
  /// Whether this snapshot is coming in.
  package func isReceiving(_ descriptor: SnapshotDescriptor) -> Bool {
    snapshots.receiving?.descriptor == descriptor
  }

  /// How much there is of the snapshot that is coming in.
  package var receivingByteCount: UInt64 { UInt64(snapshots.receiving?.receivedByteCount ?? 0) }

  /// Takes the next bytes of a snapshot from another node.
  ///
  /// They come in order; bytes at offset 0 start a snapshot, from its beginning, and drop what came of another
  /// one or of the same one before. What came before a restart stays (``RecoveryResult/incoming``). ``JournalReport/receivedSnapshot`` says when all of it is in place; how the log goes
  /// on after it is said by an ``append(ticket:hardState:restartAfter:truncateFrom:entries:)``.
  package func receive(
    _ bytes: [UInt8],
    at offset: UInt64,
    of descriptor: SnapshotDescriptor
  ) throws(SnapshotReceiveError) {
    guard failure == nil, descriptor.mark.index > newestIndex else { throw .old }
    let known = snapshots.receiving
    if known?.descriptor != descriptor || offset == 0 && known?.decoder.isComplete == false {
      if let known, known.descriptor != descriptor { discard(known.name) }
      snapshots.receiving = SnapshotReceiveState(descriptor, of: identity.cluster)
    }
    guard var receiving = snapshots.receiving else { throw .old }
    guard offset == UInt64(receiving.receivedByteCount) else {
      throw .expects(offset: receiving.receivedByteCount)
    }
    // Not two owners of what waits in it: it would be copied.
    snapshots.receiving = nil
    do throws(WireError) {
      guard UInt64(bytes.count) <= descriptor.byteCount - offset else {
        throw .trailing(byteCount: bytes.count)
      }
      _ = try receiving.decoder.decode(bytes)
    } catch {
      discard(receiving.name)
      throw .invalid(error)
    }
    var operations = [DiskOperation.write(receiving.name, offset: Int(offset), bytes: bytes)]
    receiving.receivedByteCount += bytes.count
    receiving.sinceSync += bytes.count
    if receiving.sinceSync >= settings.snapshotSyncInterval {
      // So that no sync has much to do, and a power cut takes no more than this.
      operations += [.sync(receiving.name), .syncDirectory]
      receiving.sinceSync = 0
    }
    snapshots.receiving = receiving
    disk.submit(
      OperationList(operations),
      number: background.start(.receive(descriptor, byteCount: bytes.count))
    )
  }

  func didReceive(
    _ descriptor: SnapshotDescriptor,
    _ error: DiskError?,
    into report: inout JournalReport
  ) {
    guard let receiving = snapshots.receiving, receiving.descriptor == descriptor else {
      if let error { didFailSnapshot([FileName.partial(descriptor)], error) }
      return
    }
    if let error {
      // Whoever sends it must begin again: what was taken is gone.
      snapshots.receiving = nil
      report.rejectedSnapshot = receiving.descriptor
      report.rejectionReason = error
      return didFailSnapshot([receiving.name], error)
    }
    // Also not one of an earlier try, which could still come between.
    guard receiving.decoder.isComplete, !receiving.isInstalling,
      !background.isReceiving(descriptor)
    else { return }
    guard receiving.isComplete, let label = receiving.decoder.label else {
      snapshots.receiving = nil
      report.rejectedSnapshot = receiving.descriptor
      return discard(receiving.name)
    }
    snapshots.receiving?.isInstalling = true
    let stored = StoredSnapshot(
      label: label,
      byteCount: receiving.receivedByteCount,
      checksum: receiving.checksum
    )
    let operations = SaveSnapshotJob.installOperations(
      receiving.name,
      FileName.snapshot(descriptor.mark.index),
      byteCount: stored.byteCount,
      checksum: stored.checksum
    )
    let work = OperationList(operations, takesLong: true)
    disk.submit(work, number: background.start(.install(stored)))
  }

  func didInstall(
    _ stored: StoredSnapshot,
    _ error: DiskError?,
    into report: inout JournalReport
  ) {
    snapshots.receiving = nil
    if let error {
      report.rejectedSnapshot = stored.descriptor
      report.rejectionReason = error
      return didFailSnapshot([FileName.partial(stored.descriptor)], error)
    }
    report.receivedSnapshot = stored
    guard stored.label.index > newestIndex else { return }
    supersede(with: stored)
  }
}

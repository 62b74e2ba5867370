package import RoostBase
package import RoostRaft

/// The state of a journal's stored and in-progress snapshots.
struct SnapshotInventory {
  var newest: StoredSnapshot?
  /// Whether a local snapshot is being saved.
  var isSaving = false
  var receiving: SnapshotReceiveState?
  /// The indexes of all snapshot files on disk.
  var files: Set<LogIndex> = []
  /// The index of the snapshot that was last read for sending to a peer.
  ///
  /// The value is reset to `nil` whenever the journal gets a new snapshot.
  var lastSent: LogIndex?
  /// The previous value of `lastSent`, whose file is retained until the next snapshot is saved.
  var previousLastSent: LogIndex?
  /// The job ID and index of the snapshot being loaded into a sink.
  var loading: (id: UInt64, index: LogIndex)?
}

/// The progress of an incoming snapshot transfer.
struct SnapshotReceiveState {
  let descriptor: SnapshotDescriptor
  var decoder: SnapshotDecoder
  var receivedByteCount = 0
  /// Whether the file is being verified and renamed into place.
  var isInstalling = false
  /// The number of bytes received since the last fsync was requested.
  var bytesSinceSync = 0

  init(_ descriptor: SnapshotDescriptor, of cluster: ClusterID) {
    self.descriptor = descriptor
    decoder = SnapshotDecoder(of: cluster)
  }

  /// The name of the partial file.
  var name: String { FileName.partial(descriptor) }

  /// The checksum of the bytes decoded so far.
  var checksum: UInt32 { decoder.checksum.value }

  /// Whether the snapshot has been completely received and matches its descriptor.
  var isComplete: Bool {
    decoder.isComplete && decoder.header?.metadata == descriptor.metadata
      && UInt64(receivedByteCount) == descriptor.byteCount
      && UInt64(checksum) == descriptor.checksum
  }
}

/// The reason a chunk of an incoming snapshot was rejected.
package enum SnapshotReceiveError: Error, Equatable, Sendable {
  /// The chunk is out of order, and the sender must resume at `expectedOffset`.
  case outOfOrder(expectedOffset: Int)
  /// The snapshot isn't newer than the local one.
  case staleSnapshot
  /// The snapshot is malformed or belongs to a different cluster.
  case invalid(WireError)
  /// The disk has less free space than the snapshot needs.
  case noSpace(neededBytes: Int, availableBytes: Int)
}

// MARK: Saving

extension Journal {
  private var newestIndex: LogIndex { snapshots.newest?.header.index ?? .zero }

  /// Starts saving a snapshot in the background.
  ///
  /// Only one save can be in progress. The snapshot must be newer than the current one, or replace
  /// a damaged one at the same index. On completion, ``poll()`` reports the result and retires the
  /// segments that the snapshot covers.
  ///
  /// If `estimatedByteCount` is close to the free space, the save first releases the reserve.
  package func saveSnapshot(
    _ header: SnapshotFileHeader,
    from source: any SnapshotSource,
    estimatedByteCount: Int = 0
  ) {
    precondition(!snapshots.isSaving, "a snapshot save is already in progress")
    precondition(isNewer(header), "snapshot must be newer than the current one")
    guard failure == nil else { return }
    snapshots.isSaving = true
    var work = SaveSnapshotJob(
      header,
      of: identity.cluster,
      from: source,
      settings: settings
    )
    work.prepend(makeRoom(for: estimatedByteCount))
    disk.submit(work, id: backgroundJobs.start(.save(header.index)))
  }

  /// Returns whether a snapshot would supersede the newest one.
  package func isNewer(_ header: SnapshotFileHeader) -> Bool {
    header.index > newestIndex
      || header.index == newestIndex && scrubber.isDamaged(.snapshot(header.index))
  }

  func didSave(_ index: LogIndex, _ completion: DiskCompletion) {
    snapshots.isSaving = false
    let files = [FileName.temporary(FileName.snapshot(index))]
    if let error = completion.error {
      events.append(.saveFailed(reason: .other("\(error)")))
      return didFailSnapshot(files, error)
    }
    guard let job = completion.work as? SaveSnapshotJob else { return }
    if let failure = job.failure {
      events.append(.saveFailed(reason: failure))
      return removeFiles(files)
    }
    let snapshot = job.snapshot
    // A snapshot received during the save may have superseded this one.
    guard isNewer(snapshot.header) else {
      events.append(.saveFailed(reason: .other("superseded by a snapshot from the leader")))
      return index == newestIndex ? () : discard(FileName.snapshot(index))
    }
    events.append(.saved(snapshot))
    supersede(with: snapshot)
  }

  /// Cleans up after a failed snapshot write.
  ///
  /// A full disk or a checksum mismatch fails only the snapshot. So does a missing file, which
  /// means that the snapshot was abandoned with writes still pending. Any other error is fatal.
  private func didFailSnapshot(_ files: [String], _ error: DiskError) {
    guard [.noSpace, .checksumMismatch, .notFound].contains(error.reason) else {
      failure = failure ?? error
      return
    }
    if error.reason == .noSpace { removeFiles(takeExcessRecycledSegments(keeping: 1)) }
    removeFiles(files)
  }

  /// Removes a file in the background.
  func discard(_ file: String) { removeFiles([file]) }

  /// Makes a snapshot the newest one and removes the files that it makes obsolete.
  private func supersede(with snapshot: StoredSnapshot) {
    precondition(snapshot.header.index >= newestIndex, "cannot replace a newer snapshot")
    scrubber.markRepaired(.snapshot(snapshot.header.index))
    snapshots.previousLastSent = snapshots.lastSent.flatMap {
      scrubber.isDamaged(.snapshot($0)) ? nil : $0
    }
    snapshots.lastSent = nil
    snapshots.newest = snapshot
    snapshots.files.insert(snapshot.header.index)
    retireSegments(through: snapshot.header.metadata.position)
    retrySpare()
    // Abandon an obsolete incoming snapshot, unless it is complete and about to be installed.
    if let transfer = snapshots.receiving,
      transfer.descriptor.metadata.index <= snapshot.header.index,
      !transfer.decoder.isComplete
    {
      snapshots.receiving = nil
      discard(transfer.name)
    }
    removeFiles(takeUnneededSnapshots())
    removeFiles(takeExcessRecycledSegments())
  }

  /// Shrinks the pool of recycled segments to its limit and returns the surplus files' names.
  func takeExcessRecycledSegments(keeping count: Int? = nil) -> [String] {
    let surplus = recycledSegments.dropLast(count ?? recycledSegmentLimit)
    recycledSegments.removeFirst(surplus.count)
    return surplus.map { FileName.segment($0.number) }
  }

  /// Stops tracking the snapshots that are no longer in use and returns their file names.
  func takeUnneededSnapshots() -> [String] {
    guard !isRepairing else { return [] }
    let neededIndexes = [
      snapshots.newest?.header.index, snapshots.lastSent, snapshots.previousLastSent,
      snapshots.loading?.index,
    ]
    let obsoleteIndexes = snapshots.files.filter { !neededIndexes.contains($0) }
    snapshots.files.subtract(obsoleteIndexes)
    return obsoleteIndexes.sorted().map { FileName.snapshot($0) }
  }

  /// Adds the intact segments to the pool for reuse, and deletes the damaged ones.
  func recycle(_ retiredSegments: [SegmentStart]) {
    precondition(
      retiredSegments.allSatisfy { $0.number < durableSegment },
      "cannot recycle a segment that may have writes in flight"
    )
    removeFiles(retiredSegments.filter(isDamaged).map { FileName.segment($0.number) })
    recycledSegments += retiredSegments.filter { !isDamaged($0) }
  }

  private func isDamaged(_ segment: SegmentStart) -> Bool {
    scrubber.isDamaged(.segment(segment.number))
  }

  /// Removes files in the background.
  func removeFiles(_ names: [String]) {
    guard !names.isEmpty else { return }
    let operations = names.map { DiskOperation.remove($0) } + [.syncDirectory]
    disk.submit(OperationList(operations), id: backgroundJobs.start(.other))
  }

  /// Retires the segments covered by a snapshot, except those that lagging members need.
  ///
  /// A segment with an in-flight write is kept until the next snapshot. The cluster can commit
  /// entries before a slow local disk has written them, and the late write must not land in a
  /// recycled file.
  func retireSegments(through position: LogPosition) {
    precondition(position.index <= newestIndex, "a durable snapshot must cover retired segments")
    guard !isRepairing else { return }
    let firstNeeded =
      segments.lastIndex { $0.previousIndex <= position.index && $0.number <= durableSegment } ?? 0
    let start = firstRetainedSegment(before: firstNeeded)
    // A segment that is being repacked is retired when the job completes.
    recycle(segments[..<start].filter { $0.number != repackingSegment })
    segments.removeFirst(start)
    // If the log conflicts with the snapshot, a pending truncation may still need earlier terms.
    guard terms.term(at: position.index) == position.term, let first = segments.first else {
      return
    }
    let base = min(first.previousIndex, position.index)
    if let term = terms.term(at: base) { terms.drop(through: LogPosition(term: term, index: base)) }
  }

  /// Returns the index in `segments` of the first segment to retain for lagging members.
  ///
  /// Returns `start` if no earlier segment is needed, one of them is damaged, disk space is short,
  /// or the limit would be exceeded.
  private func firstRetainedSegment(before start: Int) -> Int {
    guard let firstNeededIndex, !isDiskFull, !space.isConserving,
      let first = segments.lastIndex(where: { $0.previousIndex < firstNeededIndex }), first < start,
      !segments[first..<start].contains(where: isDamaged)
    else { return start }
    let byteLimit = max(settings.maxRetainedLogBytes, 2 * (snapshots.newest?.byteCount ?? 0))
    let byteCount = segments[first..<start].reduce(0) { $0 + $1.byteCount }
    return byteCount <= min(byteLimit, space.totalByteCount / 8) ? first : start
  }
}

// MARK: Receiving

extension Journal {
  /// The number of bytes of the incoming snapshot received so far.
  package var receivedByteCount: UInt64 { UInt64(snapshots.receiving?.receivedByteCount ?? 0) }

  /// Accepts the next chunk of an incoming snapshot.
  ///
  /// Chunks must arrive in order. A chunk at offset 0 starts a new transfer and discards any
  /// partial one. A restart discards it too.
  ///
  /// ``JournalEvent/received(_:)`` reports when the snapshot is installed. The caller then
  /// updates the log with
  /// ``append(ticket:hardState:restartAfter:truncateFrom:entries:committed:)``.
  package func receive(
    _ bytes: [UInt8],
    at offset: UInt64,
    of descriptor: SnapshotDescriptor
  ) throws(SnapshotReceiveError) {
    guard failure == nil, descriptor.metadata.index > newestIndex else { throw .staleSnapshot }
    let transfer = snapshots.receiving
    if transfer?.descriptor != descriptor || offset == 0 && transfer?.decoder.isComplete == false {
      if let transfer, transfer.descriptor != descriptor { discard(transfer.name) }
      snapshots.receiving = SnapshotReceiveState(descriptor, of: identity.cluster)
    }
    guard var state = snapshots.receiving else { throw .staleSnapshot }
    guard offset == UInt64(state.receivedByteCount) else {
      throw .outOfOrder(expectedOffset: state.receivedByteCount)
    }
    // Keep the decoder's buffer uniquely referenced to avoid a copy-on-write.
    snapshots.receiving = nil
    if offset == 0 { try requireSpace(for: descriptor, replacing: transfer) }
    do throws(WireError) {
      guard UInt64(bytes.count) <= descriptor.byteCount - offset else {
        throw .trailing(byteCount: bytes.count)
      }
      _ = try state.decoder.decode(bytes)
    } catch {
      discard(state.name)
      throw .invalid(error)
    }
    var operations = offset == 0 ? makeRoom(for: Int(clamping: descriptor.byteCount)) : []
    operations += [.write(state.name, offset: Int(offset), bytes: bytes)]
    state.receivedByteCount += bytes.count
    state.bytesSinceSync += bytes.count
    if state.bytesSinceSync >= settings.snapshotSyncInterval {
      // Sync periodically to keep each fsync short.
      operations += [.sync(state.name)]
      state.bytesSinceSync = 0
    }
    snapshots.receiving = state
    disk.submit(
      OperationList(operations),
      id: backgroundJobs.start(.receive(descriptor, byteCount: bytes.count))
    )
  }

  func didReceive(_ descriptor: SnapshotDescriptor, _ error: DiskError?) {
    guard let state = snapshots.receiving, state.descriptor == descriptor else {
      if let error { didFailSnapshot([FileName.partial(descriptor)], error) }
      return
    }
    if let error {
      // The partial file is discarded, so the sender must restart the transfer.
      snapshots.receiving = nil
      events.append(.rejected(state.descriptor, error))
      return didFailSnapshot([state.name], error)
    }
    // Wait for all writes to the file, including those from an earlier transfer attempt.
    guard state.decoder.isComplete, !state.isInstalling,
      !backgroundJobs.isReceiving(descriptor)
    else { return }
    guard state.isComplete, let header = state.decoder.header else {
      snapshots.receiving = nil
      events.append(.rejected(state.descriptor, nil))
      return discard(state.name)
    }
    snapshots.receiving?.isInstalling = true
    let snapshot = StoredSnapshot(
      header: header,
      byteCount: state.receivedByteCount,
      checksum: state.checksum
    )
    let name = FileName.snapshot(header.index)
    let operations = SaveSnapshotJob.operations(installing: snapshot, from: state.name, as: name)
    let work = OperationList(operations, isLongRunning: true)
    disk.submit(work, id: backgroundJobs.start(.install(snapshot)))
  }

  func didInstall(_ snapshot: StoredSnapshot, _ error: DiskError?) {
    snapshots.receiving = nil
    if let error {
      events.append(.rejected(snapshot.descriptor, error))
      return didFailSnapshot([FileName.partial(snapshot.descriptor)], error)
    }
    events.append(.received(snapshot))
    guard snapshot.header.index > newestIndex else { return }
    supersede(with: snapshot)
  }
}

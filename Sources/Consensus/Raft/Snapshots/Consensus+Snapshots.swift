package import RoostBase

// Log compaction and snapshot transfer to lagging followers (Raft §7, thesis §5).
//
// The core stores no snapshot data. It decides which chunks to send, and the driver reads, writes,
// and verifies the files. Chunks are pipelined, and `SnapshotWindow` limits them so that they don't
// delay other traffic on the link.

/// The state of a snapshot being received from the leader.
struct IncomingSnapshot: Hashable, Sendable {
  let snapshot: SnapshotDescriptor
  /// The number of bytes passed to the driver so far.
  var byteCount: UInt64 = 0
  /// The number of those bytes that the driver hasn't written yet.
  var unwrittenByteCount = 0
  /// Whether a receipt is being withheld until the driver writes more bytes.
  var hasPendingReceipt = false

  /// Whether all bytes have been received and the driver is verifying them.
  var isComplete: Bool { byteCount == snapshot.byteCount }
}

extension Consensus {
  // MARK: Compaction

  /// Records that a snapshot of this node's state is durable.
  ///
  /// A snapshot at the same index as the current one is accepted, because the driver may have saved
  /// it to replace a damaged file.
  package mutating func didSaveSnapshot(_ descriptor: SnapshotDescriptor) {
    precondition(descriptor.metadata.index <= commitIndex, "snapshot index exceeds commit index")
    guard descriptor.metadata.index >= snapshot?.metadata.index ?? .zero else { return }
    snapshot = descriptor
  }

  /// Drops applied entries from memory until about `byteCount` bytes remain, even if no snapshot
  /// covers them.
  ///
  /// Recovery and lagging followers read dropped entries from disk (``Effects/entryReads``).
  /// Entries that an active follower still needs are retained, up to twice `byteCount`.
  package mutating func trimLog(keeping byteCount: Int, through applied: LogIndex, now: Instant) {
    // Allow 25% slack so that this happens in batches.
    guard log.totalByteCount > byteCount + byteCount / 4 else { return }
    var limit = min(applied, commitIndex, log.index(before: byteCount))
    if let minIndex = minFollowerIndex(now), minIndex < limit {
      limit = max(minIndex, min(limit, log.index(before: byteCount * 2)))
    }
    guard limit > log.base.index else { return }
    log.compact(through: limit)
    compactMemberships()
    checkInvariants()
  }

  /// The last index that every member has, or `nil` if this node isn't the leader.
  ///
  /// Unreachable followers count, so that one that restarts quickly can catch up from memory.
  package var replicatedIndex: LogIndex? {
    leaderState?.progress.reduce(log.lastIndex) { min($0, $1.match) }
  }

  /// Returns the size of the in-memory entries after `index`.
  package func byteCount(after index: LogIndex) -> Int { log.byteCount(after: index) }

  /// Returns the index through which all active followers have the log, or `nil` if this node isn't
  /// the leader.
  ///
  /// A follower that is catching up from a snapshot counts as having the entries in that snapshot.
  package func minFollowerIndex(_ now: Instant) -> LogIndex? {
    guard let leaderState else { return nil }
    var minIndex = log.lastIndex
    for progress in leaderState.progress where progress.id != id {
      guard let lastContact = progress.lastContact,
        now < lastContact.advanced(by: settings.minElectionTimeout * 4)
      else {
        continue
      }
      let isReceivingSnapshot = progress.mode == .snapshot
      minIndex = min(
        minIndex,
        isReceivingSnapshot ? progress.transfer?.snapshot.metadata.index ?? .zero : progress.match
      )
    }
    return minIndex
  }

  /// Returns the metadata for a snapshot at `index`, or `nil` if the entry is uncommitted or no
  /// longer in memory.
  package func snapshotMetadata(at index: LogIndex) -> SnapshotMetadata? {
    guard index <= commitIndex, let term = log.term(at: index) else { return nil }
    guard let indexed = memberships.last(where: { $0.index <= index }) else { return nil }
    let time = log.entry(at: index)?.time ?? log.baseTime
    return SnapshotMetadata(index: index, term: term, time: time, membership: indexed.membership)
  }

  // MARK: Leader

  /// Starts sending a snapshot to a follower whose next entry is no longer in the log.
  mutating func startSnapshot(for slot: Int, now: Instant, into effects: inout Effects) {
    guard let next = leaderState?.progress[slot].next, let round = leaderState?.round else {
      return
    }
    guard let snapshot, snapshot.metadata.index >= next else {
      effects.needsSnapshot = true
      // Retry on each heartbeat reply until a snapshot is available.
      leaderState?.progress[slot].becomeProbe(next: next)
      leaderState?.progress[slot].probeRound = round
      return
    }
    let transfer = SnapshotTransfer(snapshot: snapshot, settings: settings, lastProgressAt: now)
    leaderState?.progress[slot].becomeSnapshot(transfer)
    offerSnapshot(to: slot, into: &effects)
  }

  /// Sends a snapshot to repair a diverged follower, without interrupting log replication.
  ///
  /// Sets ``Effects/needsSnapshot`` if no snapshot is recent enough.
  mutating func repairState(of slot: Int, now: Instant, into effects: inout Effects) {
    guard leaderState?.progress[slot].mode == .replicate else { return }
    guard let index = leaderState?.progress[slot].report.minRepairIndex else {
      leaderState?.progress[slot].transfer = nil
      return
    }
    guard leaderState?.progress[slot].transfer == nil else { return }
    guard let snapshot, snapshot.metadata.index >= index else {
      effects.needsSnapshot = true
      return
    }
    leaderState?.progress[slot].transfer = SnapshotTransfer(
      snapshot: snapshot,
      settings: settings,
      lastProgressAt: now
    )
    leaderState?.progress[slot].transfer?.repairsState = true
    offerSnapshot(to: slot, into: &effects)
  }

  /// Whether a diverged member needs a snapshot at an index that the log hasn't reached yet.
  package var needsEntryForSnapshot: Bool {
    guard let leaderState else { return false }
    return leaderState.progress.contains {
      $0.report.minRepairIndex.map { $0 > log.lastIndex } ?? false
    }
  }

  /// Sends an empty chunk to ask how much of the snapshot the follower already has.
  private func offerSnapshot(to slot: Int, into effects: inout Effects) {
    guard let progress = leaderState?.progress[slot], let transfer = progress.transfer else {
      return
    }
    let offer = SnapshotChunk(snapshot: transfer.snapshot, offset: transfer.nextOffset, bytes: [])
    send(.snapshotChunk(offer), to: progress.id, into: &effects)
  }

  mutating func handleSnapshotReceipt(
    _ receipt: SnapshotReceipt,
    from follower: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let slot = leaderState?.slot(of: follower), let progress = leaderState?.progress[slot],
      let transfer = progress.transfer
    else { return }
    leaderState?.progress[slot].lastContact = now
    let snapshot = transfer.snapshot
    guard receipt.index == snapshot.metadata.index, receipt.checksum == snapshot.checksum,
      receipt.byteCount <= snapshot.byteCount
    else { return }
    leaderState?.progress[slot].transfer?.didReceive(receipt, now: now)
    requestNextChunk(for: slot, into: &effects)
  }

  /// Returns the next chunk to read, or `nil` if a read is in flight or nothing can be sent.
  private func nextRead(for progress: Progress) -> SnapshotRead? {
    guard let transfer = progress.transfer, transfer.canSend, transfer.pendingReadOffset == nil
    else {
      return nil
    }
    let remaining = transfer.snapshot.byteCount - transfer.nextOffset
    return SnapshotRead(
      follower: progress.id,
      snapshot: transfer.snapshot,
      offset: transfer.nextOffset,
      byteCount: Int(min(remaining, UInt64(settings.snapshotChunkByteLimit)))
    )
  }

  private mutating func requestNextChunk(for slot: Int, into effects: inout Effects) {
    guard let progress = leaderState?.progress[slot], let read = nextRead(for: progress) else {
      return
    }
    leaderState?.progress[slot].transfer?.pendingReadOffset = read.offset
    effects.snapshotReads.append(read)
  }

  /// Completes a read requested in ``Effects/snapshotReads``.
  ///
  /// Pass `nil` as `bytes` if the file no longer exists or is damaged.
  package mutating func didReadSnapshot(
    _ read: SnapshotRead,
    bytes: [UInt8]?,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let slot = leaderState?.slot(of: read.follower),
      let transfer = leaderState?.progress[slot].transfer,
      transfer.snapshot == read.snapshot, transfer.pendingReadOffset == read.offset
    else { return }
    leaderState?.progress[slot].transfer?.pendingReadOffset = nil
    // The follower's offset may have changed during the read.
    guard transfer.acknowledgedOffset != nil, transfer.nextOffset == read.offset else {
      return requestNextChunk(for: slot, into: &effects)
    }
    guard let bytes, bytes.count == read.byteCount else {
      // Switch to a newer snapshot if there is one. Otherwise, retry after the transfer times out.
      if snapshot != read.snapshot { restartSnapshot(for: slot, now: now, into: &effects) }
      return
    }
    let chunk = SnapshotChunk(snapshot: read.snapshot, offset: read.offset, bytes: bytes)
    send(.snapshotChunk(chunk), to: read.follower, into: &effects)
    leaderState?.progress[slot].transfer?.didSend(bytes.count, now: now)
    requestNextChunk(for: slot, into: &effects)
  }

  /// Queries the followers whose transfers have made no progress for an election timeout.
  ///
  /// The link may only be slow, so nothing is sent again unless the answer reports a gap.
  mutating func tickSnapshots(now: Instant, into effects: inout Effects) {
    guard let count = leaderState?.progress.count else { return }
    for slot in 0..<count {
      guard let transfer = leaderState?.progress[slot].transfer,
        now >= transfer.lastProgressAt.advanced(by: settings.minElectionTimeout)
      else { continue }
      // Switch to the latest snapshot if nothing has been sent or is being read. Otherwise, resume
      // the same snapshot for as long as its file exists, even after a long outage.
      if transfer.nextOffset == 0, transfer.pendingReadOffset == nil {
        restartSnapshot(for: slot, now: now, into: &effects)
      } else {
        leaderState?.progress[slot].transfer?.didQuery(now)
        offerSnapshot(to: slot, into: &effects)
      }
    }
  }

  /// Restarts the transfer with the latest snapshot.
  private mutating func restartSnapshot(for slot: Int, now: Instant, into effects: inout Effects) {
    guard leaderState?.progress[slot].transfer?.repairsState == true else {
      return startSnapshot(for: slot, now: now, into: &effects)
    }
    leaderState?.progress[slot].transfer = nil
    repairState(of: slot, now: now, into: &effects)
  }

  // MARK: Follower

  mutating func handleSnapshotChunk(
    _ chunk: SnapshotChunk,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard MessageBounds.isPlausible(chunk.snapshot, in: term),
      follow(sender, now: now, into: &effects)
    else { return }
    let metadata = chunk.snapshot.metadata
    guard !contradictsCommittedEntry(metadata.position) else {
      effects.conflict = metadata.position
      return
    }
    if logCovers(metadata), !repairsState(metadata) {
      // The log already covers this snapshot, and installing it could roll back the state.
      incoming = nil
      followerState?.verify(through: metadata.index)
      commit(through: metadata.index, into: &effects)
      return sendAck(into: &effects)
    }
    if incoming?.snapshot != chunk.snapshot {
      // Don't accept another snapshot until the driver finishes verifying the current one.
      if let incoming, incoming.isComplete { return }
      incoming = IncomingSnapshot(snapshot: chunk.snapshot)
    }
    guard let expectedOffset = incoming?.byteCount else { return }
    if chunk.offset == expectedOffset, !chunk.bytes.isEmpty {
      incoming?.byteCount = expectedOffset + UInt64(chunk.bytes.count)
      incoming?.unwrittenByteCount += chunk.bytes.count
      effects.snapshotChunks.append(chunk)
      if incoming?.byteCount == chunk.snapshot.byteCount {
        effects.snapshotToCheck = chunk.snapshot
      }
    }
    // Apply backpressure so that chunks don't accumulate in memory when the disk is slow.
    guard incoming?.unwrittenByteCount ?? 0 <= settings.unwrittenByteLimit else {
      incoming?.hasPendingReceipt = true
      return
    }
    let hasGap = chunk.bytes.isEmpty && chunk.offset > expectedOffset
    sendReceipt(to: sender, hasGap: hasGap, into: &effects)
  }

  /// Records that bytes from ``Effects/snapshotChunks`` have been written, but not necessarily
  /// synced.
  package mutating func didWriteChunk(
    of snapshot: SnapshotDescriptor,
    byteCount: Int,
    into effects: inout Effects
  ) {
    guard let current = incoming, current.snapshot == snapshot else { return }
    let remaining = max(0, current.unwrittenByteCount - byteCount)
    incoming?.unwrittenByteCount = remaining
    guard current.hasPendingReceipt, remaining <= settings.unwrittenByteLimit, let followerState
    else { return }
    incoming?.hasPendingReceipt = false
    sendReceipt(to: followerState.leader, into: &effects)
  }

  /// Returns whether this node already has every entry that the snapshot covers.
  private func logCovers(_ metadata: SnapshotMetadata) -> Bool {
    metadata.index <= commitIndex || log.contains(metadata.position)
  }

  /// Returns whether this node has diverged and the snapshot is recent enough to repair it.
  private func repairsState(_ metadata: SnapshotMetadata) -> Bool {
    report.minRepairIndex.map { $0 <= metadata.index } ?? false
  }

  private func sendReceipt(to sender: NodeID, hasGap: Bool = false, into effects: inout Effects) {
    guard let incoming else { return }
    let receipt = SnapshotReceipt(
      index: incoming.snapshot.metadata.index,
      checksum: incoming.snapshot.checksum,
      byteCount: incoming.byteCount,
      hasGap: hasGap
    )
    send(.snapshotReceived(receipt), to: sender, into: &effects)
  }

  /// Records that a received snapshot is durable or has failed verification.
  ///
  /// If the snapshot is still needed, this sets ``Effects/snapshotToLoad`` and stages a write that
  /// resets the log. The leader is notified once that write is durable.
  package mutating func didReceiveSnapshot(
    _ descriptor: SnapshotDescriptor,
    isValid: Bool,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    guard incoming?.snapshot == descriptor else { return }
    incoming = nil
    let metadata = descriptor.metadata
    guard isValid else { return }
    guard !logCovers(metadata) else {
      guard repairsState(metadata) else { return }
      // Keep the log. Entries after the snapshot were acknowledged and will be applied on top of
      // it.
      snapshot = descriptor
      effects.snapshotToLoad = descriptor
      return commit(through: metadata.index, into: &effects)
    }
    restart(after: descriptor, into: &effects)
  }

  /// Replaces the log and the state with a durable snapshot.
  mutating func restart(after descriptor: SnapshotDescriptor, into effects: inout Effects) {
    precondition(descriptor.metadata.index > commitIndex, "snapshot must not roll back commits")
    stageRestart(after: descriptor, into: &effects)
    commitIndex = descriptor.metadata.index
    snapshot = descriptor
    followerState?.verify(through: commitIndex)
    effects.commitIndex = commitIndex
    effects.snapshotToLoad = descriptor
  }
}

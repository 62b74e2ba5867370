package import RoostBase

// Raft §7, thesis §5: compaction, and snapshots for followers that are too far behind.
//
// The core holds no snapshot bytes. It says which part of which snapshot goes where; the shell reads,
// writes and checks files. Several parts are under way to a follower, as many as its way takes without a queue in
// which other traffic would wait (`SnapshotWindow`).

/// A snapshot that comes from a leader in parts.
package struct IncomingSnapshot: Hashable, Sendable {
  package let snapshot: SnapshotDescriptor
  /// The bytes that were given to the shell, from the first on.
  package internal(set) var byteCount: UInt64
  /// How many of these are not written yet.
  var unwrittenByteCount = 0
  /// Whether the leader waits for a receipt until some of them are.
  var owesReceipt = false

  package init(snapshot: SnapshotDescriptor, byteCount: UInt64 = 0) {
    self.snapshot = snapshot
    self.byteCount = byteCount
  }

  /// Whether the shell has all of it, and is looking at it.
  var isComplete: Bool { byteCount == snapshot.byteCount }
}

extension Consensus {
  // MARK: Compaction

  /// Takes note of a snapshot of this node's own state that is on the disk for good.
  ///
  /// If it `isWhole` it can be sent to others. One that can't takes the place of one that could.
  package mutating func didSaveSnapshot(_ saved: SnapshotDescriptor, isWhole: Bool = true) {
    precondition(saved.mark.index <= commitIndex, "only committed state is kept")
    guard saved.mark.index > snapshot?.mark.index ?? .zero else { return }
    snapshot = isWhole ? saved : nil
  }

  /// Drops the entries up to and with `index` from memory.
  ///
  /// Never beyond the newest snapshot: what is dropped can be had from that alone.
  package mutating func compact(through index: LogIndex) {
    log.compact(through: min(index, snapshot?.mark.index ?? .zero))
    compactMemberships()
    checkInvariants()
  }

  /// Drops applied entries from memory, even ones that no snapshot holds yet, so that about `byteCount` of them stay.
  ///
  /// They are on the disk, where a restart finds them, and followers that lack them get them from there
  /// (``Effects/entryReads``). What one that was heard lately still lacks stays too, up to twice as much.
  package mutating func trimLog(keeping byteCount: Int, through applied: LogIndex, now: Instant) {
    // Some slack, so that the work comes in batches.
    guard log.heldByteCount > byteCount + byteCount / 4 else { return }
    var limit = min(applied, commitIndex, log.index(before: byteCount))
    if let needed = neededByFollowers(now), needed < limit {
      limit = max(needed, min(limit, log.index(before: byteCount * 2)))
    }
    guard limit > log.base.index else { return }
    log.compact(through: limit)
    compactMemberships()
    checkInvariants()
  }

  /// The last entry that no follower which lives needs any more; nil on a node that does not lead.
  package func neededByFollowers(_ now: Instant) -> LogIndex? {
    guard let leadership else { return nil }
    var needed = log.lastIndex
    for progress in leadership.progress where progress.id != id {
      guard let heard = progress.lastContact,
        now < heard.advanced(by: settings.minElectionTimeout * 4)
      else {
        continue
      }
      let isBehind = progress.mode == .snapshot
      needed = min(
        needed,
        isBehind ? progress.transfer?.snapshot.mark.index ?? .zero : progress.match
      )
    }
    return needed
  }

  /// The mark of a snapshot of the state after `index`, which must be committed and held.
  package func mark(at index: LogIndex) -> SnapshotMetadata? {
    guard index <= commitIndex, let term = log.term(at: index) else { return nil }
    guard let placed = memberships.last(where: { $0.index <= index }) else { return nil }
    let time = log.entry(at: index)?.time ?? log.baseTime
    return SnapshotMetadata(index: index, term: term, time: time, membership: placed.membership)
  }

  /// The member whose turn it is to write a snapshot, as far as this node knows; 0: nobody's.
  ///
  /// A leader decides it, and tells it with its heartbeats: what the protocol has to do with it is no more than that.
  package var snapshotWriter: NodeID {
    get { leadership?.snapshotWriter ?? following?.snapshotWriter ?? .zero }
    set { leadership?.snapshotWriter = newValue }
  }

  // MARK: The leader

  /// What a follower needs next can't be had from the log any more.
  mutating func startSnapshot(for slot: Int, now: Instant, into effects: inout Effects) {
    guard let next = leadership?.progress[slot].next, let round = leadership?.round else { return }
    guard let snapshot, snapshot.mark.index >= next else {
      effects.needsSnapshot = true
      // Asked again with every answer of the follower, until there is one.
      leadership?.progress[slot].becomeProbe(next: next)
      leadership?.progress[slot].probeRound = round
      return
    }
    let transfer = SnapshotTransfer(snapshot: snapshot, settings: settings, lastProgressAt: now)
    leadership?.progress[slot].becomeSnapshot(transfer)
    offerSnapshot(to: slot, into: &effects)
  }

  /// Sends a follower whose state is not the majority's a snapshot that mends it, beside the log.
  ///
  /// There may be none yet that is new enough: then ``Effects/needsSnapshot`` asks for one.
  mutating func repairState(of slot: Int, now: Instant, into effects: inout Effects) {
    guard let progress = leadership?.progress[slot], progress.mode == .replicate else { return }
    guard let index = progress.report.minRepairIndex else {
      leadership?.progress[slot].transfer = nil
      return
    }
    guard progress.transfer == nil else { return }
    guard let snapshot, snapshot.mark.index >= index else {
      effects.needsSnapshot = true
      return
    }
    leadership?.progress[slot].transfer = SnapshotTransfer(
      snapshot: snapshot,
      settings: settings,
      lastProgressAt: now
    )
    leadership?.progress[slot].transfer?.repairsState = true
    offerSnapshot(to: slot, into: &effects)
  }

  /// Whether a member waits for a snapshot of an entry that is not in the log yet.
  package var needsEntryForSnapshot: Bool {
    guard let leadership else { return false }
    return leadership.progress.contains {
      $0.report.minRepairIndex.map { $0 > log.lastIndex } ?? false
    }
  }

  /// Names the snapshot without a part of it: the follower answers how much of it it has.
  private func offerSnapshot(to slot: Int, into effects: inout Effects) {
    guard let progress = leadership?.progress[slot], let transfer = progress.transfer else {
      return
    }
    let offer = SnapshotChunk(snapshot: transfer.snapshot, offset: 0, bytes: [])
    send(.snapshotChunk(offer), to: progress.id, into: &effects)
  }

  mutating func didReceive(
    _ receipt: SnapshotReceipt,
    from follower: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let slot = leadership?.slot(of: follower), let progress = leadership?.progress[slot],
      let transfer = progress.transfer
    else { return }
    leadership?.progress[slot].lastContact = now
    let snapshot = transfer.snapshot
    guard receipt.index == snapshot.mark.index, receipt.checksum == snapshot.checksum,
      receipt.byteCount <= snapshot.byteCount, receipt.byteCount != transfer.received
    else { return }
    leadership?.progress[slot].transfer?.didArrive(through: receipt.byteCount, now: now)
    requestPart(for: slot, into: &effects)
  }

  /// Has the next part read, if one more may be under way.
  private func nextRead(for progress: Progress) -> SnapshotRead? {
    guard let transfer = progress.transfer, transfer.canSend, transfer.reading == nil else {
      return nil
    }
    let left = transfer.snapshot.byteCount - transfer.sent
    return SnapshotRead(
      follower: progress.id,
      snapshot: transfer.snapshot,
      offset: transfer.sent,
      byteCount: Int(min(left, UInt64(settings.snapshotChunkByteLimit)))
    )
  }

  private mutating func requestPart(for slot: Int, into effects: inout Effects) {
    guard let progress = leadership?.progress[slot], let read = nextRead(for: progress) else {
      return
    }
    leadership?.progress[slot].transfer?.reading = read.offset
    effects.snapshotReads.append(read)
  }

  /// Takes the bytes that were asked for in ``Effects/snapshotReads``; nil if that file is gone.
  package mutating func didReadSnapshot(
    _ read: SnapshotRead,
    bytes: [UInt8]?,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let slot = leadership?.slot(of: read.follower),
      let transfer = leadership?.progress[slot].transfer,
      transfer.snapshot == read.snapshot, transfer.reading == read.offset
    else { return }
    leadership?.progress[slot].transfer?.reading = nil
    // It has told meanwhile that it needs another part.
    guard transfer.received != nil, transfer.sent == read.offset else {
      return requestPart(for: slot, into: &effects)
    }
    guard let bytes, bytes.count == read.byteCount else {
      // Another snapshot may have taken its place; if not, the next offer waits for the timeout.
      if snapshot != read.snapshot { restartSnapshot(for: slot, now: now, into: &effects) }
      return
    }
    let chunk = SnapshotChunk(snapshot: read.snapshot, offset: read.offset, bytes: bytes)
    send(.snapshotChunk(chunk), to: read.follower, into: &effects)
    leadership?.progress[slot].transfer?.didSend(bytes.count, now: now)
    requestPart(for: slot, into: &effects)
  }

  /// A part or its receipt may be lost: offers again what did not move for an election timeout.
  mutating func tickSnapshots(now: Instant, into effects: inout Effects) {
    guard let count = leadership?.progress.count else { return }
    for slot in 0..<count {
      guard let transfer = leadership?.progress[slot].transfer,
        now >= transfer.lastProgressAt.advanced(by: settings.minElectionTimeout)
      else { continue }
      // A newer snapshot takes the place of one of which nothing has arrived. Whoever has a part of one is offered that one
      // for as long as its file is there, also when it comes back after a while.
      if !transfer.hasBegun {
        restartSnapshot(for: slot, now: now, into: &effects)
      } else {
        leadership?.progress[slot].transfer?.startOver(now)
        offerSnapshot(to: slot, into: &effects)
      }
    }
  }

  /// Begins again with the newest snapshot.
  private mutating func restartSnapshot(for slot: Int, now: Instant, into effects: inout Effects) {
    guard leadership?.progress[slot].transfer?.repairsState == true else {
      return startSnapshot(for: slot, now: now, into: &effects)
    }
    leadership?.progress[slot].transfer = nil
    repairState(of: slot, now: now, into: &effects)
  }

  // MARK: The follower

  mutating func receive(
    _ chunk: SnapshotChunk,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard follow(sender, now: now, into: &effects) else { return }
    let mark = chunk.snapshot.mark
    if holds(mark), !repairsState(mark) {
      // All that it holds is here already, as entries; a snapshot must not take the state back.
      incoming = nil
      following?.verify(through: mark.index)
      commit(through: mark.index, into: &effects)
      return sendAcceptance(into: &effects)
    }
    if incoming?.snapshot != chunk.snapshot {
      // Whatever comes of the one that the shell is looking at, it is known before another one can be taken.
      if let incoming, incoming.isComplete { return }
      incoming = IncomingSnapshot(snapshot: chunk.snapshot)
    }
    guard let known = incoming?.byteCount else { return }
    if chunk.offset == known, !chunk.bytes.isEmpty {
      incoming?.byteCount = known + UInt64(chunk.bytes.count)
      incoming?.unwrittenByteCount += chunk.bytes.count
      effects.snapshotChunks.append(chunk)
      if incoming?.byteCount == chunk.snapshot.byteCount {
        effects.snapshotToCheck = chunk.snapshot
      }
    }
    // A disk that is slower than the leader would let the rest gather in memory.
    guard incoming?.unwrittenByteCount ?? 0 <= settings.unwrittenByteLimit else {
      incoming?.owesReceipt = true
      return
    }
    sendReceipt(to: sender, into: &effects)
  }

  /// Takes note that bytes of ``Effects/snapshotChunks`` are written, though not synced.
  package mutating func didWritePart(
    of snapshot: SnapshotDescriptor,
    byteCount: Int,
    into effects: inout Effects
  ) {
    guard let known = incoming, known.snapshot == snapshot else { return }
    let left = max(0, known.unwrittenByteCount - byteCount)
    incoming?.unwrittenByteCount = left
    guard known.owesReceipt, left <= settings.unwrittenByteLimit, let following else { return }
    incoming?.owesReceipt = false
    sendReceipt(to: following.leader, into: &effects)
  }

  /// Whether the log has all that a snapshot of that place could bring.
  private func holds(_ mark: SnapshotMetadata) -> Bool {
    mark.index <= commitIndex || log.contains(mark.position)
  }

  /// Whether this node's state needs to be replaced, and a snapshot of that place would do.
  private func repairsState(_ mark: SnapshotMetadata) -> Bool {
    report.minRepairIndex.map { $0 <= mark.index } ?? false
  }

  private func sendReceipt(to sender: NodeID, into effects: inout Effects) {
    guard let incoming else { return }
    let receipt = SnapshotReceipt(
      index: incoming.snapshot.mark.index,
      checksum: incoming.snapshot.checksum,
      byteCount: incoming.byteCount
    )
    send(.snapshotReceived(receipt), to: sender, into: &effects)
  }

  /// Takes note that a whole snapshot is on the disk for good, or that it is not what it should be.
  ///
  /// If it is still of use the log begins anew behind it: ``Effects/snapshotToLoad`` and a write say
  /// so, and the leader is told once that write is on the disk.
  package mutating func didReceiveSnapshot(
    _ received: SnapshotDescriptor,
    isValid: Bool,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    guard incoming?.snapshot == received else { return }
    incoming = nil
    let mark = received.mark
    guard isValid else { return }
    guard !holds(mark) else {
      guard repairsState(mark) else { return }
      // The log stays: entries behind the mark were promised, and are applied to the new state.
      snapshot = received
      effects.snapshotToLoad = received
      return commit(through: mark.index, into: &effects)
    }
    stageRestart(after: received, into: &effects)
    commitIndex = mark.index
    snapshot = received
    following?.verify(through: mark.index)
    effects.commitIndex = mark.index
    effects.snapshotToLoad = received
  }
}

import RoostBase
import RoostRaft

/// An in-flight message.
struct ExploredPacket: Hashable {
  let sender: NodeID
  let recipient: NodeID
  let message: Message
}

/// The node state that survives a crash.
struct ExploredDisk: Hashable {
  var incarnation = Incarnation.zero
  var hardState = HardState()
  var metadata: SnapshotMetadata
  var entries: [LogEntry] = []
  var lastPositionBeforeCorruption = LogPosition.start
  var snapshot: SnapshotDescriptor?

  var lastIndex: LogIndex { entries.last?.index ?? metadata.index }

  /// Returns the first requested entry and ignores the rest of the request.
  ///
  /// Returns `nil` unless the disk has both that entry and the position of the preceding entry.
  func readEntries(_ read: EntryRead) -> EntryReadResult? {
    guard let offset = entries.firstIndex(where: { $0.index == read.first }) else { return nil }
    let previous = offset > 0 ? entries[offset - 1].position : metadata.position
    guard previous.index.rawValue + 1 == read.first.rawValue else { return nil }
    return EntryReadResult(after: previous, [entries[offset]])
  }

  mutating func perform(_ write: PendingWrite) {
    perform(write, entryCount: write.entries.count)
    if let hardState = write.hardState { self.hardState = hardState }
  }

  /// Applies a torn write that stops after `entryCount` entries and omits the hard state.
  mutating func perform(_ write: PendingWrite, entryCount: Int) {
    if let restart = write.restart {
      metadata = restart.metadata
      snapshot = restart
      entries = []
    }
    if let first = write.truncateFrom { entries.removeAll { $0.index >= first } }
    entries += write.entries.prefix(entryCount)
  }
}

/// A write that has been issued but isn't durable yet.
struct PendingWrite: Hashable {
  let ticket: Ticket
  let restart: SnapshotDescriptor?
  let truncateFrom: LogIndex?
  let entries: [LogEntry]
  var hardState: HardState?

  init(_ write: Write) {
    ticket = Ticket(value: write.ticket)
    restart = write.restart
    truncateFrom = write.truncateFrom
    entries = write.entries
    hardState = write.hardState
  }

  /// A wrapper that excludes a write ticket from equality and hashing.
  struct Ticket: Hashable {
    let value: WriteTicket

    static func == (left: Ticket, right: Ticket) -> Bool { true }

    func hash(into hasher: inout Hasher) {}
  }
}

/// A local event on a node, as opposed to a message delivery.
enum ExploredMove: Hashable {
  case sync
  /// The node crashes and restarts.
  ///
  /// `writes` is the number of pending writes that reach the disk before the crash. If
  /// `tornEntryCount` isn't `nil`, that many entries of the next write also reach the disk.
  case crash(writes: Int, tornEntryCount: Int?)
  /// The node restarts after losing the entries past the given index to corruption.
  case corruptLog(after: LogIndex)
  /// The node restarts with an empty disk.
  case loseJournal
  case timeout
  case heartbeat
  case propose
  case stepDown
  case read(ReadID)
  case retryReads
  case change(Int)
  case transfer(to: NodeID)
  case snapshot
  case snapshotChecked
}

/// A modeled node, consisting of the production Raft core, a disk, and pending I/O.
struct ExploredNode: Hashable {
  var core: Consensus
  var disk: ExploredDisk
  var writes: [PendingWrite] = []
  /// A fully received snapshot that is awaiting verification.
  var unverifiedSnapshot: SnapshotDescriptor?
  /// The number of timer-driven heartbeat rounds since this node became leader.
  var heartbeatCount = 0
  /// The number of restarts, which determines the boot ID.
  ///
  /// Only reads depend on the boot ID, so models without reads leave this count at 0.
  var startCount: UInt64 = 0

  init(_ id: NodeID, in model: ExplorationModel) {
    let membership = model.isBootstrapMember(id) ? model.bootstrapMembership : .none
    disk = ExploredDisk(metadata: SnapshotMetadata(bootstrap: membership))
    core = Self.start(id, from: disk, startCount: 0, in: model)
  }

  var id: NodeID { core.id }

  static func start(
    _ id: NodeID,
    from disk: ExploredDisk,
    startCount: UInt64,
    in model: ExplorationModel
  ) -> Consensus {
    let initialState = InitialState(
      incarnation: disk.incarnation,
      hardState: disk.hardState,
      metadata: disk.metadata,
      entries: disk.entries,
      snapshot: disk.snapshot,
      lastPositionBeforeCorruption: disk.lastPositionBeforeCorruption
    )
    var core = Consensus(
      id: id,
      settings: model.settings,
      initialState: initialState,
      random: SplitMix64(seed: startCount),
      now: ExplorationModel.baseTime
    )
    core.freezeTime(at: ExplorationModel.baseTime)
    #if INJECTED_BUGS
    if let bug = model.bug { core = core.injecting(bug) }
    #endif
    return core
  }

  func renamed(_ mapID: (NodeID) -> NodeID) -> ExploredNode {
    var copy = self
    copy.core = core.renamed(mapID)
    copy.disk.hardState.vote = mapID(disk.hardState.vote)
    for index in writes.indices {
      guard let vote = writes[index].hardState?.vote else { continue }
      copy.writes[index].hardState?.vote = mapID(vote)
    }
    return copy
  }

  /// Returns the local events that are enabled in this node state.
  func moves(in model: ExplorationModel) -> [ExploredMove] {
    var moves: [ExploredMove] = writes.isEmpty ? [] : [.sync]
    if unverifiedSnapshot != nil { moves.append(.snapshotChecked) }
    moves += core.isLeader ? leaderMoves(in: model) : followerMoves(in: model)
    for read in 0..<model.readLimit { moves.append(.read(ReadID(UInt64(read) + 1))) }
    if model.snapshotLimit > 0, canSaveSnapshot { moves.append(.snapshot) }
    if model.crashLimit > 0 { moves += crashes(in: model) }
    if model.corruptionLimit > 0 {
      moves += disk.entries.map { .corruptLog(after: LogIndex($0.index.rawValue - 1)) }
    }
    if model.journalLossLimit > 0 { moves.append(.loseJournal) }
    return moves
  }

  private func leaderMoves(in model: ExplorationModel) -> [ExploredMove] {
    var moves: [ExploredMove] = []
    if core.lastIndex.rawValue < model.entryLimit { moves.append(.propose) }
    if heartbeatCount < model.heartbeatLimit { moves.append(.heartbeat) }
    if model.stepDownLimit > 0 { moves.append(.stepDown) }
    moves += model.changes.indices.map { .change($0) }
    if model.transferLimit > 0, core.term.rawValue < model.termLimit {
      moves += core.membership.members.map { .transfer(to: $0.id) }
    }
    return moves
  }

  private func followerMoves(in model: ExplorationModel) -> [ExploredMove] {
    var moves: [ExploredMove] = core.term.rawValue < model.termLimit ? [.timeout] : []
    if model.readLimit > 0, core.leader > .zero { moves.append(.retryReads) }
    return moves
  }

  private var canSaveSnapshot: Bool {
    writes.isEmpty && core.durableIndex >= core.commitIndex
      && core.commitIndex > core.snapshot?.metadata.index ?? .zero
  }

  private func crashes(in model: ExplorationModel) -> [ExploredMove] {
    var moves: [ExploredMove] = []
    for count in 0...writes.count {
      moves.append(.crash(writes: count, tornEntryCount: nil))
      guard model.allowsTornWrites, count < writes.count else { continue }
      let write = writes[count]
      let truncatesLog = write.truncateFrom != nil || write.restart != nil
      let hasHardState = write.hardState != nil
      for entryCount in 0...write.entries.count {
        if entryCount == 0, !truncatesLog { continue }
        if entryCount == write.entries.count, !hasHardState { continue }
        moves.append(.crash(writes: count, tornEntryCount: entryCount))
      }
    }
    return moves
  }
}

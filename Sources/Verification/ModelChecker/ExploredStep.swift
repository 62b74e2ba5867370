import RoostBase
import RoostRaft

/// The result of applying one event to one node.
struct ExploredStep {
  var node: ExploredNode
  var packets: [ExploredPacket] = []
  /// The commits that the node made as leader, each with the membership that defined its quorum.
  var commits: [Commit] = []
  var readsReady: [ReadyRead] = []
  /// The first per-node invariant violation, if any.
  var violation: String?

  private let model: ExplorationModel

  struct Commit: Hashable {
    let index: LogIndex
    let membership: Membership
  }

  init(from node: ExploredNode, in model: ExplorationModel) {
    self.node = node
    self.model = model
  }

  // MARK: Events

  mutating func deliver(_ packet: ExploredPacket) {
    let now =
      switch packet.message.body {
      case .preVoteRequest, .voteRequest: ExplorationModel.leaderExpiryTime
      default: ExplorationModel.baseTime
      }
    let isFromMember = node.core.membership.contains(packet.sender, packet.message.incarnation)
    runInput { $0.step(packet.message, from: packet.sender, now: now, into: &$1) }
    if case .newerTerm = packet.message.body, isFromMember, node.core.term < packet.message.term {
      violation = violation ?? "node \(node.id) ignored a member's newer term"
    }
    syncIfInstant()
  }

  mutating func perform(_ move: ExploredMove, logs: inout ExploredLogs) {
    let now = ExplorationModel.baseTime
    switch move {
    case .sync: sync()
    case .crash(let writes, let tornEntryCount): crash(writes, tornEntryCount)
    case .corruptLog(let last): corruptLog(after: last)
    case .loseJournal: loseJournal()
    case .timeout: timeOut()
    case .heartbeat:
      node.heartbeatCount += 1
      runInput { $0.expireTimer(now: now, into: &$1) }
    case .propose: runInput { _ = try? $0.propose([1], now: now, into: &$1) }
    case .stepDown: runInput { $0.stepDown(now: now, into: &$1) }
    case .read(let id): runInput { $0.read(id, now: now, into: &$1) }
    case .retryReads: runInput { $0.tick(now: ExplorationModel.retryTime, into: &$1) }
    case .change(let index): change(to: model.changes[index])
    case .transfer(let transferee):
      runInput { try? $0.transferLeadership(to: transferee, now: now, into: &$1) }
    case .snapshot: saveSnapshot(&logs)
    case .snapshotChecked:
      guard let snapshot = node.unverifiedSnapshot.take() else { return }
      runInput { $0.didReceiveSnapshot(snapshot, isValid: true, now: now, into: &$1) }
    }
    syncIfInstant()
  }

  private mutating func sync() {
    guard !node.writes.isEmpty else { return }
    let write = node.writes.removeFirst()
    let previous = node.disk.hardState
    node.disk.perform(write)
    checkDisk(previous)
    runInput {
      $0.didPersist(through: write.ticket.value, now: ExplorationModel.baseTime, into: &$1)
    }
  }

  private mutating func syncIfInstant() {
    guard !model.hasSlowDisks else { return }
    while !node.writes.isEmpty { sync() }
  }

  private mutating func crash(_ count: Int, _ tornEntryCount: Int?) {
    let previous = node.disk.hardState
    for write in node.writes.prefix(count) { node.disk.perform(write) }
    if let tornEntryCount { node.disk.perform(node.writes[count], entryCount: tornEntryCount) }
    checkDisk(previous)
    start()
  }

  private mutating func corruptLog(after last: LogIndex) {
    if model.detectsCorruption, let end = node.disk.entries.last?.position {
      node.disk.lastPositionBeforeCorruption = end
    }
    node.disk.entries.removeAll { $0.index > last }
    start()
  }

  private mutating func loseJournal() {
    let incarnation = Incarnation(node.disk.incarnation.rawValue + 1)
    node.disk = ExploredDisk(incarnation: incarnation, metadata: SnapshotMetadata(bootstrap: .none))
    start()
  }

  private mutating func start() {
    node.writes = []
    node.unverifiedSnapshot = nil
    node.heartbeatCount = 0
    if model.readLimit > 0 { node.startCount += 1 }
    node.core = ExploredNode.start(
      node.id,
      from: node.disk,
      startCount: node.startCount,
      in: model
    )
  }

  /// Fires the election timer.
  ///
  /// A pre-vote round is identified by its start time, but the model's clock is frozen. Adding the
  /// term to the time gives each term a distinct round.
  private mutating func timeOut() {
    let now = ExplorationModel.baseTime.advanced(byNanoseconds: node.core.term.rawValue)
    runInput { $0.expireTimer(now: now, into: &$1) }
    guard !model.usesPreVote else { return }
    packets.removeAll { $0.message.isPreVoteRequest }
    for member in node.core.membership.members where node.core.role == .preCandidate {
      let body = Message.Body.preVoteReply(round: now.nanoseconds, granted: true)
      let reply = Message(term: node.core.term, incarnation: .zero, body: body)
      runInput { $0.step(reply, from: member.id, now: ExplorationModel.baseTime, into: &$1) }
    }
  }

  private mutating func change(to change: ExplorationModel.Change) {
    let version = node.core.membership.version
    let now = ExplorationModel.baseTime
    runInput {
      _ = try? $0.changeMembership(to: change.members, ifVersion: version, now: now, into: &$1)
    }
  }

  /// Saves a snapshot at the commit index.
  ///
  /// The checksum field stores the ID of the log prefix that the snapshot covers.
  private mutating func saveSnapshot(_ logs: inout ExploredLogs) {
    guard let metadata = node.core.snapshotMetadata(at: node.core.commitIndex) else { return }
    let history = logs.prefix(of: logs.memoryLog(of: node), length: metadata.index.rawValue)
    let descriptor = SnapshotDescriptor(metadata: metadata, byteCount: 1, checksum: UInt64(history))
    node.disk.metadata = metadata
    node.disk.snapshot = descriptor
    node.disk.entries.removeAll { $0.index <= metadata.index }
    node.core.didSaveSnapshot(descriptor)
    node.core.trimLog(keeping: 0, through: metadata.index, now: ExplorationModel.baseTime)
  }

  // MARK: Effects

  private mutating func runInput(_ input: (inout Consensus, inout Effects) -> Void) {
    var effects = Effects()
    let previous = node.core
    input(&node.core, &effects)
    if !node.core.isLeader { node.heartbeatCount = 0 }
    node.core.freezeTime(at: ExplorationModel.baseTime)
    check(previous, effects)
    for envelope in effects.messages {
      packets.append(
        ExploredPacket(sender: node.id, recipient: envelope.recipient, message: envelope.message)
      )
    }
    if !effects.write.isEmpty { node.writes.append(PendingWrite(effects.write)) }
    readsReady += effects.readsReady
    if let snapshot = effects.snapshotToCheck { node.unverifiedSnapshot = snapshot }
    for read in effects.entryReads {
      let now = ExplorationModel.baseTime
      let result = node.disk.readEntries(read)
      runInput { $0.didReadEntries(read, result: result, now: now, into: &$1) }
    }
    for read in effects.snapshotReads {
      let bytes: [UInt8]? = node.disk.snapshot == read.snapshot ? [0] : nil
      let now = ExplorationModel.baseTime
      runInput { $0.didReadSnapshot(read, bytes: bytes, now: now, into: &$1) }
    }
  }

  // MARK: Per-node invariants

  private mutating func check(_ previous: Consensus, _ effects: Effects) {
    if node.core.commitIndex > previous.commitIndex, previous.isLeader {
      commits.append(Commit(index: node.core.commitIndex, membership: previous.membership))
    }
    if previous.isLeader, node.core.isLeader, previous.term == node.core.term {
      checkAppendOnly(previous)
    }
    guard model.checksDurability else { return }
    if let message = node.core.invariantViolation {
      violation = violation ?? "invariant violated: \(message)"
    }
    for envelope in effects.messages { checkDurability(envelope) }
    guard node.core.isLeader else { return }
    for entry in effects.write.entries where entry.kind == .membership {
      checkMembershipsAreCommitted(before: entry.index)
    }
  }

  /// Checks that a leader changes the membership one committed step at a time (thesis §4.1).
  private mutating func checkMembershipsAreCommitted(before end: LogIndex) {
    for index in stride(from: node.core.commitIndex.rawValue + 1, to: end.rawValue, by: 1)
    where node.core.entry(at: LogIndex(index))?.kind == .membership {
      violation = violation ?? "node \(node.id) replaced the uncommitted membership at \(index)"
    }
  }

  private mutating func checkAppendOnly(_ previous: Consensus) {
    var index = max(previous.firstIndex, node.core.firstIndex)
    while index <= previous.lastIndex {
      if node.core.entry(at: index) != previous.entry(at: index) {
        violation = violation ?? "leader append-only: node \(node.id) modified entry \(index)"
      }
      index = LogIndex(index.rawValue + 1)
    }
  }

  /// Checks that an outgoing vote, vote request, or acknowledgment is backed by durable state.
  private mutating func checkDurability(_ envelope: Envelope) {
    let message = envelope.message
    let disk = node.disk
    switch message.body {
    case .voteReply(granted: true):
      let expected = HardState(term: message.term, vote: envelope.recipient)
      if disk.hardState != expected {
        violation = violation ?? "node \(node.id) granted a vote before it was durable"
      }
    case .voteRequest:
      if disk.hardState != HardState(term: message.term, vote: node.id) {
        violation = violation ?? "node \(node.id) requested votes before its own vote was durable"
      }
    case .accepted(let acceptance):
      if !isDurable(through: acceptance.match) {
        violation = violation ?? "node \(node.id) acknowledged entries that are not durable"
      }
    default: break
    }
  }

  /// Returns whether the log on disk matches the log in memory through `index`.
  private func isDurable(through index: LogIndex) -> Bool {
    guard node.disk.lastIndex >= index else { return false }
    return node.disk.entries.allSatisfy { entry in
      entry.index > index || entry.index < node.core.firstIndex
        || node.core.entry(at: entry.index) == entry
    }
  }

  /// Checks that the persisted term never decreases and that a vote never changes within a term.
  private mutating func checkDisk(_ previous: HardState) {
    guard model.checksDurability else { return }
    let after = node.disk.hardState
    if after.term < previous.term { violation = violation ?? "node \(node.id) wrote an older term" }
    if after.term == previous.term, previous.vote > .zero, after.vote != previous.vote {
      let votes = "\(previous.vote) and \(after.vote)"
      violation = violation ?? "node \(node.id) voted for \(votes) in term \(after.term)"
    }
  }
}

extension Message {
  fileprivate var isPreVoteRequest: Bool {
    if case .preVoteRequest = body { true } else { false }
  }
}

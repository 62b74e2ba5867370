import RoostBase
import RoostRaft

// Human-readable counterexample traces.

extension Explorer {
  /// Replays `path` and returns lines describing each event and its effects.
  mutating func trace(_ path: [UInt32]) -> [String] {
    let savedStates = (current, next)
    defer { (current, next) = savedStates }
    current.copy(initialState)
    var lines = model.prologue.isEmpty ? [] : ["initial state: \(summary(of: current))"]
    for (index, action) in path.enumerated() {
      let event = event(ExploredAction(rawValue: action))
      lines.append("\(index + 1). \(describe(event))")
      var failure: String?
      let node = current.nodes[event.slot]
      _ = apply(event, &failure)
      lines += changes(from: node, event)
      current.copy(next)
    }
    return lines
  }

  private mutating func event(_ action: ExploredAction) -> ExploredEvent {
    switch action.kind {
    case .move(let index):
      let (move, transition) = cache.moves[index]
      let id = cache.nodeSummaries[Int(cache.transitions[Int(transition)].node)].id
      return ExploredEvent(
        slot: Int(id.rawValue) - 1,
        transition: transition,
        cost: move.cost,
        action: action
      )
    case .delivery(let packet):
      return delivery(of: current.packets.firstIndex(of: packet) ?? 0)
    case .duplicate(let packet):
      return delivery(of: current.packets.firstIndex(of: packet) ?? 0, isDuplicate: true)
    }
  }

  private func describe(_ event: ExploredEvent) -> String {
    switch event.action.kind {
    case .move(let index):
      return TraceFormatter.describe(cache.moves[index].move, of: event.slot + 1, in: model)
    case .delivery(let packet):
      let packet = cache.packets[Int(packet)]
      return "\(packet.sender) -> \(packet.recipient): \(TraceFormatter.describe(packet.message))"
    case .duplicate(let packet):
      let packet = cache.packets[Int(packet)]
      let description = TraceFormatter.describe(packet.message)
      return "\(packet.sender) -> \(packet.recipient) (duplicated): \(description)"
    }
  }

  private func changes(from previousNode: UInt32, _ event: ExploredEvent) -> [String] {
    let transition = cache.transitions[Int(event.transition)]
    var lines: [String] = []
    if transition.node != previousNode {
      lines.append("     \(TraceFormatter.describe(cache.nodes[Int(transition.node)]))")
    }
    let first = Int(transition.firstPacket)
    for index in first..<(first + Int(transition.packetCount)) {
      let packet = cache.packets[Int(cache.sentPackets[index])]
      lines.append("     sends to \(packet.recipient): \(TraceFormatter.describe(packet.message))")
    }
    return lines
  }

  private func summary(of cluster: ExploredCluster) -> String {
    cluster.nodes.map { TraceFormatter.describe(cache.nodes[Int($0)]) }.joined(separator: "; ")
  }
}

/// Formats events, nodes, and messages for counterexample traces.
enum TraceFormatter {
  static func describe(_ move: ExploredMove, of id: Int, in model: ExplorationModel) -> String {
    switch move {
    case .sync: "node \(id) syncs its oldest pending write"
    case .crash(let writes, let tornEntryCount):
      "node \(id) crashes and restarts; "
        + (tornEntryCount.map { "persisted \(writes) pending writes and \($0) entries of the next" }
          ?? "persisted \(writes) pending writes")
    case .corruptLog(let last): "node \(id) restarts with its log corrupted after index \(last)"
    case .loseJournal: "node \(id) restarts with an empty disk"
    case .timeout: "node \(id)'s election timer expires"
    case .heartbeat: "node \(id) sends heartbeats"
    case .propose: "node \(id) receives a proposal"
    case .stepDown: "node \(id) steps down"
    case .read(let read): "node \(id) receives read \(read)"
    case .retryReads: "node \(id) retries its read index request"
    case .change(let index):
      "node \(id) starts a membership change to voters \(model.changes[index].voters)"
    case .transfer(let transferee): "node \(id) starts a leadership transfer to \(transferee)"
    case .snapshot: "node \(id) saves a snapshot"
    case .snapshotChecked: "node \(id) verifies the received snapshot"
    }
  }

  static func describe(_ node: ExploredNode) -> String {
    let core = node.core
    var parts = ["node \(core.id) is \(core.role.rawValue) in term \(core.term)"]
    if core.vote > .zero { parts.append("vote \(core.vote)") }
    parts.append("log \(describe(core)), committed \(core.commitIndex)")
    if !node.writes.isEmpty {
      parts.append(
        "pending writes: " + node.writes.map { describe($0) }.joined(separator: ", then ")
      )
    }
    return parts.joined(separator: ", ")
  }

  private static func describe(_ core: Consensus) -> String {
    var entries: [LogEntry] = []
    var index = core.firstIndex
    while let entry = core.entry(at: index) {
      entries.append(entry)
      index = LogIndex(index.rawValue + 1)
    }
    let start = core.firstIndex > LogIndex(1) ? "snapshot \(core.firstIndex.rawValue - 1) " : ""
    return "[\(start)\(describe(entries))]"
  }

  /// Formats each entry as `index/term` followed by a suffix for its kind.
  static func describe(_ entries: [LogEntry]) -> String {
    entries.map { entry in
      let suffix =
        switch entry.kind {
        case .opening: ""
        case .requests: "r"
        case .level: "l"
        case .membership: "m" + (entry.membership.map { describe($0) } ?? "")
        }
      return "\(entry.index)/\(entry.term)\(suffix)"
    }.joined(separator: " ")
  }

  /// Formats a membership in the form `{1 2+ 3- 4l}`.
  ///
  /// `+` marks an incoming voter, `-` an outgoing voter, and `l` a learner.
  private static func describe(_ membership: Membership) -> String {
    let members = membership.members.map { member in
      let suffix =
        switch (member.isCurrentVoter, member.targetRole) {
        case (true, .voter): ""
        case (false, .voter): "+"
        case (true, _): "-"
        case (false, _): "l"
        }
      return "\(member.id)\(suffix)"
    }
    let phase = membership.phase == .joint ? " joint" : ""
    return "{\(members.joined(separator: " "))\(phase)}"
  }

  private static func describe(_ write: PendingWrite) -> String {
    var parts: [String] = []
    if let restart = write.restart { parts.append("reset log after \(restart.metadata.index)") }
    if let first = write.truncateFrom { parts.append("truncate from \(first)") }
    if !write.entries.isEmpty { parts.append(describe(write.entries)) }
    if let state = write.hardState { parts.append("term \(state.term) vote \(state.vote)") }
    return parts.joined(separator: " ")
  }

  static func describe(_ message: Message) -> String {
    "\(describe(message.body)) (term \(message.term))"
  }

  private static func describe(_ position: LogPosition) -> String {
    "\(position.index)/\(position.term)"
  }

  private static func describe(_ body: Message.Body) -> String {
    switch body {
    case .preVoteRequest(let request): "pre-vote request, last \(describe(request.last))"
    case .preVoteReply(_, let granted): "pre-vote \(granted ? "granted" : "rejected")"
    case .voteRequest(let request):
      "vote request, last \(describe(request.last))\(request.isTransfer ? ", transfer" : "")"
    case .voteReply(let granted): "vote \(granted ? "granted" : "rejected")"
    case .append(let request):
      """
      append [\(describe(request.entries))] after \(describe(request.previous)), commit \
      \(request.commit)
      """
    case .heartbeat(let heartbeat):
      "heartbeat, commit \(heartbeat.commit), round \(relativeRound(heartbeat.round))"
    case .accepted(let ack):
      "accepted, match \(ack.match), received \(ack.received), "
        + "round \(relativeRound(ack.round))"
    case .rejected(let rejection):
      "rejected at \(rejection.previous), hint \(describe(rejection.hint))"
    case .newerTerm: "rejected, stale term"
    case .readRequest(let ticket): "read request \(ticket.sequence)"
    case .readReply(let ticket, let index): "read \(ticket.sequence) at \(index)"
    case .readRejected(let ticket): "read \(ticket.sequence) rejected"
    case .timeoutNow: "timeout now"
    case .snapshotChunk(let chunk):
      "snapshot \(describe(chunk.snapshot.metadata.position)), \(chunk.bytes.count) bytes"
    case .snapshotReceived(let receipt): "received \(receipt.byteCount) snapshot bytes"
    case .notice(let bytes): "notice of \(bytes.count) bytes"
    }
  }

  /// Returns the round relative to the model's base time, starting at 1.
  private static func relativeRound(_ round: UInt64) -> UInt64 {
    let origin = ExplorationModel.baseTime.nanoseconds
    return round >= origin ? round - origin + 1 : round
  }
}

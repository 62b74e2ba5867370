import RoostRaft
import RoostReplica

/// Protocol tracing in newline-delimited JSON, for external checkers.
extension SimulatedCluster {
  /// Emits a JSON line with the time, node, step name, and `fields`, if protocol tracing is
  /// enabled.
  func record(_ step: String, _ node: SimulatedNode, _ fields: @autoclosure () -> String = "") {
    guard let protocolTraceHandler else { return }
    let extraFields = fields()
    protocolTraceHandler(
      "{\"at\":\(now),\"node\":\(node.index + 1),\"step\":\"\(step)\""
        + (extraFields.isEmpty ? "" : "," + extraFields) + "}"
    )
  }

  /// Emits the node's Raft state if it has changed.
  func recordState(_ node: SimulatedNode, _ process: NodeProcess) {
    guard protocolTraceHandler != nil else { return }
    let state = process.withReplica { replica in
      let core = replica.consensus
      return """
        "term":\(core.term),"role":"\(core.role)","vote":\(core.vote),"leader":\(core.leader),\
        "first":\(core.firstIndex),"last":\(core.lastIndex),"lastTerm":\(core.lastPosition.term),\
        "commit":\(core.commitIndex),"applied":\(replica.applied),\
        "voters":[\(core.membership.members.filter { core.membership.isVoter($0.id) }
          .map { "\($0.id)" }.joined(separator: ","))],"phase":"\(core.membership.phase)"
        """
    }
    guard state != process.lastTracedState else { return }
    process.lastTracedState = state
    record("state", node, state)
  }
}

extension Write {
  /// The write formatted as JSON fields for the protocol trace.
  var jsonFields: String {
    var fields = ["\"ticket\":\(ticket)"]
    if let hardState {
      fields.append("\"term\":\(hardState.term),\"vote\":\(hardState.vote)")
    }
    if let restart { fields.append("\"after\":\(restart.metadata.index)") }
    if let truncateFrom { fields.append("\"cutFrom\":\(truncateFrom)") }
    fields.append("\"entries\":[\(entries.positions)]")
    return fields.joined(separator: ",")
  }
}

extension [LogEntry] {
  /// The entries formatted as comma-separated `[index,term]` pairs.
  fileprivate var positions: String {
    map { "[\($0.index),\($0.term)]" }.joined(separator: ",")
  }
}

extension Message {
  /// The message formatted as JSON fields for the protocol trace.
  var jsonFields: String {
    let bodyFields =
      switch body {
      case .preVoteRequest(let request):
        format(
          "preVoteRequest",
          ("proposed", "\(request.proposedTerm)"),
          ("last", request.last.jsonPair)
        )
      case .preVoteReply(let proposed, let granted):
        format("preVoteReply", ("proposed", "\(proposed)"), ("granted", "\(granted)"))
      case .voteRequest(let request): format("voteRequest", ("last", request.last.jsonPair))
      case .voteReply(let granted): format("voteReply", ("granted", "\(granted)"))
      case .append(let request):
        format(
          "append",
          ("previous", request.previous.jsonPair),
          ("commit", "\(request.commit)"),
          ("entries", "[\(request.entries.positions)]")
        )
      case .heartbeat(let heartbeat):
        format("heartbeat", ("commit", "\(heartbeat.commit)"), ("round", "\(heartbeat.round)"))
      case .accepted(let acceptance):
        format("accepted", ("match", "\(acceptance.match)"), ("round", "\(acceptance.round)"))
      case .rejected(let rejection):
        format("rejected", ("previous", "\(rejection.previous)"), ("hint", rejection.hint.jsonPair))
      case .newerTerm: format("newerTerm")
      case .readRequest(let id): format("readRequest", ("read", id.jsonPair))
      case .readReply(let id, let index):
        format("readReply", ("read", id.jsonPair), ("index", "\(index)"))
      case .readRejected(let id): format("readRefused", ("read", id.jsonPair))
      case .timeoutNow: format("timeoutNow")
      case .snapshotChunk(let chunk):
        format(
          "snapshotChunk",
          ("index", "\(chunk.snapshot.metadata.index)"),
          ("offset", "\(chunk.offset)"),
          ("bytes", "\(chunk.bytes.count)")
        )
      case .snapshotReceived(let receipt):
        format("snapshotReceived", ("index", "\(receipt.index)"), ("bytes", "\(receipt.byteCount)"))
      case .notice(let bytes): format("notice", ("bytes", "\(bytes.count)"))
      }
    return "\"term\":\(term),\"incarnation\":\(incarnation),\(bodyFields)"
  }

  private func format(_ kind: String, _ fields: (name: String, value: String)...) -> String {
    "\"message\":\"\(kind)\"" + fields.map { ",\"\($0.name)\":\($0.value)" }.joined()
  }
}

extension ReadTicket {
  fileprivate var jsonPair: String { "[\(bootID),\(sequence)]" }
}

extension LogPosition {
  fileprivate var jsonPair: String { "[\(index),\(term)]" }
}

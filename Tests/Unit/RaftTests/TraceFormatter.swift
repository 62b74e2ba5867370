import RoostBase
import RoostRaft

/// Formats Raft effects as human-readable trace lines.
enum TraceFormatter {
  static func lines(_ effects: Effects, of core: Consensus) -> [String] {
    var lines: [String] = []
    if effects.leaderChanged {
      let leader = core.leader == .zero ? "none" : "\(core.leader)"
      lines.append("\(core.id): \(core.role.rawValue) in term \(core.term), leader \(leader)")
    }
    if effects.membershipChanged { lines.append("\(core.id): members \(format(core.membership))") }
    if !effects.write.isEmpty { lines.append("\(core.id): writes \(format(effects.write))") }
    if let commit = effects.commitIndex { lines.append("\(core.id): committed \(commit)") }
    for read in effects.readsReady {
      lines.append("\(core.id): read \(read.id) ready at index \(read.index)")
    }
    for id in effects.readsFailed { lines.append("\(core.id): read \(id) failed") }
    for read in effects.entryReads {
      lines.append("\(core.id): reads entries from \(read.first) for \(read.follower)")
    }
    for read in effects.snapshotReads {
      lines.append(
        "\(core.id): reads \(read.byteCount) bytes of snapshot \(read.snapshot.metadata.index)"
          + " at offset \(read.offset) for \(read.follower)"
      )
    }
    if effects.needsSnapshot { lines.append("\(core.id): requests a newer snapshot") }
    if let snapshot = effects.snapshotToCheck {
      lines.append("\(core.id): verifies snapshot \(snapshot.metadata.index)")
    }
    if let snapshot = effects.snapshotToLoad {
      lines.append("\(core.id): loads snapshot \(snapshot.metadata.index)")
    }
    for envelope in effects.messages {
      lines.append("\(core.id) -> \(envelope.recipient): \(format(envelope.message))")
    }
    return lines
  }

  static func format(_ write: Write) -> String {
    var parts: [String] = []
    if let restart = write.restart { parts.append("restart after \(restart.metadata.index)") }
    if let first = write.truncateFrom { parts.append("truncate from \(first)") }
    if !write.entries.isEmpty { parts.append(format(write.entries)) }
    if let hardState = write.hardState {
      let vote = hardState.vote == .zero ? "no vote" : "vote for \(hardState.vote)"
      parts.append("term \(hardState.term) \(vote)")
    }
    return parts.joined(separator: ", ")
  }

  static func format(_ entries: [LogEntry]) -> String {
    entries.map { entry in
      let name =
        switch entry.kind {
        case .opening: "no-op"
        case .requests: String(decoding: entry.payload, as: UTF8.self)
        case .level: "level"
        case .membership: "members"
        }
      return "\(entry.index)/\(entry.term) \(name)"
    }.joined(separator: ", ")
  }

  static func format(_ position: LogPosition) -> String { "\(position.index)/\(position.term)" }

  /// Formats a membership, marking pending voters with `+` and outgoing voters with `-`.
  static func format(_ membership: Membership) -> String {
    let members = membership.members.map { member in
      let suffix =
        switch (member.isCurrentVoter, member.targetRole) {
        case (true, .voter): ""
        case (false, .voter): "+"
        case (true, .learner): "-learner"
        case (false, .learner): " learner"
        case (_, .removed): "-"
        }
      return "\(member.id)\(suffix)"
    }
    return "v\(membership.version) \(membership.phase) [\(members.joined(separator: " "))]"
  }

  static func format(_ message: Message) -> String {
    let term = "term \(message.term)"
    switch message.body {
    case .preVoteRequest(let request):
      return
        "\(term) pre-vote request for term \(request.proposedTerm), last \(format(request.last))"
    case .preVoteReply(_, let granted): return "\(term) pre-vote \(granted ? "granted" : "denied")"
    case .voteRequest(let request):
      return
        "\(term) vote request, last \(format(request.last))\(request.isTransfer ? " (transfer)" : "")"
    case .voteReply(let granted): return "\(term) vote \(granted ? "granted" : "denied")"
    case .append(let request):
      let entries = request.entries.isEmpty ? "(empty)" : format(request.entries)
      return "\(term) append \(entries) after \(format(request.previous)), commit \(request.commit)"
    case .heartbeat(let heartbeat): return "\(term) heartbeat, commit \(heartbeat.commit)"
    case .accepted(let ack):
      return "\(term) ack, match \(ack.match), received \(ack.received)"
    case .rejected(let rejection):
      return "\(term) reject \(rejection.previous), hint \(format(rejection.hint))"
    case .newerTerm: return "\(term) reject stale term"
    case .readRequest(let ticket): return "\(term) read request \(ticket.sequence)"
    case .readReply(let ticket, let index): return "\(term) read \(ticket.sequence) index \(index)"
    case .readRejected(let ticket): return "\(term) read \(ticket.sequence) rejected"
    case .timeoutNow: return "\(term) timeout-now"
    case .snapshotChunk(let chunk):
      let detail = chunk.bytes.isEmpty ? "offer" : "\(chunk.bytes.count) bytes at \(chunk.offset)"
      return
        "\(term) snapshot \(format(chunk.snapshot.metadata.position)) size \(chunk.snapshot.byteCount): \(detail)"
    case .snapshotReceived(let receipt):
      return "\(term) received \(receipt.byteCount) bytes of snapshot \(receipt.index)"
        + (receipt.hasGap ? " and a gap" : "")
    case .notice(let bytes): return "\(term) notice \(bytes)"
    }
  }
}

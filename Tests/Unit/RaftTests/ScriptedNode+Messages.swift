import RoostBase
import TestSupport
@testable import RoostRaft

/// The messages and other values that directives describe.
extension ScriptedNode {
  /// Returns the message of a `from` directive, in the node's current term by default.
  func message(_ line: Directive) -> Message {
    Message(
      term: line["term"].map { Term($0) } ?? core.term,
      incarnation: Incarnation(line["incarnation"] ?? 0),
      body: body(of: line)
    )
  }

  private func body(of line: Directive) -> Message.Body {
    let number = line.numbers.dropFirst().first
    let last = line.position("last") ?? core.lastPosition
    let commit = LogIndex(line["commit"] ?? 0)
    let ticket = ReadTicket(bootID: line["boot"] ?? bootID, sequence: number ?? 1)
    switch line.words[2] {
    case "pre-vote":
      let term = Term(line["for"] ?? core.term.rawValue + 1)
      return .preVoteRequest(PreVoteRequest(proposedTerm: term, last: last, round: 1))
    case "pre-voted":
      return .preVoteReply(round: line["round"] ?? preVoteRound, granted: !line.has("no"))
    case "vote": return .voteRequest(VoteRequest(last: last, isTransfer: line.has("transfer")))
    case "voted": return .voteReply(granted: !line.has("no"))
    case "append":
      let previous = line.position("after") ?? core.lastPosition
      let entries = Self.entries(line, "terms", after: previous.index.rawValue)
      return .append(AppendRequest(previous: previous, commit: commit, entries: entries))
    case "heartbeat":
      let attachment = line["attachment"] ?? 0
      let round = line["round"] ?? 0
      let time = Self.time(line)
      var heartbeat = Heartbeat(commit: commit, round: round, time: time, attachment: attachment)
      heartbeat.lostThrough = line.position("lost")
      return .heartbeat(heartbeat)
    case "ack": return .accepted(ack(line, match: number ?? core.lastIndex.rawValue))
    case "reject":
      let hint = line.position("hint") ?? .start
      return .rejected(AppendRejection(previous: LogIndex(number ?? 0), hint: hint))
    case "newer-term": return .newerTerm
    case "read": return .readRequest(ticket)
    case "read-reply": return .readReply(ticket, LogIndex(line["index"] ?? 0))
    case "read-rejected": return .readRejected(ticket)
    case "timeout-now": return .timeoutNow
    case "chunk":
      let bytes = [UInt8](repeating: 0, count: Int(line["bytes"] ?? 8))
      return .snapshotChunk(
        SnapshotChunk(snapshot: snapshot(line), offset: number ?? 0, bytes: bytes)
      )
    case "received":
      let index = line["index"].map { LogIndex($0) } ?? core.snapshot?.metadata.index ?? .zero
      let checksum = line["checksum"] ?? 0
      return .snapshotReceived(
        SnapshotReceipt(
          index: index,
          checksum: checksum,
          byteCount: number ?? 0,
          hasGap: line["gap"] == 1
        )
      )
    case "notice": return .notice([1])
    default: preconditionFailure("unknown message '\(line.words[2])'")
    }
  }

  /// Returns an acknowledgment of the latest round, or of the one that `round` numbers.
  private func ack(_ line: Directive, match: UInt64) -> AppendAck {
    let known = [0] + rounds
    let number = line["round"].map { Int($0) } ?? rounds.count
    return AppendAck(
      match: LogIndex(match),
      received: LogIndex(line["received"] ?? match),
      round: number < known.count ? known[number] : known[rounds.count] + 1,
      report: Self.report(line)
    )
  }

  static func report(_ line: Directive) -> PeerReport {
    var report = PeerReport(
      minRepairIndex: line["repair"].map { LogIndex($0) },
      isBacklogged: line.has("backlogged"),
      featureLevel: UInt32(line["level"] ?? 0)
    )
    report.leadershipPenalty = UInt8(line["penalty"] ?? 0)
    report.isLoadingSnapshot = line.has("loading")
    return report
  }

  /// Returns an entry of 30 bytes for each term in the list `name`.
  ///
  /// With the option `members`, the last entry is instead a membership of those voters.
  static func entries(_ line: Directive, _ name: String, after index: UInt64) -> [LogEntry] {
    let terms = line.list(name)
    let voters = line.list("members").map { NodeID($0) }
    return terms.enumerated().map { offset, term in
      let isMembership = !voters.isEmpty && offset == terms.count - 1
      return LogEntry(
        term: Term(term),
        index: LogIndex(index + UInt64(offset) + 1),
        time: time(line),
        kind: isMembership ? .membership : .requests,
        payload: isMembership ? Membership(voters: voters).encoded() : [UInt8(ascii: "x")]
      )
    }
  }

  /// Returns the members in the lists `voters`, `learners`, and `removed`.
  ///
  /// The options `priority` and `incarnation` apply to all of them.
  func members(_ line: Directive) -> [Member] {
    let roles: [(String, TargetRole)] = [
      ("voters", .voter), ("learners", .learner), ("removed", .removed),
    ]
    return roles.flatMap { name, role in
      line.list(name).map { NodeID($0) }.map { id in
        Member(
          id,
          targetRole: role,
          incarnation: Incarnation(line["incarnation"] ?? 0),
          priority: UInt8(line["priority"] ?? 1)
        )
      }
    }
  }

  /// Returns the snapshot at the position `snapshot`, which has 20 bytes by default.
  func snapshot(_ line: Directive) -> SnapshotDescriptor {
    let voters = line.list("members").map { NodeID($0) }
    let membership = voters.isEmpty ? core.membership : Membership(voters: voters)
    return Self.snapshot(line.position("snapshot") ?? .start, membership, line)
  }

  static func snapshot(
    _ position: LogPosition,
    _ membership: Membership,
    _ line: Directive
  ) -> SnapshotDescriptor {
    let metadata = SnapshotMetadata(
      index: position.index,
      term: position.term,
      time: time(line),
      membership: membership
    )
    return SnapshotDescriptor(metadata: metadata, byteCount: line["size"] ?? 20, checksum: 0)
  }

  private static func time(_ line: Directive) -> ClusterTime {
    ClusterTime(line["time-ns"] ?? (line["time"] ?? 0) * 1_000_000)
  }
}

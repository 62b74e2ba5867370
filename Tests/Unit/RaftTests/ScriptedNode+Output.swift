import RoostBase
@testable import RoostRaft
import TestSupport

/// The text that scripts print.
extension ScriptedNode {
  /// The node's status, with one line per topic.
  var status: [String] {
    let flags = [
      (core.isEstablished, "established"), (core.isTransferring, "transferring"),
      (core.suspectsLeader, "suspects leader"), (!core.isLogComplete, "log incomplete"),
      (!core.isMember, "not a member"), (core.isDisplaced, "displaced"),
      (!core.isMembershipCommitted, "membership uncommitted"), (core.isNewCluster, "new cluster"),
      (core.needsEntryForSnapshot, "needs entry"), (core.isAnyMemberPenalized, "penalized"),
    ].filter(\.0).map(\.1)
    let snapshot = core.snapshot.map { ", snapshot \($0.metadata.index)" } ?? ""
    return [
      "log \(core.firstIndex)...\(core.lastIndex), durable \(core.durableIndex)\(snapshot)",
      "deadline \(format(core.nextDeadline))",
      "flags: \(flags.isEmpty ? "none" : flags.joined(separator: ", "))",
    ] + zip(core.memberStatus, core.leaderState?.progress ?? []).dropFirst().map(format)
  }

  private func format(_ member: MemberStatus, _ progress: Progress) -> String {
    let details = [
      (member.byteCountInFlight > 0, "\(member.byteCountInFlight) bytes in flight"),
      (progress.transfer != nil, member.isReceivingSnapshot ? "sending" : "repairing"),
      (core.hasLostEntries(member.id), "lost entries"),
      (progress.report.isLoadingSnapshot, "loading"),
    ].filter(\.0).map { ", " + $0.1 }
    return "peer \(member.id): \(progress.mode), match \(member.match), next \(member.next)"
      + details.joined()
  }

  func describe(_ effects: Effects) -> [String] {
    var lines = TraceFormatter.lines(effects, of: core).map { String($0.trimmingPrefix("1: ")) }
    for (index, envelope) in zip(lines.indices.suffix(effects.messages.count), effects.messages) {
      lines[index] += details(of: envelope.message.body)
    }
    lines += effects.snapshotChunks.map { "stores \($0.bytes.count) bytes at \($0.offset)" }
    if let entry = effects.conflict { lines.append("conflict at \(entry.index)/\(entry.term)") }
    precondition(effects.isEmpty == lines.isEmpty, "isEmpty disagrees with the effects \(lines)")
    return lines
  }

  /// Returns the fields of a message that a cluster's trace omits.
  private func details(of body: Message.Body) -> String {
    switch body {
    case .heartbeat(let heartbeat):
      let round = rounds.firstIndex(of: heartbeat.round).map { $0 + 1 } ?? 0
      return ", round \(round), time \(format(heartbeat.time))"
        + (heartbeat.attachment == 0 ? "" : ", attachment \(heartbeat.attachment)")
        + (heartbeat.lostThrough.map { ", lost \(TraceFormatter.format($0))" } ?? "")
    case .accepted(let ack):
      return (ack.round == 0 ? "" : ", round \(ack.round)")
        + (ack.report == PeerReport() ? "" : ", " + format(ack.report))
    default: return ""
    }
  }

  /// Returns the result of a query, which takes its arguments from the options of `line`.
  mutating func query(_ name: String, _ line: Directive) -> String {
    let index = LogIndex(line["index"] ?? 0)
    let ids = core.membership.members.map(\.id)
    switch name {
    case "status": return status.joined(separator: "; ")
    case "time": return format(core.clusterTime(now: now))
    case "vote": return "\(core.vote) in term \(core.term)"
    case "alive": return "\(ids.filter { core.isAlive($0, now) })"
    case "admitted":
      return "\(ids.map { core.admittedIncarnation(of: $0).map { "\($0)" } ?? "none" })"
    case "contacts": return "\(core.membership.members.map(\.contact))"
    case "committed-members": return TraceFormatter.format(core.committedMembership)
    case "reports":
      return core.reports.map { $0.report.map(format) ?? "none" }.joined(separator: "; ")
    case "quorum-contact": return core.lastQuorumContact.map(format) ?? "none"
    case "better-leader": return "\(core.hasBetterLeader(now))"
    case "follower-index": return core.minFollowerIndex(now).map { "\($0)" } ?? "none"
    case "attachment": return "\(core.attachment)"
    case "bytes":
      return "\(core.committedByteCount(after: index)) committed after \(index), "
        + "\(core.uncommittedByteCount) uncommitted, "
        + "members behind by \(core.memberStatus.map(\.byteCountBehind))"
    case "metadata":
      guard let metadata = core.snapshotMetadata(at: index) else { return "none at \(index)" }
      return "\(TraceFormatter.format(metadata.position)), time \(format(metadata.time)), "
        + TraceFormatter.format(metadata.membership)
    case "current-peers":
      let term = line["term"].map { Term($0) } ?? core.term
      let message = Message(term: term, incarnation: .zero, body: .newerTerm)
      return "\((2...5).map { NodeID($0) }.filter { core.isFromCurrentPeer(message, from: $0) })"
    default: preconditionFailure("unknown query '\(name)'")
    }
  }

  private func format(_ report: PeerReport) -> String {
    "penalty \(report.leadershipPenalty), level \(report.featureLevel)"
      + (report.isBacklogged ? ", backlogged" : "")
      + (report.minRepairIndex.map { ", repair \($0)" } ?? "")
  }

  private func format(_ time: ClusterTime) -> String { "\(time.rawValue / 1_000_000)" }

  private func format(_ instant: Instant) -> String {
    instant < Self.start ? "none" : "\(instant.nanoseconds(since: Self.start) / 1_000_000)"
  }
}

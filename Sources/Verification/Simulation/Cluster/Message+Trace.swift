import RoostRaft

extension Message {
  /// A one-line summary of the message for traces.
  var traceDescription: String {
    let summary =
      switch body {
      case .preVoteRequest(let request):
        """
        pre-vote request for term \(request.proposedTerm), last entry \
        \(request.last.traceDescription)
        """
      case .preVoteReply(_, let granted):
        granted ? "pre-vote granted" : "pre-vote rejected"
      case .voteRequest(let request): "vote request, last entry \(request.last.traceDescription)"
      case .voteReply(let granted): granted ? "vote granted" : "vote rejected"
      case .append(let request):
        "append \(request.entries.count) entries after \(request.previous.traceDescription),"
          + " commit \(request.commit)"
      case .heartbeat(let heartbeat):
        "heartbeat, commit \(heartbeat.commit), round \(heartbeat.round)"
      case .accepted(let acceptance):
        "append accepted, match index \(acceptance.match), round \(acceptance.round)"
      case .rejected(let rejection):
        "append rejected at index \(rejection.previous), hint \(rejection.hint.traceDescription)"
      case .newerTerm: "rejected: stale term"
      case .readRequest: "read index request"
      case .readReply(_, let index): "read index reply: \(index)"
      case .readRejected: "read index request rejected"
      case .timeoutNow: "TimeoutNow (leadership transfer)"
      case .snapshotChunk(let chunk):
        "snapshot \(chunk.snapshot.metadata.index): \(chunk.bytes.count) bytes"
          + " at offset \(chunk.offset)"
      case .snapshotReceived(let receipt):
        "snapshot \(receipt.index): received \(receipt.byteCount) bytes"
      case .notice(let bytes): "notice of \(bytes.count) bytes"
      }
    return "[term \(term)] \(summary)"
  }
}

extension LogPosition {
  var traceDescription: String { "\(index)/\(term)" }
}

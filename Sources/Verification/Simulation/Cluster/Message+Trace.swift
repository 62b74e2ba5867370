import RoostRaft

extension Message {
  /// What the message says, for stories.
  var traceDescription: String {
    let what =
      switch body {
      case .preVoteRequest(let request):
        "would you vote for me in term \(request.proposed)? my log ends at \(request.last.traceDescription)"
      case .preVoteReply(_, let granted):
        granted ? "I would vote for you" : "I would not vote for you"
      case .voteRequest(let request): "vote for me; my log ends at \(request.last.traceDescription)"
      case .voteReply(let granted): granted ? "you have my vote" : "you do not have my vote"
      case .append(let request):
        "after \(request.previous.traceDescription) come \(request.entries.count) entries; commit \(request.commit)"
      case .heartbeat(let heartbeat): "I lead; commit \(heartbeat.commit), round \(heartbeat.round)"
      case .accepted(let acceptance):
        "I have \(acceptance.match), round \(acceptance.round)"
      case .rejected(let rejection):
        "I lack \(rejection.previous); perhaps \(rejection.hint.traceDescription) fits"
      case .newerTerm: "your term is over"
      case .readRequest: "what is the read index?"
      case .readReply(_, let index): "the read index is \(index)"
      case .readRefused: "I can't tell the read index"
      case .timeoutNow: "campaign now"
      case .snapshotChunk(let chunk):
        "snapshot at \(chunk.snapshot.mark.index), \(chunk.bytes.count) bytes from \(chunk.offset)"
      case .snapshotReceived(let receipt):
        "of snapshot at \(receipt.index) I have \(receipt.byteCount) bytes"
      case .stateCheck(let check): "\(check.step) about the state at \(check.index)"
      }
    return "[term \(term)] \(what)"
  }
}

extension LogPosition {
  var traceDescription: String { "\(index)/\(term)" }
}

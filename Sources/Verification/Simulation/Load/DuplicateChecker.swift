import RoostBase
import RoostRaft
import RoostWire

/// Checks that leaders neither send nor log the same data needlessly.
///
/// Duplicates are harmless on an idle cluster, but under load they can cause more of themselves.
/// Counting them finds that sooner than a deadline does.
struct DuplicateChecker {
  /// A connection on which a leader has sent entries in one term.
  private struct Route: Hashable {
    let connection: UInt64
    let term: Term
  }

  /// The entries that were sent to one member.
  private struct Traffic {
    var routes: Set<Route> = []
    var sendCounts: [LogPosition: Int] = [:]
    /// The size of the entries that the member lacked after they had been sent once.
    var lackedByteCount = 0
    /// The size of all further copies of those entries.
    var resentByteCount = 0
  }

  /// The nanoseconds for which a request may be pending before its retries must be recognized.
  private static let recognitionTime = SimulationPlan.second

  private var traffic: [NodeID: Traffic] = [:]
  /// The entry in which the latest leader first logged each request, and the time at which it did.
  private var proposals: [ClusterChecker.RequestKey: (position: LogPosition, time: UInt64)] = [:]

  /// Records a message, and returns a violation if its recipient has been sent too many copies.
  ///
  /// One more copy is allowed for a rejected probe, and one for each change of the route, at which
  /// entries can be lost or overtaken.
  mutating func willSend(_ message: Message, to member: NodeID, on connection: UInt64) -> String? {
    guard case .append(let request) = message.body, !request.entries.isEmpty else { return nil }
    var sent = traffic.removeValue(forKey: member) ?? Traffic()
    defer { traffic[member] = sent }
    sent.routes.insert(Route(connection: connection, term: message.term))
    for entry in request.entries {
      let count = sent.sendCounts[entry.position, default: 0]
      sent.sendCounts[entry.position] = count + 1
      if count == 1 { sent.lackedByteCount += entry.byteCount }
      if count >= 1 { sent.resentByteCount += entry.byteCount }
    }
    guard sent.resentByteCount > sent.lackedByteCount * sent.routes.count else { return nil }
    return "resent \(sent.resentByteCount) bytes to node \(member), which lacked "
      + "\(sent.lackedByteCount), over \(sent.routes.count) connections"
  }

  /// Records a leader's new entry, and returns a violation if it repeats a put that is pending.
  mutating func willPropose(_ entry: LogEntry, commitIndex: LogIndex, at now: UInt64) -> String? {
    var input = entry.payload.span
    while entry.kind == .requests, let bytes = try? input.readPrefixedBytes("request", limit: .max)
    {
      var request = bytes.span
      guard RequestHeader(request).kind == .put,
        let identity = try? RequestIdentity(decoding: &request)
      else { continue }
      let key = ClusterChecker.RequestKey(identity)
      guard let first = proposals[key], first.position.term == entry.term else {
        proposals[key] = (entry.position, now)
        continue
      }
      guard first.position.index > commitIndex, now > first.time + Self.recognitionTime else {
        continue
      }
      return "logged a request at index \(entry.index) that is pending at \(first.position.index)"
    }
    return nil
  }
}

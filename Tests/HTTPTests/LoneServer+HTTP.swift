import RoostHTTP
import RoostWire
import TestSupport

/// A server whose one client speaks HTTP.
extension LoneServer {
  init(_ settings: HTTPSettings = HTTPSettings()) {
    self.init(speaking: HTTPCodec(settings))
    cluster = .example
  }

  mutating func reconnect() { reconnect(speaking: HTTPCodec(HTTPSettings())) }

  /// Sends one request and answers its status line and body.
  mutating func ask(
    _ line: String,
    _ fields: String...,
    body: String = ""
  ) -> (status: String, body: String) {
    ask(line, fields, body: body)
  }

  mutating func ask(
    _ line: String,
    _ fields: [String],
    body: String = ""
  ) -> (status: String, body: String) {
    var head = line + " HTTP/1.1\nHost: localhost\n"
    for field in fields { head += field + "\n" }
    if !body.isEmpty { head += "Content-Length: \(body.utf8.count)\n" }
    let answer = send(head + "\n" + body)
    guard let end = answer.firstRange(of: "\r\n\r\n") else { return (answer, "") }
    let status = answer.prefix { $0 != "\r\n" }.dropFirst("HTTP/1.1 ".count)
    return (String(status), String(answer[end.upperBound...]))
  }
}

extension ClusterStatus {
  /// Three nodes, the second of which leads.
  static var example: ClusterStatus {
    let nodes = (1...3).map { id in
      var status = NodeStatus()
      status.node = NodeID(UInt64(id))
      status.cluster = ClusterID(0xC1)
      status.role = id == 2 ? .leader : .follower
      status.leader = NodeID(2)
      status.term = Term(8)
      status.lastIndex = LogIndex(3000)
      status.committed = LogIndex(3000)
      status.applied = LogIndex(3000)
      status.quietNanoseconds = 40_000_000
      status.upNanoseconds = 3_600_000_000_000
      status.members = (1...3).map { member in
        var summary = MemberSummary(
          id: NodeID(UInt64(member)),
          isVoter: true,
          address: "10.0.4.1\(member):7401",
          matched: LogIndex(id == 2 ? 3000 : 0)
        )
        summary.quietNanoseconds = member == id ? 0 : 12_000_000
        return summary
      }
      for field in StatusField.allCases { status[field] = UInt64(field.rawValue) }
      status[.stateHash] = 77
      status[.vote] = 2
      status[.incarnation] = 0
      status[.fault] = 0
      var syncs = DurationHistogram()
      for time in 1...50 { syncs.add(UInt64(time) * 10_000) }
      status.durations = Dictionary(
        uniqueKeysWithValues: MeasuredWork.allCases.map { ($0, syncs) }
      )
      return status
    }
    return ClusterStatus(asked: NodeID(1), nodes: nodes)
  }
}

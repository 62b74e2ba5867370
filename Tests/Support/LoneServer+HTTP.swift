import RoostBase
package import RoostHTTP
package import RoostWire
import RoostStore

/// A server whose one client speaks HTTP.
extension LoneServer {
  package init(routes: [HTTPRoute] = []) { self.init(HTTPConfiguration(routes: routes)) }

  package init(_ settings: HTTPConfiguration) {
    self.init(speaking: HTTPCodec(settings))
    cluster = .example
  }

  package mutating func reconnect(routes: [HTTPRoute] = []) {
    reconnect(speaking: HTTPCodec(HTTPConfiguration(routes: routes)))
  }

  /// Creates a store with extreme values, optionally with the IDs and revisions of the last epoch.
  package static func withExtremeValues(isRestored: Bool, routes: [HTTPRoute] = []) -> LoneServer {
    var server = LoneServer(routes: routes)
    if isRestored {
      server.state = ReplicatedState(epoch: 254).restoredInNewEpoch()
      server.now = Instant(nanoseconds: server.state.time.rawValue)
      server.reconnect(routes: routes)
    }
    server.put("a", "\(Int64.max)")
    server.put("a/b", "\(Int64.min)")
    for id in [1 << 63, UInt64.max] {
      server.run(.grantNamedLease(id: id, ttl: StateLimits.maxTTL))
    }
    _ = server.ask("PUT /v1/keys/leased?lease=\(UInt64.max)")
    _ = server.ask("POST /v1/locks/held?ttl=366d")
    return server
  }

  /// Sends one request and answers its status line and body.
  package mutating func ask(
    _ line: String,
    _ fields: String...,
    body: String = ""
  ) -> (status: String, body: String) {
    ask(line, fields, body: body)
  }

  package mutating func ask(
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
  package static var example: ClusterStatus {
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
      status.nanosecondsSinceContact = 40_000_000
      status.uptimeNanoseconds = 3_600_000_000_000
      status.members = (1...3).map { member in
        var summary = MemberSummary(
          id: NodeID(UInt64(member)),
          isVoter: true,
          address: "10.0.4.1\(member):7401",
          matched: LogIndex(id == 2 ? 3000 : 0)
        )
        summary.nanosecondsSinceContact = member == id ? 0 : 12_000_000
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
        uniqueKeysWithValues: OperationKind.allCases.map { ($0, syncs) }
      )
      return status
    }
    return ClusterStatus(asked: NodeID(1), nodes: nodes)
  }
}

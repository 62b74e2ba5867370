import RoostBase
package import RoostHTTP
package import RoostWire
import RoostStore

/// Helpers for testing the HTTP codec.
extension CodecTestServer {
  package init(routes: [HTTPRoute] = []) { self.init(HTTPConfiguration(routes: routes)) }

  package init(_ configuration: HTTPConfiguration) {
    self.init(codec: HTTPCodec(configuration))
    cluster = .example
  }

  package mutating func reconnect(routes: [HTTPRoute] = []) {
    reconnect(codec: HTTPCodec(HTTPConfiguration(routes: routes)))
  }

  /// Creates a server whose store holds extreme integers, lease IDs, and TTLs.
  ///
  /// If `isRestored` is true, the store also issues very large IDs and revisions, as if it had been
  /// restored from a backup the maximum number of times.
  package static func withExtremeValues(
    isRestored: Bool,
    routes: [HTTPRoute] = []
  ) -> CodecTestServer {
    var server = CodecTestServer(routes: routes)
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
    _ = server.sendRequest("PUT /v1/keys/leased?lease=\(UInt64.max)")
    _ = server.sendRequest("POST /v1/locks/held?ttl=366d")
    return server
  }

  /// Enables auth with the admin token `root`, and adds a user whose name and token are `app`.
  package mutating func enableAuth(rules: [String]) {
    let name = Array("app".utf8)
    run(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "root"))))
    run(.user(.set(name, rules.compactMap { UserRule($0) })))
    run(.user(.addToken(user: name, label: [1], ttl: 0, Credential(token: "app"))))
  }

  /// Sends an HTTP request and returns the response's status and body, which must match its schema.
  package mutating func sendRequest(
    _ requestLine: String,
    _ headers: String...,
    body: String = ""
  ) -> (status: String, body: String) {
    sendRequest(requestLine, headers, body: body)
  }

  package mutating func sendRequest(
    _ requestLine: String,
    _ headers: [String],
    body: String = ""
  ) -> (status: String, body: String) {
    var head = requestLine + " HTTP/1.1\nHost: localhost\n"
    for header in headers { head += header + "\n" }
    if !body.isEmpty { head += "Content-Length: \(body.utf8.count)\n" }
    let response = send(head + "\n" + body)
    guard let headerEnd = response.firstRange(of: "\r\n\r\n") else { return (response, "") }
    let status = response.prefix { $0 != "\r\n" }.dropFirst("HTTP/1.1 ".count)
    let content = String(response[headerEnd.upperBound...])
    OpenAPISchema.check(content, String(status), to: requestLine)
    return (String(status), content)
  }
}

extension ClusterStatus {
  /// The status of a three-node cluster in which node 2 is the leader.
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
      status.revision = .initial
      status.nanosecondsSinceContact = 40_000_000
      status.uptimeNanoseconds = 3_600_000_000_000
      status.members = (1...3).map { member in
        var summary = MemberSummary(
          id: NodeID(UInt64(member)),
          isVoter: true,
          address: "10.0.4.1\(member):7401",
          matchIndex: LogIndex(id == 2 ? 3000 : 0)
        )
        summary.nanosecondsSinceContact = member == id ? 0 : 12_000_000
        return summary
      }
      for field in StatusField.allCases { status[field] = UInt64(field.rawValue) }
      status[.quotaBytes] = 7100
      status[.stateHash] = 77
      status[.vote] = 2
      status[.incarnation] = 0
      status[.fault] = 0
      status[.corruptFiles] = 0
      for field in [StatusField.certificateExpiry, .diskFreeBytes, .openFileLimit] {
        status[field] = 4_000_000_000
      }
      var histogram = DurationHistogram()
      for sample in 1...50 { histogram.add(UInt64(sample) * 10_000) }
      status.durations = Dictionary(
        uniqueKeysWithValues: OperationKind.allCases.map { ($0, histogram) }
      )
      return status
    }
    return ClusterStatus(responder: NodeID(1), nodes: nodes)
  }
}

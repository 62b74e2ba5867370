import RoostBase
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
@testable import RoostReplica
import RoostServer
import Testing

@Suite struct FrontendTests {
  private static let setCommand = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n"

  private func start(_ configure: (inout ServerSettings) -> Void = { _ in }) -> ServerDriver {
    var node = ServerDriver(configure: configure)
    for _ in 0..<10 { node.turn(after: .milliseconds(100)) }
    return node
  }

  /// Opens a connection and delivers one chunk per turn.
  private func connect(
    to node: inout ServerDriver,
    sending chunks: String...
  ) throws -> ConnectionID {
    let accepted = node.server.didAccept(from: .loopback)
    let id = try #require(accepted)
    for chunk in chunks {
      node.receive(Array(chunk.utf8), on: id)
      node.turn()
    }
    return id
  }

  private func output(of node: inout ServerDriver, on id: ConnectionID) -> String {
    String(decoding: node.takeSent(on: id), as: UTF8.self)
  }

  @Test(arguments: [
    ("http", "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"),
    ("etcd", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    ("redis", "*1\r\n$4\r\nPING\r\n"),
  ])
  func disabledFrontendDisconnectsClientsAndLogsOnce(name: String, request: String) throws {
    var node = start { $0.frontends.removeAll { $0.signature.rawValue == name } }
    for _ in 0..<3 {
      let id = try connect(to: &node, sending: request)
      #expect(node.closed.last == id)
      #expect(output(of: &node, on: id) == "")
    }
    let message = "the \(name) protocol is not enabled on this node"
    #expect(node.logLines.count { $0.contains(message) } == 1)
    node.turn(after: .seconds(31))
    #expect(node.logLines.count { $0.contains("\(message) (2 more times") } == 1)
  }

  /// A gRPC client sends a share of its calls to every node that completes the handshake.
  @Test(arguments: [true, false])
  func emptyOrDivergedNodeClosesGRPCConnectionBeforeHandshake(isEmpty: Bool) throws {
    var node = ServerDriver(voters: isEmpty ? [] : [1, 2, 3], incarnation: 5)
    if !isEmpty { node.server.replica.divergenceDetector.requireRepair(through: LogIndex(1)) }
    let id = try connect(to: &node, sending: "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
    node.turn()
    #expect(node.closed.last == id)
    #expect(output(of: &node, on: id) == "")
  }

  @Test(arguments: [
    ("PING\r\n", ""), ("GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n", "HTTP/1.1 503"),
  ])
  func emptyNodeDoesNotAskForCertificate(request: String, response: String) throws {
    var node = ServerDriver(voters: [], incarnation: 5) {
      $0.encryption = .required
      $0.rejectsAnonymousClients = true
    }
    let accepted = node.server.didAccept(from: .network)
    let id = try #require(accepted)
    node.server.didCompleteTLSHandshake(id, nil)
    node.receive(Array(request.utf8), on: id)
    for _ in 0..<3 { node.turn(after: .seconds(1)) }
    #expect(node.closed.contains(id))
    #expect(output(of: &node, on: id).prefix(12) == response)
  }

  /// Any web page can make a browser POST to localhost, so the body must never be parsed as RESP.
  @Test(arguments: 0...4) func redisOnlyNodeRejectsCommandsInHTTPBody(splitAt offset: Int) throws {
    var node = start { $0.frontends = [.redis] }
    let post =
      "POST / HTTP/1.1\r\nContent-Length: \(Self.setCommand.utf8.count)\r\n\r\n\(Self.setCommand)"
    let browser = try connect(
      to: &node,
      sending: String(post.prefix(offset)),
      String(post.dropFirst(offset))
    )
    #expect(node.closed == [browser])
    #expect(output(of: &node, on: browser) == "")
    #expect(node.logLines.contains { $0.contains("the http protocol is not enabled") })

    let client = try connect(to: &node, sending: "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", Self.setCommand)
    node.turn()
    #expect(output(of: &node, on: client) == "$-1\r\n+OK\r\n")
  }

  /// Regression test: the Redis script cache overwrote the previous metrics sample, which
  /// `/v1/live` needs to compute rates.
  @Test func liveRatesStayNonzeroUnderRedisTraffic() throws {
    var node = start()
    let live = try connect(to: &node, sending: "GET /v1/live HTTP/1.1\r\nHost: localhost\r\n\r\n")
    node.turn(after: .zero)
    #expect(output(of: &node, on: live).hasPrefix("HTTP/1.1 200"))
    let redis = try connect(to: &node)
    for interval in 0..<5 {
      // One write every 50 ms, for one dashboard interval.
      for _ in 0..<5 {
        node.receive(Array(Self.setCommand.utf8), on: redis)
        for _ in 0..<2 { node.turn(after: .milliseconds(25)) }
        #expect(output(of: &node, on: redis) == "+OK\r\n")
      }
      node.turn(after: .zero)
      let event = output(of: &node, on: live)
      let field = try #require(event.firstRange(of: #""rates":{"writesPerSecond":"#))
      let rate = try #require(Int(event[field.upperBound...].prefix { $0.isNumber }))
      // The first update can precede the first sample that has a write.
      #expect(rate > 0 || interval == 0)
    }
  }
}

import RoostBase
@testable import RoostReplica
import RoostServer
import RoostWire
import Testing

/// Tests which host names a node accepts, and what it serves to a client without a certificate.
@Suite struct HTTPAdmissionTests {
  private var node: SingleNode

  init() throws {
    node = try SingleNode {
      $0.encryption = .required
      $0.requiresClientCertificate = true
      $0.hostNames = ["Machine"]
      $0.connectionLimit = 8
    }
  }

  private mutating func connect(
    sending bytes: [UInt8],
    hasCertificate: Bool = false
  ) throws -> ConnectionID {
    let accepted = node.driver.server.didAccept(from: .network)
    let id = try #require(accepted)
    let certificate = PeerCertificate(commonName: "app", canBeMember: false, hosts: [])
    node.driver.server.didCompleteTLSHandshake(id, hasCertificate ? certificate : nil)
    node.driver.receive(bytes, on: id)
    node.settle()
    return id
  }

  private static func head(_ request: String, host: String = "localhost") -> [UInt8] {
    Array("\(request) HTTP/1.1\r\nHost: \(host)\r\n\r\n".utf8)
  }

  @Test(arguments: ["GET /livez", "HEAD /readyz", "GET /readyz?verbose", "GET /readyz/non_learner"])
  mutating func servesOneProbeWithoutCertificate(request: String) throws {
    let pipelined = Self.head("PUT /v1/keys/a")
    let id = try connect(sending: Self.head(request, host: "any.example") + pipelined)
    let response = node.takeText(on: id)
    #expect(response.hasPrefix("HTTP/1.1 200 ") && response.ranges(of: "HTTP/1.1").count == 1)
    #expect(node.driver.closed.contains(id))
  }

  @Test(arguments: [
    "GET /", "GET /health", "GET /metrics", "GET /version", "GET /v1/openapi.json",
    "GET /v1/keys/a", "PUT /v1/keys/a", "POST /v3/auth/authenticate", "POST /livez",
    "OPTIONS /livez", "GET /livez/../v1/status", "GET /readyz/other", "GET //livez",
  ])
  mutating func rejectsOtherHTTPRequestsWithoutCertificate(request: String) throws {
    let id = try connect(sending: Self.head(request) + Self.head("GET /livez"))
    let response = node.takeText(on: id)
    #expect(response.hasPrefix("HTTP/1.1 403 ") && response.contains("clientCertificateRequired"))
    #expect(response.ranges(of: "HTTP/1.1").count == 1)
  }

  @Test(arguments: [
    ("GET /v1/keys/a", false, "HTTP/1.1 503 "), ("GET /v1/keys/a?local", true, "Roost-Stale: true"),
    ("GET /v1/watch?startRevision=2", true, ": stale\n\nid: 1"),
  ])
  mutating func nodeThatWasNeverCurrentSaysSo(
    request: String,
    hasCertificate: Bool,
    expected: String
  ) throws {
    let now = node.driver.server.now
    node.driver.server.replica.leaderTracker = LeaderTracker(heartbeatInterval: .zero, now: now)
    let id = try connect(sending: Self.head(request), hasCertificate: hasCertificate)
    #expect(node.takeText(on: id).contains(expected))
  }

  @Test mutating func errorNamesUnknownUserOfCertificate() throws {
    node = try SingleNode(users: ["other": ["write a"]])
    let id = try connect(sending: Self.head("GET /v1/keys/a"), hasCertificate: true)
    let response = node.takeText(on: id)
    #expect(response.hasPrefix("HTTP/1.1 401 "))
    #expect(response.contains("certificate is for user 'app', which doesn't exist"))
  }

  @Test mutating func rejectsOtherProtocolsWithoutCertificate() throws {
    let redis = try connect(sending: Array("*1\r\n$4\r\nPING\r\n".utf8))
    #expect(node.takeText(on: redis) == "-ERR client certificate required\r\n")
    let grpc = try connect(sending: Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8))
    let write = node.frame(.put("a"))
    let native = try connect(sending: Hello(role: .client, cluster: .zero).encoded() + write)
    let reply = try HelloReply(decodingAll: node.driver.takeSent(on: native))
    #expect(reply.result == .wrongCertificate)
    #expect([redis, grpc, native].allSatisfy(node.driver.closed.contains))
  }

  @Test mutating func clientsWithoutCertificateCannotExhaustConnections() throws {
    for _ in 0..<20 { _ = try connect(sending: Array("GET /livez HTTP/1.1\r\n".utf8)) }
    let id = try connect(sending: Self.head("PUT /v1/keys/a"), hasCertificate: true)
    #expect(node.takeText(on: id).hasPrefix("HTTP/1.1 200 "))
  }

  @Test(arguments: [
    ("m1:7401", true), ("M1.", true), ("machine", true), ("roost.example", true),
    ("a.pods.example", true), ("a.b.pods.example", false), ("m1.evil.example", false),
    ("pods.example", false),
  ])
  mutating func acceptsOwnHostNames(host: String, isOwn: Bool) throws {
    node.driver.server.setCertificateHosts(["roost.example", "*.pods.example"])
    for path in ["/v1/members", "/metrics", "/health"] {
      let id = try connect(sending: Self.head("GET " + path, host: host), hasCertificate: true)
      let isAccepted = isOwn || path != "/v1/members"
      #expect(node.takeText(on: id).hasPrefix(isAccepted ? "HTTP/1.1 200" : "HTTP/1.1 403"))
    }
  }

  @Test(arguments: ["PATCH", "TRACE"])
  mutating func unsupportedMethodGetsHTTPResponse(method: String) throws {
    let id = try connect(sending: Self.head(method + " /v1/keys/a"), hasCertificate: true)
    let response = node.takeText(on: id)
    #expect(response.hasPrefix("HTTP/1.1 405 ") && response.contains("Allow: GET, PUT, DELETE"))
  }
}

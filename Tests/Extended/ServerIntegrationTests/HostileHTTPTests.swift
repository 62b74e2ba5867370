import RoostServer
import Testing

/// Tests that slow, incomplete, or malformed HTTP requests affect only their own connection.
@Suite struct HostileHTTPTests {
  private static let validRequest = Array("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)

  private static func response(_ server: ServerDriver, _ id: ConnectionID) -> String {
    String(decoding: server.sent[id, default: []], as: UTF8.self)
  }

  /// Checks that the server responds to a new client within one turn.
  private static func expectResponsive(_ server: inout ServerDriver) throws {
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    server.receive(validRequest, on: id)
    server.turn()
    #expect(response(server, id).hasPrefix("HTTP/1.1 200 OK"))
  }

  // Invariants: I8.
  @Test(arguments: [
    ("GET / HTTP/1.1\r\nHost : localhost\r\n\r\n", "400"),
    (
      "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
      "400"
    ),
    ("PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9999999999\r\n\r\n", "413"),
    ("GET /" + String(repeating: "a", count: 20_000), "431"),
  ])
  func rejectsMalformedRequestAndClosesConnection(text: String, status: String) throws {
    var server = ServerDriver()
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    server.receive(Array(text.utf8), on: id)
    server.turn()
    #expect(Self.response(server, id).hasPrefix("HTTP/1.1 \(status) "))
    try Self.expectResponsive(&server)
    for _ in 0..<3 { server.turn(after: .seconds(1)) }
    #expect(server.closed.contains(id))
  }

  // Invariants: I8.
  @Test func slowRequestHeadersTimeOut() throws {
    var server = ServerDriver()
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    server.receive(Array("GET / HTTP/1.1\r\nHost: localhost\r\nX: ".utf8), on: id)
    for second in 0..<40 {
      server.receive([UInt8(ascii: "a")], on: id)
      server.turn(after: .seconds(1))
      if second % 10 == 0 { try Self.expectResponsive(&server) }
    }
    #expect(server.closed.contains(id), "trickling bytes must not extend the timeout")
    #expect(Self.response(server, id).hasPrefix("HTTP/1.1 408 "))
  }

  // Invariants: I8.
  @Test func incompleteRequestBodyTimesOut() throws {
    var server = ServerDriver()
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\nhalf"
    server.receive(Array(head.utf8), on: id)
    for _ in 0..<40 { server.turn(after: .seconds(1)) }
    #expect(server.closed.contains(id))
    try Self.expectResponsive(&server)
  }
}

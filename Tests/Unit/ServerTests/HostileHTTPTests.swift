import RoostServer
import Testing

/// Requests of HTTP that are slow, endless or malformed cost their own connection, and nobody else anything.
@Suite struct HostileHTTPTests {
  private static let whole = Array("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)

  private static func answer(_ server: LoneServer, _ id: ConnectionID) -> String {
    String(decoding: server.sent[id, default: []], as: UTF8.self)
  }

  /// Another client's request is answered in the turn in which it comes.
  private static func expectService(by server: inout LoneServer) throws {
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    server.receive(whole, on: id)
    server.turn()
    #expect(answer(server, id).hasPrefix("HTTP/1.1 200 OK"))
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
  func whatIsMalformedIsRefusedAndItsConnectionEnds(text: String, status: String) throws {
    var server = LoneServer()
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    server.receive(Array(text.utf8), on: id)
    server.turn()
    #expect(Self.answer(server, id).hasPrefix("HTTP/1.1 \(status) "))
    try Self.expectService(by: &server)
    for _ in 0..<3 { server.turn(after: .seconds(1)) }
    #expect(server.closed.contains(id))
  }

  // Invariants: I8.
  @Test func aRequestThatNeverEndsHasADeadline() throws {
    var server = LoneServer()
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    server.receive(Array("GET / HTTP/1.1\r\nHost: localhost\r\nX: ".utf8), on: id)
    for second in 0..<40 {
      server.receive([UInt8(ascii: "a")], on: id)
      server.turn(after: .seconds(1))
      if second % 10 == 0 { try Self.expectService(by: &server) }
    }
    #expect(server.closed.contains(id), "a byte a second does not keep it open")
    #expect(Self.answer(server, id).hasPrefix("HTTP/1.1 408 "))
  }

  // Invariants: I8.
  @Test func aBodyThatNeverComesHasADeadline() throws {
    var server = LoneServer()
    let accepted = server.server.didAccept()
    let id = try #require(accepted)
    let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\nhalf"
    server.receive(Array(head.utf8), on: id)
    for _ in 0..<40 { server.turn(after: .seconds(1)) }
    #expect(server.closed.contains(id))
    try Self.expectService(by: &server)
  }
}

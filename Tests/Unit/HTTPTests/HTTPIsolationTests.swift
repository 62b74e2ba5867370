import RoostBase
import RoostCodec
import RoostHTTP
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests the authentication gate and the bounds on the work and memory of HTTP requests.
@Suite struct HTTPIsolationTests {
  private var server = CodecTestServer()

  init() { server.enableAuth(rules: ["write k"]) }

  /// Passes a request to a new codec whose gate rejects every credential.
  private func parse(_ request: String) -> (gate: AuthenticationGate, response: String) {
    var context = CodecContext(now: server.now, clusterTime: .zero, random: SplitMix64(seed: 1))
    context.gate.isValid = { _ in false }
    context.gate.connection.rejection = Failure(.notAuthenticated)
    var codec = HTTPCodec(HTTPConfiguration())
    var outbox = Outbox()
    var output = CodecOutput()
    let bytes = Array("\(request) HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)
    _ = codec.parse(bytes.span, context: &context, outbox: &outbox, into: &output)
    var response = ""
    _ = outbox.send { buffer, offset in
      response = String(decoding: buffer.prefix(12), as: UTF8.self)
      return buffer.count - offset
    }
    return (context.gate, response)
  }

  @Test(arguments: ["/", "/livez", "/readyz", "/health"]) func servesPublicPath(path: String) {
    let (gate, _) = parse("GET " + path)
    #expect(gate.didServePublicRequest && gate.rejectedCredentials.isEmpty)
  }

  @Test(arguments: ["GET /metrics", "GET /unknown", "GET /livez/x", "OPTIONS /v1/txn"])
  func otherPathsRequireAuthentication(request: String) {
    let (gate, response) = parse(request)
    #expect(response == "HTTP/1.1 401")
    #expect(!gate.didServePublicRequest && gate.rejectedCredentials == [.none])
  }

  @Test mutating func rejectsUnauthenticatedWriteBeforeItsBody() {
    let head = "PUT /v1/keys/k HTTP/1.1\nHost: localhost\nContent-Length: 1500000\n\n"
    #expect(server.send(head).hasPrefix("HTTP/1.1 401 "))
    // The connection stays open while the body arrives, so that the client can read the response.
    for _ in 0..<3 {
      #expect(server.send([UInt8](repeating: 1, count: 500_000)) == "")
      #expect(server.wait(.milliseconds(900)) == "" && !server.isClosed)
    }
    #expect(server.codec.heldByteCount == 0 && server.requestCount == 0)
    #expect(server.wait(.seconds(1)) == "" && server.isClosed)
  }

  @Test(arguments: [(2048, "200"), (2049, "413")])
  mutating func limitsBodyOfPublicRequest(byteCount: Int, status: String) {
    let body = String(repeating: "a", count: byteCount)
    #expect(server.sendRequest("GET /livez", body: body).status.hasPrefix(status))
  }

  @Test mutating func escapesLargeValueAsClientReads() throws {
    let value = String(repeating: "\u{1}é\"", count: 30_000)
    server.put("k", value)
    let head = "GET /v1/entries/k HTTP/1.1\nHost: localhost\nAuthorization: app\n"
    let response = server.exchange(Array((head + "Connection: close\n\n").utf8).crlf)
    let end = try #require(response.firstRange(of: [13, 10, 13, 10])).upperBound
    let length = "Content-Length: \(response.count - end)\r\n"
    #expect(response[..<end].firstRange(of: length.utf8) != nil && server.isClosed)
    #expect(try JSON(decoding: Array(response[end...]))["value"] == .string(value))
  }

  @Test mutating func groupListingEndsAtByteLimit() {
    for index in 100..<170 { server.put("k\(index)" + String(repeating: "a", count: 8000), "") }
    let body = server.sendRequest("GET /v1/tree?prefix=k", "Authorization: app").body
    let page = try? JSON(decoding: Array(body.utf8))
    #expect(page?["next"]?.bytes?.starts(with: "k164".utf8) == true)
  }

  @Test(.slow) func acceptsTransactionAtSizeLimit() {
    var server = CodecTestServer()
    func send(count: Int) -> String {
      let compares = (0..<count).map { #"{"check":"revision","key":"k\#($0)","number":0}"# }.joined(
        separator: ","
      )
      let puts = (0..<count).map { #"{"op":"put","key":"k\#($0)","value":"v"}"# }.joined(
        separator: ","
      )
      return server.sendRequest("POST /v1/txn", body: #"{"if":[\#(compares)],"then":[\#(puts)]}"#)
        .body
    }
    #expect(send(count: 10_001).contains("transaction has 10001 operations; the limit is 10000"))
    #expect(send(count: 10_000).hasPrefix(#"{"succeeded":true,"revision":2,"#))
    #expect(server.state.status.keys == 10_000)
  }

  @Test mutating func rejectsJSONWithTooManyValues() {
    let body = #"{"then":[["# + String(repeating: "0,", count: 160_000) + "0]]}"
    let response = server.sendRequest("POST /v1/txn", "Authorization: app", body: body)
    #expect(response.body.contains("exceeds the limit of 160000 values"))
  }
}

extension [UInt8] {
  fileprivate var crlf: [UInt8] { flatMap { $0 == 10 ? [13, 10] : [$0] } }
}

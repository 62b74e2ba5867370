import RoostBase
import RoostHTTP
import RoostWire
import TestSupport
import Testing

/// Tests that HTTP parsing is unambiguous and independent of how the input is fragmented.
@Suite struct HTTPParserTests {
  private static let pipelinedRequests = """
    PUT /v1/keys/orders/17 HTTP/1.1
    Host: localhost:7401
    Content-Length: 4

    paidGET /v1/keys/orders%2F17 HTTP/1.1
    Host: [::1]:7401

    PUT /v1/keys/b HTTP/1.1
    host: 10.0.4.11
    Transfer-Encoding: chunked

    3
    abc
    a
    0123456789
    0

    GET /v1/keys/b HTTP/1.1
    Host: localhost
    Connection: close


    """

  private static var bytes: [UInt8] {
    Array(
      pipelinedRequests.split(separator: "\n", omittingEmptySubsequences: false).joined(
        separator: "\r\n"
      ).utf8
    )
  }

  @Test func respondsToPipelinedRequestsInOrder() {
    var server = CodecTestServer()
    let response = server.send(Self.bytes)
    #expect(response.contains("\r\n\r\npaid"))
    #expect(response.hasSuffix("\r\n\r\nabc0123456789"))
    #expect(response.split(separator: "HTTP/1.1 200 OK\r\n").count == 4)
    #expect(server.isClosed)
  }

  @Test func parsesRequestsSplitAtAnyOffset() {
    var referenceServer = CodecTestServer()
    let expected = referenceServer.send(Self.bytes)
    for splitOffset in 1..<Self.bytes.count {
      var server = CodecTestServer()
      let first = server.send(Array(Self.bytes[..<splitOffset]))
      let second = server.send(Array(Self.bytes[splitOffset...]))
      #expect(first + second == expected, "split at \(splitOffset)")
    }
    var server = CodecTestServer()
    var response = ""
    for byte in Self.bytes { response += server.send([byte]) }
    #expect(response == expected)
  }

  // Invariants: I7.
  @Test func bitFlipsDoNotCrashParser() {
    EncodingChecks.flipEveryBit(of: Self.bytes) { bytes, position in
      // A stride of 9 visits every bit position and nearly every byte.
      guard isFullTestRun || position % 9 == 0 else { return }
      var server = CodecTestServer()
      let response = server.send(bytes)
      #expect(response.isEmpty || response.hasPrefix("HTTP/1.1 "), "bit \(position)")
    }
  }

  // Invariants: I7.
  @Test func randomMutationsDoNotCrashParser() {
    var random = SplitMix64(seed: 14)
    for round in 0..<scaled(400, full: 4000) {
      var bytes = Self.bytes
      for _ in 0...random.below(6) {
        let offset = Int(random.below(UInt64(bytes.count)))
        switch random.below(4) {
        case 0: bytes[offset] = UInt8(truncatingIfNeeded: random.next())
        case 1: bytes.insert(UInt8(truncatingIfNeeded: random.next()), at: offset)
        case 2: bytes.removeSubrange(offset..<min(bytes.count, offset + Int(random.below(9)) + 1))
        default:
          let end = min(bytes.count, offset + 40)
          bytes.insert(contentsOf: bytes[offset..<end], at: Int(random.below(UInt64(bytes.count))))
        }
        if bytes.isEmpty { bytes = [13] }
      }
      var server = CodecTestServer()
      let response = server.send(bytes)
      #expect(response.isEmpty || response.hasPrefix("HTTP/1.1 "), "seed 14, round \(round)")
    }
  }

  // Invariants: I7.
  @Test(arguments: [
    "GET / HTTP/1.1\n\n",
    "GET / HTTP/1.1\nHost: a\nHost: localhost\n\n",
    "GET / HTTP/1.1\nHost : localhost\n\n",
    "GET / HTTP/1.1\nHost: localhost\n folded: yes\n\n",
    "GET / HTTP/1.1\nHost: localhost\nX: a\rb\n\n",
    "GET / HTTP/1.1\nHost: localhost\n: nameless\n\n",
    "GET  / HTTP/1.1\nHost: localhost\n\n",
    "GET /%zz HTTP/1.1\nHost: localhost\n\n",
    "GET http://localhost/ HTTP/1.1\nHost: localhost\n\n",
    "PUT /v1/keys/a HTTP/1.1\nHost: localhost\nContent-Length: 1\nContent-Length: 1\n\na",
    "PUT /v1/keys/a HTTP/1.1\nHost: localhost\nContent-Length: +1\n\na",
    "PUT /v1/keys/a HTTP/1.1\nHost: localhost\nContent-Length: 1\nTransfer-Encoding: chunked\n\n0\n\n",
    "PUT /v1/keys/a HTTP/1.0\nTransfer-Encoding: chunked\n\n0\n\n",
    "PUT /v1/keys/a HTTP/1.1\nHost: localhost\nTransfer-Encoding: chunked\n\n1;a=b\na\n0\n\n",
    "PUT /v1/keys/a HTTP/1.1\nHost: localhost\nTransfer-Encoding: chunked\n\n1\nab\n0\n\n",
    "PUT /v1/keys/a HTTP/1.1\nHost: localhost\nTransfer-Encoding: chunked\n\n0\nTrailer: x\n\n",
  ])
  func rejectsAmbiguousRequestAndClosesConnection(request: String) {
    var server = CodecTestServer()
    let response = server.send(request)
    #expect(response.hasPrefix("HTTP/1.1 400 Bad Request\r\n"), "\(response)")
    #expect(response.contains("Connection: close\r\n"))
    #expect(server.send("GET /livez HTTP/1.1\nHost: localhost\n\n") == "")
    #expect(server.wait(.seconds(1)) == "" && server.isClosed)
    #expect(server.requestCount == 0)
  }

  @Test func rejectsBareLineFeed() {
    var server = CodecTestServer()
    let response = server.send(Array("GET /livez HTTP/1.1\nHost: localhost\r\n\r\n".utf8))
    #expect(response.hasPrefix("HTTP/1.1 400 "))
  }

  // Invariants: I8.
  @Test func rejectsOversizedRequestBeforeItIsComplete() {
    var server = CodecTestServer()
    let field = "X: " + String(repeating: "a", count: 16 << 10)
    #expect(server.send("GET / HTTP/1.1\n" + field).hasPrefix("HTTP/1.1 431 "))
    #expect(server.wait(.seconds(1)) == "" && server.isClosed)

    server = CodecTestServer()
    let head = "PUT /v1/keys/a HTTP/1.1\nHost: localhost\n"
    #expect(
      server.send(head + "Content-Length: \(Request.byteLimit + 1)\n\n").hasPrefix("HTTP/1.1 413 ")
    )

    server = CodecTestServer()
    let length = String(Request.byteLimit + 1, radix: 16)
    let chunk = head + "Transfer-Encoding: chunked\n\n\(length)\n"
    #expect(server.send(chunk).hasPrefix("HTTP/1.1 413 "))
  }

  // Invariants: I11.
  @Test(arguments: [
    ("127.0.0.1:7401", "200 OK"), ("[::1]:7401", "200 OK"), ("LocalHost", "200 OK"),
    ("store.example:80", "200 OK"), ("evil.example", "403 Forbidden"),
    ("127.0.0.1.evil.example", "403 Forbidden"), ("256.0.0.1", "403 Forbidden"),
    ("localhost:x", "400 Bad Request"), ("", "400 Bad Request"),
  ])
  func validatesHostHeader(host: String, status: String) {
    var settings = HTTPConfiguration()
    settings.hosts = ["store.example"]
    var server = CodecTestServer(settings)
    let response = server.send("GET /v1/members HTTP/1.1\nHost: \(host)\n\n")
    #expect(response.hasPrefix("HTTP/1.1 \(status)\r\n"), "\(response)")
  }

  // Invariants: I11.
  @Test(arguments: [false, true], ["http", "https"])
  func rejectsPlaintextOriginOverTLS(isEncrypted: Bool, scheme: String) {
    var server = CodecTestServer()
    server.isEncrypted = isEncrypted
    let status = server.sendRequest("PUT /v1/keys/a", "Origin: \(scheme)://localhost").status
    #expect(status == (isEncrypted && scheme == "http" ? "403 Forbidden" : "200 OK"))
  }
}

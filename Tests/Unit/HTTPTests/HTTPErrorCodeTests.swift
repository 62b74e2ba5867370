import RoostBase
import RoostCodec
import RoostHTTP
import RoostWire
import TestSupport
import Testing

@Suite struct HTTPErrorCodeTests {
  private static let host = " HTTP/1.1\nHost: localhost\n"
  private static let requests: [(code: String, status: Int, head: String)] = [
    ("malformed", 400, "GET /%zz" + host), ("malformed", 400, "GET / HTTP/1.1\n"),
    ("badRequest", 400, "GET /v1/keys/a?color" + host),
    ("invalidIdempotencyKey", 400, "DELETE /v1/locks/a?fence=1" + host + "Idempotency-Key: 7\n"),
    ("notAuthenticated", 401, "GET /v1/keys/a" + host + "Authorization: Basic YTpi\n"),
    ("hostNotAllowed", 403, "GET /v1/status HTTP/1.1\nHost: evil.example\n"),
    ("crossOriginRequest", 403, "GET /v1/status" + host + "Origin: http://evil.example\n"),
    ("pathNotFound", 404, "GET /v2" + host), ("keyNotFound", 404, "GET /v1/keys/a" + host),
    ("leaseNotFound", 404, "GET /v1/leases/x" + host),
    ("methodNotAllowed", 405, "PATCH /v1/keys/a" + host),
    ("methodNotAllowed", 405, "PUT /v1/entries/a" + host + "If-None-Match: *\n"),
    ("pathNotFound", 404, "PUT /v2" + host + "If-None-Match: *\n"),
    ("requestTimeout", 408, "PUT /v1/keys/a" + host + "Content-Length: 1\n"),
    ("tooLarge", 413, "PUT /v1/keys/a" + host + "Content-Length: 99999999\n"),
    ("expectationFailed", 417, "GET /" + host + "Expect: more\n"),
    ("headersTooLarge", 431, "GET /" + String(repeating: "a", count: 20_000) + host),
    ("notImplemented", 501, "BREW /" + host),
    ("httpVersionNotSupported", 505, "GET / HTTP/2.0\n"),
  ]

  private func expect(_ response: String, _ code: String, _ status: Int) throws {
    let end = try #require(response.firstRange(of: "\r\n\r\n"))
    let body = Array(response[end.upperBound...].utf8)
    #expect(response.hasPrefix("HTTP/1.1 \(status) "))
    #expect(response.contains("Content-Length: \(body.count)\r\n"))
    let json = try JSON(decoding: body)
    #expect(json["code"] == .string(code) && json["outcome"] == .string("notExecuted"))
  }

  @Test(arguments: requests.indices) func errorHasStableCode(index: Int) throws {
    let (code, status, head) = Self.requests[index]
    var server = CodecTestServer()
    try expect(server.send(head + "\n") + server.wait(.seconds(31)), code, status)
  }

  @Test func rejectedConnectionGetsStableCode() throws {
    for (reason, status) in [
      (RejectionReason.tooManyConnections, 503), (.tlsRequired, 400),
      (.clientCertificateRequired, 403),
    ] {
      let response = String(decoding: HTTPCodec.rejectionResponse(reason), as: UTF8.self)
      try expect(response, "\(reason)", status)
    }
  }

  @Test func codesDifferFromClusterErrorNames() {
    let names = Set(ErrorCode.allCases.map(\.name))
    #expect(names.isDisjoint(with: HTTPErrorCode.allCases.map(\.rawValue)))
  }
}

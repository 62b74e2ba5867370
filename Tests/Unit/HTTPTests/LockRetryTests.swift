import RoostBase
import RoostCodec
import RoostWire
import TestSupport
import Testing

@Suite struct LockRetryTests {
  private static let key = "Idempotency-Key: " + String(repeating: "a", count: 32)

  private var server = CodecTestServer()

  private mutating func code(_ request: String, _ headers: String...) -> String {
    let body = server.sendRequest(request, headers).body
    guard case .string(let code)? = (try? JSON(decoding: Array(body.utf8)))?["code"] else {
      return body.hasPrefix("{") ? "ok" : "no response"
    }
    return code
  }

  /// A header with a UUIDv7 that was created just now.
  private var timedKey: String {
    let high = UInt64(server.wallTime) << 16 | 0x7000
    return "Idempotency-Key: " + String(hexadecimal: high) + "8000000000000001"
  }

  @Test(arguments: [false, true], [0, 44])
  mutating func retryAfterLongWaitReturnsSameGrant(isTimed: Bool, delay: Int) {
    let request = "POST /v1/locks/a?ttl=60s&wait=200s"
    let key = isTimed ? timedKey : Self.key
    #expect(code("POST /v1/locks/a?ttl=129s") == "ok")
    #expect(code(request, key) == "no response")
    let response = server.wait(.seconds(131))
    #expect(response.contains(#""fence":"2""#))
    server.reconnect()
    server.advanceTime(.seconds(delay))
    let retry = server.sendRequest(request, key)
    #expect(retry.status == "200 OK" && response.hasSuffix(retry.body))
  }

  @Test(arguments: [false, true])
  mutating func retryDuringLongWaitKeepsQueuePosition(isTimed: Bool) {
    let request = "POST /v1/locks/a?ttl=60s&wait=200s"
    let key = isTimed ? timedKey : Self.key
    #expect(code("POST /v1/locks/a?ttl=100s") == "ok")
    #expect(code(request, key) == "no response")
    server.advanceTime(.seconds(90))
    server.resetConnection()
    server.reconnect()
    #expect(code(request, key) == "no response")
    #expect(server.wait(.seconds(12)).contains(#""fence":"2""#))
    #expect(server.sendRequest("GET /v1/locks/a").body.contains(#""waiterCount":0"#))
  }

  @Test mutating func forgottenUUIDv7NeverAcquiresAgain() {
    let request = "POST /v1/locks/a?wait=200s"
    let key = timedKey
    #expect(code(request, key) == "ok")
    for delay in [61, 0, 50, 200] {
      server.reconnect()
      server.advanceTime(.seconds(delay))
      #expect(code(request, key) == "idempotencyKeyExpired")
      #expect(server.sendRequest("GET /v1/locks").body == "{\"locks\":[]}\n")
    }
  }

  @Test(.slow) mutating func everySharedHolderCanRenewAndRelease() {
    for _ in 1...300 { #expect(code("POST /v1/locks/a?shared") == "ok") }
    #expect(code("POST /v1/locks/a") == "lockBusy")
    for token in (1...300).reversed() {
      #expect(code("PUT /v1/locks/a?fence=\(token)") == "ok")
      #expect(code("DELETE /v1/locks/a?fence=\(token)") == "ok")
    }
    #expect(code("POST /v1/locks/a?shared=false") == "ok")
  }

  @Test mutating func fenceAfterRestoreIsStringAndWorksEverywhere() throws {
    server = CodecTestServer.withExtremeValues(isRestored: true)
    let grant = try JSON(decoding: Array(server.sendRequest("POST /v1/locks/a").body.utf8))
    let token = try #require(grant["fence"]?.unsigned)
    #expect(token > 1 << 40 && grant["fence"] == .string("\(token)"))
    let quoted = "\"fence\":\"\(token)\""
    for request in ["GET /v1/locks/a", "GET /v1/locks", "PUT /v1/locks/a?fence=\(token)"] {
      #expect(server.sendRequest(request).body.contains(quoted), "\(request)")
    }
    #expect(code("PUT /v1/keys/k?lock=a&fence=\(token)") == "ok")
    #expect(code("PUT /v1/keys/k?lock=a&fence=\(token + 1)") == "fenced")
    let body = #"{"if":[{"check":"lock","lock":"a","fence":"\#(token)"}]}"#
    let check = server.sendRequest("POST /v1/txn", body: body)
    #expect(check.body.contains(#""succeeded":true"#))
    #expect(server.sendRequest("DELETE /v1/locks/a?fence=\(token)").body.contains(quoted))
  }

  @Test mutating func pollRenewsSessionEvenIfItsFirstTimerEndsIt() {
    let request = "POST /v1/locks/a?ttl=2s&wait=1h&poll"
    #expect(code("POST /v1/locks/a?ttl=100s") == "ok")
    for _ in 0..<10 {
      #expect(code(request, Self.key) == "no response")
      // Slow commits have used up the poll's time before any timer fires.
      server.now = server.now.advanced(by: .milliseconds(600))
      let response = server.wait(.milliseconds(1))
      #expect(response.contains("stillWaiting"), "\(response)")
    }
  }

  /// Resending a request restarts the server's retries, which would then multiply and never end.
  @Test mutating func waiterDoesNotResendWhileServerRetries() {
    #expect(code("POST /v1/locks/a?ttl=100s") == "ok")
    #expect(code("POST /v1/locks/a?wait=1h") == "no response")
    server.dropsRequests = true
    server.advanceTime(.seconds(3))
    #expect(server.codec.nextDeadline > server.now.advanced(by: .seconds(5)))
  }

  @Test mutating func interruptedWaitHasUnknownOutcome() {
    #expect(code("POST /v1/locks/a?ttl=100s") == "ok")
    #expect(code("POST /v1/locks/a?wait=1h") == "no response")
    server.failure = .noQuorum
    let response = server.wait(.seconds(3))
    #expect(response.contains(#""code":"noQuorum","outcome":"unknown""#))
  }
}

import RoostBase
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

  @Test mutating func retriedReleaseLeavesNextHolderAlone() {
    #expect(code("POST /v1/locks/a") == "ok")
    let first = server.sendRequest("DELETE /v1/locks/a?token=1", Self.key)
    #expect(code("POST /v1/locks/a") == "ok")
    #expect(first.status == "200 OK")
    #expect(server.sendRequest("DELETE /v1/locks/a?token=1", Self.key) == first)
    #expect(code("DELETE /v1/locks/a?token=1") == "lockNotHeld")
    #expect(code("PUT /v1/locks/a?token=2") == "ok")
  }

  @Test(arguments: ["POST /v1/locks/a?ttl=10s", "PUT /v1/locks/a?token=1"])
  mutating func retryRestartsTTLAndFailsOnceLockIsLost(request: String) {
    if request.hasPrefix("PUT") { #expect(code("POST /v1/locks/a?ttl=10s") == "ok") }
    for _ in 0..<3 {
      #expect(code(request, Self.key) == "ok")
      server.advanceTime(.seconds(8))
    }
    #expect(code("POST /v1/locks/a") == "lockBusy")
    server.advanceTime(.seconds(3))
    #expect(code(request, Self.key) == "lockNotHeld")
  }

  @Test mutating func retriedAcquireDoesNotReportRevokedGrant() {
    #expect(code("POST /v1/locks/a", Self.key) == "ok")
    #expect(code("DELETE /v1/locks/a?force") == "ok")
    #expect(code("POST /v1/locks/a", Self.key) == "lockNotHeld")
  }

  @Test mutating func retriedFailedAcquireNeverTakesLock() {
    #expect(code("POST /v1/locks/a?label=first") == "ok")
    let first = server.sendRequest("POST /v1/locks/a", Self.key)
    #expect(first.body.contains("lockBusy") && first.body.contains(#""holders":["first"]"#))
    #expect(server.sendRequest("POST /v1/locks/a", Self.key) == first)
    #expect(code("DELETE /v1/locks/a?token=1") == "ok")
    #expect(code("POST /v1/locks/a", Self.key) == "lockNotHeld")
    #expect(server.sendRequest("GET /v1/locks").body == "{\"locks\":[]}\n")
  }

  /// Another attempt may have received the grant, so closing the session could release its lock.
  @Test mutating func transientFailureKeepsSessionOfOtherAttempts() {
    #expect(code("POST /v1/locks/a") == "ok")
    #expect(code("POST /v1/locks/a?wait=9s", Self.key) == "no response")
    server.advanceTime(.milliseconds(10))
    server.failures[.acquire] = .noQuorum
    #expect(server.wait(.seconds(2)).contains(#""code":"noQuorum","done":"maybe""#))
    #expect(server.sendRequest("GET /v1/locks/a").body.contains(#""waiting":1"#))
  }

  /// A header with a UUIDv7 that was created just now.
  private var timedKey: String {
    let high = UInt64(server.wallTime) << 16 | 0x7000
    return "Idempotency-Key: " + String(hexadecimal: high) + "8000000000000001"
  }

  @Test(arguments: [false, true], [0, 44])
  mutating func retryAfterLongWaitReturnsSameGrant(isTimed: Bool, delay: Int) {
    let (request, key) = ("POST /v1/locks/a?ttl=60s&wait=200s", isTimed ? timedKey : Self.key)
    #expect(code("POST /v1/locks/a?ttl=129s") == "ok")
    #expect(code(request, key) == "no response")
    let response = server.wait(.seconds(131))
    #expect(response.contains(#""token":"2""#))
    server.reconnect()
    server.advanceTime(.seconds(delay))
    let retry = server.sendRequest(request, key)
    #expect(retry.status == "200 OK" && response.hasSuffix(retry.body))
  }

  @Test(arguments: [false, true])
  mutating func retryDuringLongWaitKeepsQueuePosition(isTimed: Bool) {
    let (request, key) = ("POST /v1/locks/a?ttl=60s&wait=200s", isTimed ? timedKey : Self.key)
    #expect(code("POST /v1/locks/a?ttl=100s") == "ok")
    #expect(code(request, key) == "no response")
    server.advanceTime(.seconds(90))
    server.resetConnection()
    server.reconnect()
    #expect(code(request, key) == "no response")
    #expect(server.wait(.seconds(12)).contains(#""token":"2""#))
    #expect(server.sendRequest("GET /v1/locks/a").body.contains(#""waiting":0"#))
  }

  @Test mutating func forgottenUUIDv7NeverAcquiresAgain() {
    let (request, key) = ("POST /v1/locks/a?wait=200s", timedKey)
    #expect(code(request, key) == "ok")
    for delay in [61, 0, 50, 200] {
      server.reconnect()
      server.advanceTime(.seconds(delay))
      #expect(code(request, key) == "idempotencyKeyExpired")
      #expect(server.sendRequest("GET /v1/locks").body == "{\"locks\":[]}\n")
    }
  }

  @Test(arguments: [false, true])
  mutating func disconnectLeavesQueueUnlessRequestHasKey(hasKey: Bool) {
    server.enableAuth(rules: ["lock a"])
    let (root, app) = ("Authorization: Bearer root", "Authorization: Bearer app")
    #expect(code("POST /v1/locks/a?ttl=1h", root) == "ok")
    let headers = hasKey ? [app, Self.key] : [app]
    #expect(server.sendRequest("POST /v1/locks/a?ttl=10s&wait=1h", headers).status.isEmpty)
    server.resetConnection()
    server.reconnect()
    #expect(server.sendRequest("GET /v1/locks/a", root).body.contains(#""waiting":1"#) == hasKey)
    server.advanceTime(.seconds(11))
    #expect(server.sendRequest("GET /v1/locks/a", root).body.contains(#""waiting":0"#))
  }

  @Test mutating func forceReleaseReportsFreeLock() {
    let (status, body) = server.sendRequest("DELETE /v1/locks/a?force")
    #expect(status == "409 Conflict")
    #expect(body.contains(#""lock is not held by anyone","code":"lockNotHeld""#))
  }

  @Test mutating func everySharedHolderCanRenewAndRelease() {
    for _ in 1...300 { #expect(code("POST /v1/locks/a?shared") == "ok") }
    #expect(code("POST /v1/locks/a") == "lockBusy")
    for token in (1...300).reversed() {
      #expect(code("PUT /v1/locks/a?token=\(token)") == "ok")
      #expect(code("DELETE /v1/locks/a?token=\(token)") == "ok")
    }
    #expect(code("POST /v1/locks/a?shared=false") == "ok")
  }

  @Test mutating func semaphoreLimitsPermits() {
    #expect(code("POST /v1/locks/a?permits=2/3") == "ok")
    #expect(code("POST /v1/locks/a?permits=2/3") == "lockBusy")
    #expect(code("POST /v1/locks/a?permits=1/4") == "lockModeMismatch")
    #expect(code("POST /v1/locks/a?permits=1%2F3") == "ok")
    #expect(code("DELETE /v1/locks/a?token=1") == "ok")
    #expect(code("POST /v1/locks/a?permits=2/3") == "ok")
    #expect(code("POST /v1/locks/b?permits=4294967295/4294967295") == "ok")
    for permits in ["", "3", "0/3", "4/3", "1/", "1/2/3", "1/4294967296", "1/3&shared"] {
      #expect(code("POST /v1/locks/c?permits=\(permits)") == "badRequest", "\(permits)")
    }
  }

  @Test mutating func onlyHolderCanRenewOrRelease() {
    server.enableAuth(rules: ["lock a"])
    let (root, app) = ("Authorization: Bearer root", "Authorization: Bearer app")
    #expect(code("POST /v1/locks/a?shared", root) == "ok")
    #expect(code("POST /v1/locks/a?shared", app) == "ok")
    for method in ["PUT", "DELETE"] {
      #expect(code("\(method) /v1/locks/a?token=1", app) == "permissionDenied")
      #expect(code("\(method) /v1/locks/ab?token=2", app) == "lockNotHeld")
      #expect(code("\(method) /v1/locks/a?token=2", app) == "ok")
    }
  }

  @Test mutating func tokenAbove2To53IsStringAndWorksEverywhere() throws {
    server = CodecTestServer.withExtremeValues(isRestored: true)
    let grant = try JSON(decoding: Array(server.sendRequest("POST /v1/locks/a").body.utf8))
    let token = try #require(grant["token"]?.unsigned)
    #expect(token > 1 << 53 && grant["token"] == .string("\(token)"))
    let quoted = "\"token\":\"\(token)\""
    for request in ["GET /v1/locks/a", "GET /v1/locks", "PUT /v1/locks/a?token=\(token)"] {
      #expect(server.sendRequest(request).body.contains(quoted), "\(request)")
    }
    #expect(code("PUT /v1/keys/k?lock=a&token=\(token)") == "ok")
    #expect(code("PUT /v1/keys/k?lock=a&token=\(token + 1)") == "fenced")
    let check = server.sendRequest("POST /v1/txn", body: #"{"if":[["held","a","\#(token)"]]}"#)
    #expect(check.body.contains(#""succeeded":true"#))
    #expect(server.sendRequest("DELETE /v1/locks/a?token=\(token)").body.contains(quoted))
  }
}

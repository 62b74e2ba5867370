import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

@Suite struct IdempotencyKeyTests {
  private static let key = "Idempotency-Key: 3f2b8c1e-6d4a-4f0b-9c57-0a1b2c3d4e5f"
  private static let increment = #"{"then":[{"op":"increment","key":"count","amount":1}]}"#

  /// Writes that succeed on `withExtremeValues` and differ in one part, as `target|header|body`.
  private static let writes = [
    "PUT /v1/keys/a||1", "PUT /v1/keys/b||1", "PUT /v1/keys/a||2", "PUT /v1/keys/a1||",
    "PUT /v1/keys/a?ttl=500s||1", "PUT /v1/keys/a?ttl=600s||1", "PUT /v1/keys/a|If-Match: *|1",
    "PUT /v1/keys/b|If-None-Match: *|1", "PUT /v1/keys/a?lock=held&fence=1||1",
    "PUT /v1/keys/a||12345678a", "PUT /v1/keys/a||22345678a", "DELETE /v1/keys/a||1",
    "POST /v1/txn||" + increment, #"POST /v1/txn||{"then":[{"op":"get","key":"a"}]}"#,
    "POST /v1/leases?ttl=500s||", "PUT /v1/leases/\(UInt64.max)||",
    "DELETE /v1/leases/\(UInt64.max)||", "POST /v1/locks/a?ttl=500s||",
    "POST /v1/locks/b?ttl=500s||", "POST /v1/locks/a?ttl=500s&shared||",
    "POST /v1/locks/a?ttl=500s&permits=1/2||", "PUT /v1/locks/held?fence=1||",
    "DELETE /v1/locks/held?fence=1||", "DELETE /v1/holders/held||",
  ]

  private func send(
    _ write: String,
    to server: inout CodecTestServer
  ) -> (status: String, body: String) {
    let parts = write.split(separator: "|", omittingEmptySubsequences: false).map(String.init)
    return server.sendRequest(
      parts[0],
      [Self.key, parts[1]].filter { !$0.isEmpty },
      body: parts[2]
    )
  }

  /// Returns a header with a UUIDv7 that was created at the given Unix time in milliseconds.
  private func timedKey(_ time: Int64) -> String {
    "Idempotency-Key: " + String(hexadecimal: UInt64(time) << 16 | 0x7000) + "8000000000000001"
  }

  // Invariants: E3.
  @Test(arguments: writes) func retryReturnsFirstResponseAndReuseIsRejected(first: String) {
    var server = CodecTestServer.withExtremeValues(isRestored: false)
    let response = send(first, to: &server)
    #expect(response.status == "200 OK")
    let revision = server.state.revision
    for second in Self.writes where second != first {
      let (status, body) = send(second, to: &server)
      #expect(status == "422 Unprocessable Content", "\(second)")
      #expect(body.contains(#""code":"idempotencyKeyReused","outcome":"notExecuted""#))
    }
    server.advanceTime(.seconds(44))
    server.reconnect()
    #expect(send(first, to: &server) == response)
    #expect(server.state.revision == revision)
  }

  /// A node receives the retry at the end of the window, and it takes `delay` to reach the log.
  @Test(arguments: [14, 16, 44]) func delayedRetryWithRandomKeyRunsOnce(delay: Int) {
    var server = CodecTestServer()
    let first = server.sendRequest("POST /v1/txn", Self.key, body: Self.increment)
    server.advanceTime(.seconds(45 + delay))
    server.clusterTimeLag = .seconds(delay)
    let retry = server.sendRequest("POST /v1/txn", Self.key, body: Self.increment)
    #expect(delay < 15 ? retry == first : retry.body.contains(#""outcome":"unknown""#))
    #expect(server.sendRequest("GET /v1/keys/count").body == "1")
  }

  @Test(arguments: [-5000, 0, 45_000] as [Int64])
  func uuidV7RunsOnceWheneverItIsRetried(age: Int64) {
    for delay in [1, 40, 50, 51, 59, 61, 100] {
      var server = CodecTestServer()
      let key = timedKey(server.wallTime - age)
      let first = server.sendRequest("POST /v1/txn", key, body: Self.increment)
      #expect(first.status == "200 OK")
      server.advanceTime(.seconds(delay))
      let retry = server.sendRequest("POST /v1/txn", key, body: Self.increment)
      if age + Int64(delay) * 1000 <= 45_000 {
        #expect(retry == first)
      } else {
        #expect(retry.status.hasPrefix("422"))
        #expect(retry.body.contains(#""code":"idempotencyKeyExpired","outcome":"unknown""#))
      }
      #expect(server.sendRequest("GET /v1/keys/count").body == "1")
    }
  }

  @Test(arguments: [(45_001, "Expired"), (-5001, "InFuture"), (-1 << 47, "InFuture")])
  func rejectsUUIDv7OutsideWindow(age: Int, reason: String) {
    var server = CodecTestServer()
    let response = server.sendRequest("PUT /v1/keys/a", timedKey(server.wallTime - Int64(age)))
    #expect(response.status.hasPrefix("422") && response.body.contains("idempotencyKey" + reason))
    #expect(response.body.contains(#""unixTimeSeconds":\#(server.wallTime / 1000)}"#))
    #expect(server.requestCount == 0)
  }

  @Test func deduplicatesLargestValue() {
    var server = CodecTestServer()
    let value = String(repeating: "v", count: CommandLimits.valueByteCount - 1)
    let target = "PUT /v1/keys/" + String(repeating: "k", count: CommandLimits.keyByteCount)
    #expect(server.sendRequest(target, Self.key, body: value + "a").status == "200 OK")
    #expect(server.sendRequest(target, Self.key, body: value + "b").status.hasPrefix("422"))
  }
}

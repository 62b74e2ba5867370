import TestSupport
import Testing

@Suite struct LockRetryTests {
  @Test func forcedReleaseSucceedsWithIdempotencyKeyFromAnotherLock() {
    var server = CodecTestServer()
    let header = "Idempotency-Key: " + String(repeating: "a", count: 32)
    for lock in ["first", "second"] {
      #expect(server.sendRequest("POST /v1/locks/\(lock)").status == "200 OK")
      _ = server.send("DELETE /v1/locks/\(lock)?force HTTP/1.1\nHost: localhost\n\(header)\n\n")
      #expect(server.sendRequest("GET /v1/locks/\(lock)").body.contains("\"held\":0"))
    }
  }

  @Test(arguments: ["other", "mine"])
  func reusedIdempotencyKeyDoesNotGrantAnotherLockOrMode(lock: String) {
    var server = CodecTestServer()
    func acquire(_ target: String, key: Character) -> Substring {
      let header = "Idempotency-Key: " + String(repeating: key, count: 32)
      return server.send("POST /v1/locks/\(target) HTTP/1.1\nHost: localhost\n\(header)\n\n")
        .prefix(12)
    }
    #expect(acquire("mine?shared", key: "a") == "HTTP/1.1 200")
    for _ in 0..<2 { #expect(acquire("other", key: "b") == "HTTP/1.1 200") }
    #expect(acquire(lock, key: "a") == "HTTP/1.1 409")
  }
}

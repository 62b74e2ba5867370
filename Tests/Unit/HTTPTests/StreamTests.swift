import RoostBase
import RoostWire
import TestSupport
import Testing

/// Responses that go on: watches, and how the cluster is.
@Suite struct StreamTests {
  private static func watch(_ path: String, _ fields: String = "") -> String {
    "GET /v1/watch/\(path) HTTP/1.1\nHost: localhost\n\(fields)\n"
  }

  @Test func aWatchTellsEveryChangeWithItsRevision() {
    var server = LoneServer()
    server.put("orders/1", "old")
    let head = server.send(Self.watch("orders/"))
    #expect(head.contains("Content-Type: text/event-stream\r\n"))
    #expect(head.hasSuffix("\r\n\r\nid: 1\n\n"))
    server.put("orders/1", "paid")
    server.put("other", "x")
    let news = server.wait(.milliseconds(1))
    #expect(
      news.contains(
        """
        data: {"change":"put","key":"orders/1","value":"paid","revision":2,"version":2}
        id: 2


        """
      )
    )
    #expect(!news.contains("other"))
  }

  @Test func whoComesBackGoesOnWhereItStopped() {
    var server = LoneServer()
    for value in ["a", "b", "c"] { server.put("k", value) }
    var again = server
    let all = server.send(Self.watch("?from=1")) + server.wait(.milliseconds(1))
    #expect(all.contains("\"value\":\"a\"") && all.contains("\"value\":\"c\""))
    let rest = again.send(Self.watch("", "Last-Event-ID: 2\n")) + again.wait(.milliseconds(1))
    #expect(!rest.contains("\"value\":\"b\"") && rest.contains("\"value\":\"c\""))
  }

  @Test func aWatchWhoseHistoryIsGoneIsRefused() {
    var server = LoneServer()
    server.failure = .compacted
    #expect(server.send(Self.watch("?from=1")).hasPrefix("HTTP/1.1 410 Gone\r\n"))
  }

  @Test func theLivePageIsToldFourTimesASecond() throws {
    var server = LoneServer()
    let first = server.send("GET /v1/live HTTP/1.1\nHost: localhost\n\n")
    #expect(first.contains("data: {\"state\":\"ok\",\"verdict\":\"All three nodes agree. Any one"))
    let lines = server.wait(.milliseconds(1001)).split(separator: "\n\n")
    #expect(lines.count == 4)
    let line = try JSON(decoding: Array(try #require(lines.first).dropFirst(6).utf8))
    #expect(line["pace"]?["writes"]?.unsigned == 0)
    // A client that does not read is told no more than it can take.
    #expect(!server.isClosed)
  }

  @Test func aReplyThatNeverComesIsAskedForAgain() {
    var server = LoneServer()
    server.isSilent = true
    _ = server.send("GET /v1/live HTTP/1.1\nHost: localhost\n\n")
    #expect(server.wait(.seconds(1)) == "")
    server.isSilent = false
    #expect(server.wait(.seconds(2)).contains("\r\n\r\nevent: past\ndata: [{"))
  }
}

/// `/v1/locks`, with sessions that the codec opens and renews.
@Suite struct LockEndpointTests {
  private static func token(_ body: String) throws -> UInt64 {
    try #require(try JSON(decoding: Array(body.utf8))["token"]?.unsigned, "\(body)")
  }

  @Test func aLockIsTakenRenewedAndGivenBack() throws {
    var server = LoneServer()
    let grant = server.ask("POST /v1/locks/deploy?ttl=10s&label=ci")
    #expect(grant.status == "200 OK")
    let token = try Self.token(grant.body)
    let busy = server.ask("POST /v1/locks/deploy")
    #expect(busy.status == "409 Conflict")
    #expect(
      busy.body.contains("\"code\":\"lockBusy\"") && busy.body.contains("\"holders\":[\"ci\"]")
    )
    _ = server.wait(.seconds(8))
    #expect(server.ask("PUT /v1/locks/deploy?token=\(token)").status == "200 OK")
    _ = server.wait(.seconds(8))
    let guarded = "PUT /v1/keys/a?lock=deploy&token=\(token)"
    #expect(server.ask(guarded, body: "x").status == "200 OK")
    #expect(server.ask("DELETE /v1/locks/deploy?token=\(token)").status == "200 OK")
    #expect(server.ask(guarded, body: "y").status == "409 Conflict")
    #expect(server.ask("DELETE /v1/locks/deploy?token=\(token)").status == "409 Conflict")
    #expect(server.ask("GET /v1/locks").body == "{\"locks\":[]}\n")
    #expect(server.ask("GET /v1/sessions").body == "{\"sessions\":[]}\n")
  }

  @Test func whoDoesNotRenewLosesTheLock() throws {
    var server = LoneServer()
    let token = try Self.token(server.ask("POST /v1/locks/deploy?ttl=1s").body)
    _ = server.wait(.milliseconds(1100))
    #expect(server.ask("PUT /v1/locks/deploy?token=\(token)").status == "409 Conflict")
    #expect(server.ask("POST /v1/locks/deploy").status == "200 OK")
  }

  @Test func whoWaitsGetsTheLockWhenItIsFree() throws {
    var server = LoneServer()
    _ = server.ask("POST /v1/locks/deploy?ttl=3s")
    // It waits longer than its own session lives without renewal.
    #expect(server.ask("POST /v1/locks/deploy?ttl=1s&wait=10s").status == "")
    #expect(server.wait(.milliseconds(2900)) == "")
    #expect(server.wait(.milliseconds(200)).contains("\"token\":"))
  }

  @Test func whoWaitsInVainIsToldWhoHasIt() {
    var server = LoneServer()
    _ = server.ask("POST /v1/locks/deploy?ttl=1m&label=nightly")
    #expect(server.ask("POST /v1/locks/deploy?wait=2s").status == "")
    let answer = server.wait(.milliseconds(2100))
    #expect(answer.hasPrefix("HTTP/1.1 409 ") && answer.contains("\"holders\":[\"nightly\"]"))
    #expect(server.ask("DELETE /v1/locks/deploy?force").status == "200 OK")
    #expect(server.ask("POST /v1/locks/deploy").status == "200 OK")
  }

  @Test func aRepeatedRequestGetsTheSameGrant() throws {
    var server = LoneServer()
    let key = "Idempotency-Key: 6ba7b8109dad11d180b400c04fd430c8"
    let grant = server.ask("POST /v1/locks/deploy", key)
    #expect(server.ask("POST /v1/locks/deploy", key) == grant)
    let list = server.ask("GET /v1/locks").body
    #expect(list.contains("\"held\":1,\"waiting\":0"))
  }
}

import RoostBase
import RoostWire
import TestSupport
import Testing

/// Tests the server-sent event streams for watches and live cluster status.
@Suite struct StreamTests {
  private static func watchRequest(_ path: String, _ headers: String = "") -> String {
    "GET /v1/watch/\(path) HTTP/1.1\nHost: localhost\n\(headers)\n"
  }

  @Test func watchStreamsChangesWithRevisions() {
    var server = CodecTestServer()
    server.put("orders/1", "old")
    let head = server.send(Self.watchRequest("orders/"))
    #expect(head.contains("Content-Type: text/event-stream\r\n"))
    #expect(head.hasSuffix("\r\n\r\nid: 1\n\n"))
    server.put("orders/1", "paid")
    server.put("other", "x")
    let events = server.wait(.milliseconds(1))
    #expect(
      events.contains(
        """
        data: {"change":"put","key":"orders/1","value":"paid","revision":2,"version":2}
        id: 2


        """
      )
    )
    #expect(!events.contains("other"))
  }

  @Test func watchResumesFromLastEventID() {
    var server = CodecTestServer()
    for value in ["a", "b", "c"] { server.put("k", value) }
    var serverCopy = server
    let allEvents = server.send(Self.watchRequest("?from=1")) + server.wait(.milliseconds(1))
    #expect(allEvents.contains("\"value\":\"a\"") && allEvents.contains("\"value\":\"c\""))
    let resumedEvents =
      serverCopy.send(Self.watchRequest("", "Last-Event-ID: 2\n"))
      + serverCopy.wait(.milliseconds(1))
    #expect(!resumedEvents.contains("\"value\":\"b\"") && resumedEvents.contains("\"value\":\"c\""))
  }

  @Test func watchFromCompactedRevisionReturns410() {
    var server = CodecTestServer()
    server.failure = .compacted
    #expect(server.send(Self.watchRequest("?from=1")).hasPrefix("HTTP/1.1 410 Gone\r\n"))
  }

  @Test func liveStreamSendsFourUpdatesPerSecond() throws {
    var server = CodecTestServer()
    let first = server.send("GET /v1/live HTTP/1.1\nHost: localhost\n\n")
    #expect(
      first.contains(
        "data: {\"state\":\"ok\",\"verdict\":\"All three nodes agree. The cluster can lose one"
      )
    )
    let lines = server.wait(.milliseconds(1001)).split(separator: "\n\n")
    #expect(lines.count == 4)
    let line = try JSON(decoding: Array(try #require(lines.first).dropFirst(6).utf8))
    #expect(line["pace"]?["writes"]?.unsigned == 0)
    // The stream stays open between updates.
    #expect(!server.isClosed)
  }

  @Test func liveStreamRetriesStatusRequestAfterLostReply() {
    var server = CodecTestServer()
    server.dropsRequests = true
    _ = server.send("GET /v1/live HTTP/1.1\nHost: localhost\n\n")
    #expect(server.wait(.seconds(1)) == "")
    server.dropsRequests = false
    #expect(server.wait(.seconds(2)).contains("\r\n\r\nevent: past\ndata: [{"))
  }
}

/// Tests `/v1/locks`, where the codec opens and renews sessions on the client's behalf.
@Suite struct LockEndpointTests {
  private static func token(_ body: String) throws -> UInt64 {
    try #require(try JSON(decoding: Array(body.utf8))["token"]?.unsigned, "\(body)")
  }

  @Test func acquiresRenewsAndReleasesLock() throws {
    var server = CodecTestServer()
    let grant = server.sendRequest("POST /v1/locks/deploy?ttl=10s&label=ci")
    #expect(grant.status == "200 OK")
    let token = try Self.token(grant.body)
    let busy = server.sendRequest("POST /v1/locks/deploy")
    #expect(busy.status == "409 Conflict")
    #expect(
      busy.body.contains("\"code\":\"lockBusy\"") && busy.body.contains("\"holders\":[\"ci\"]")
    )
    _ = server.wait(.seconds(8))
    #expect(server.sendRequest("PUT /v1/locks/deploy?token=\(token)").status == "200 OK")
    _ = server.wait(.seconds(8))
    let fencedPut = "PUT /v1/keys/a?lock=deploy&token=\(token)"
    #expect(server.sendRequest(fencedPut, body: "x").status == "200 OK")
    #expect(server.sendRequest("DELETE /v1/locks/deploy?token=\(token)").status == "200 OK")
    #expect(server.sendRequest(fencedPut, body: "y").status == "409 Conflict")
    #expect(server.sendRequest("DELETE /v1/locks/deploy?token=\(token)").status == "409 Conflict")
    #expect(server.sendRequest("GET /v1/locks").body == "{\"locks\":[]}\n")
    #expect(server.sendRequest("GET /v1/sessions").body == "{\"sessions\":[]}\n")
  }

  @Test func lockExpiresWithoutRenewal() throws {
    var server = CodecTestServer()
    let token = try Self.token(server.sendRequest("POST /v1/locks/deploy?ttl=1s").body)
    _ = server.wait(.milliseconds(1100))
    #expect(server.sendRequest("PUT /v1/locks/deploy?token=\(token)").status == "409 Conflict")
    #expect(server.sendRequest("POST /v1/locks/deploy").status == "200 OK")
  }

  @Test func waiterAcquiresLockAfterHolderExpires() throws {
    var server = CodecTestServer()
    _ = server.sendRequest("POST /v1/locks/deploy?ttl=3s")
    // The wait exceeds the waiter's TTL, so the codec must renew its session.
    #expect(server.sendRequest("POST /v1/locks/deploy?ttl=1s&wait=10s").status == "")
    #expect(server.wait(.milliseconds(2900)) == "")
    #expect(server.wait(.milliseconds(200)).contains("\"token\":"))
  }

  @Test func waitTimeoutReportsCurrentHolder() {
    var server = CodecTestServer()
    _ = server.sendRequest("POST /v1/locks/deploy?ttl=1m&label=nightly")
    #expect(server.sendRequest("POST /v1/locks/deploy?wait=2s").status == "")
    let response = server.wait(.milliseconds(2100))
    #expect(response.hasPrefix("HTTP/1.1 409 ") && response.contains("\"holders\":[\"nightly\"]"))
    #expect(server.sendRequest("DELETE /v1/locks/deploy?force").status == "200 OK")
    #expect(server.sendRequest("POST /v1/locks/deploy").status == "200 OK")
  }

  @Test func retriedAcquireReturnsSameGrant() throws {
    var server = CodecTestServer()
    let key = "Idempotency-Key: 6ba7b8109dad11d180b400c04fd430c8"
    let grant = server.sendRequest("POST /v1/locks/deploy", key)
    #expect(server.sendRequest("POST /v1/locks/deploy", key) == grant)
    let list = server.sendRequest("GET /v1/locks").body
    #expect(list.contains("\"held\":1,\"waiting\":0"))
  }
}

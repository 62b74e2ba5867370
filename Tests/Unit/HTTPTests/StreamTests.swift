import RoostBase
import RoostWire
import TestSupport
import Testing

/// Tests the server-sent event stream of live cluster status.
@Suite struct StreamTests {
  @Test func liveStreamSendsFourUpdatesPerSecond() throws {
    var server = CodecTestServer()
    let first = server.send("GET /v1/live HTTP/1.1\nHost: localhost\n\n")
    #expect(
      first.contains(
        "data: {\"state\":\"ok\",\"summary\":\"All three nodes agree."
      )
    )
    let lines = server.wait(.milliseconds(1001)).split(separator: "\n\n")
    #expect(lines.count == 4)
    let line = try JSON(decoding: Array(try #require(lines.first).dropFirst(6).utf8))
    #expect(line["rates"]?["writesPerSecond"]?.unsigned == 0)
    // The stream stays open between updates.
    #expect(!server.isClosed)
  }

  @Test func liveStreamRetriesStatusRequestAfterLostReply() {
    var server = CodecTestServer()
    server.dropsRequests = true
    _ = server.send("GET /v1/live HTTP/1.1\nHost: localhost\n\n")
    #expect(server.wait(.seconds(1)) == "")
    server.dropsRequests = false
    #expect(server.wait(.seconds(2)).contains("\r\n\r\nevent: history\ndata: {\"nodes\":[{"))
  }
}

import RoostBase
import RoostWire
import TestSupport
import Testing

/// Tests `/v1/keys` and `/v1/txn` against a real state machine.
@Suite struct KeyEndpointTests {
  @Test func putsGetsAndDeletesKey() {
    var server = CodecTestServer()
    let put = server.sendRequest("PUT /v1/keys/orders/17", body: "paid")
    #expect(put == ("200 OK", "{\"revision\":1,\"version\":1}\n"))
    #expect(server.sendRequest("GET /v1/keys/orders/17") == ("200 OK", "paid"))
    let json = server.sendRequest("GET /v1/keys/orders/17?json").body
    #expect(
      json
        == "{\"key\":\"orders/17\",\"value\":\"paid\",\"size\":4,\"revision\":1,\"created\":1,\"version\":1}\n"
    )
    #expect(server.sendRequest("PUT /v1/keys/orders/17", body: "sent").status == "200 OK")
    #expect(server.sendRequest("GET /v1/keys/orders/17?at=1").body == "paid")
    #expect(
      server.sendRequest("DELETE /v1/keys/orders/17").body == "{\"revision\":3,\"deleted\":1}\n"
    )
    #expect(server.sendRequest("GET /v1/keys/orders/17").status == "404 Not Found")
  }

  @Test func etagIdentifiesKeyRevision() {
    var server = CodecTestServer()
    _ = server.sendRequest("PUT /v1/keys/a", body: "1")
    let head = server.send("GET /v1/keys/a HTTP/1.1\nHost: localhost\n\n")
    #expect(head.contains("ETag: \"1\"\r\n") && head.contains("Roost-Version: 1\r\n"))
    #expect(
      server.sendRequest("GET /v1/keys/a", "If-None-Match: \"1\"").status == "304 Not Modified"
    )
    _ = server.sendRequest("DELETE /v1/keys/a")
    _ = server.sendRequest("PUT /v1/keys/a", body: "2")
    // The recreated key is at version 1 again, but the old ETag must not match it.
    let staleWrite = server.sendRequest("PUT /v1/keys/a", "If-Match: \"1\"", body: "3")
    #expect(staleWrite.status == "412 Precondition Failed")
    #expect(staleWrite.body.contains("\"done\":\"no\",\"revision\":3}"))
    #expect(server.sendRequest("PUT /v1/keys/a", "If-Match: \"3\"", body: "3").status == "200 OK")
    #expect(server.sendRequest("PUT /v1/keys/a", "If-Match: 2", body: "4").status == "200 OK")
    #expect(
      server.sendRequest("PUT /v1/keys/a", "If-None-Match: *", body: "5").status.hasPrefix("412")
    )
    #expect(server.sendRequest("DELETE /v1/keys/b", "If-Match: *").status.hasPrefix("412"))
  }

  @Test func deletesKeyOnTTLExpiryOrLeaseRevocation() {
    var server = CodecTestServer()
    #expect(server.sendRequest("PUT /v1/keys/a?ttl=1.5s", body: "1").status == "200 OK")
    _ = server.wait(.milliseconds(1400))
    #expect(server.sendRequest("GET /v1/keys/a").status == "200 OK")
    _ = server.wait(.milliseconds(200))
    #expect(server.sendRequest("GET /v1/keys/a").status == "404 Not Found")
    let lease = server.sendRequest("POST /v1/leases?ttl=1m").body
    let id = lease.split(separator: "\"")[3]
    #expect(server.sendRequest("PUT /v1/keys/b?lease=\(id)", body: "1").status == "200 OK")
    #expect(server.sendRequest("GET /v1/leases/\(id)").body.contains("\"keys\":[\"b\"]"))
    #expect(server.sendRequest("PUT /v1/leases/\(id)").status == "200 OK")
    #expect(server.sendRequest("DELETE /v1/leases/\(id)").status == "200 OK")
    #expect(server.sendRequest("GET /v1/keys/b").status == "404 Not Found")
    #expect(server.sendRequest("PUT /v1/leases/\(id)").status == "404 Not Found")
  }

  @Test(arguments: [
    "PUT /v1/keys/a?tll=30s", "PUT /v1/keys/a?ttl=soon", "PUT /v1/keys/a?ttl=1s&ttl=2s",
    "PUT /v1/keys/a?ttl=1s&lease=1", "PUT /v1/keys/a?lock=b", "GET /v1/keys/",
    "GET /v1/keys/a?json=1",
    "GET /v1/keys/a?list&limit=0", "GET /v1/keys/a?at=x",
  ])
  func rejectsInvalidParametersWithoutSideEffects(line: String) {
    var server = CodecTestServer()
    let response = server.sendRequest(line)
    #expect(response.status == "400 Bad Request")
    #expect(response.body.contains("\"done\":\"no\""))
    #expect(server.requestCount == 0 && !server.isClosed)
  }

  // Invariants: I11.
  @Test func neverServesValueAsHTML() {
    var server = CodecTestServer()
    _ = server.sendRequest("PUT /v1/keys/a", body: "<script>alert(1)</script>")
    let response = server.send("GET /v1/keys/a HTTP/1.1\nHost: localhost\n\n")
    #expect(response.contains("Content-Type: text/plain; charset=utf-8\r\n"))
    #expect(response.contains("X-Content-Type-Options: nosniff\r\n"))
    #expect(response.contains("Content-Security-Policy: default-src 'none'; sandbox\r\n"))
  }

  @Test func paginatesKeyListing() throws {
    var server = CodecTestServer()
    for index in 0..<7 { _ = server.sendRequest("PUT /v1/keys/a/\(index)", body: "x") }
    _ = server.sendRequest("PUT /v1/keys/b", body: "y")
    var listedKeys: [String] = []
    var after = ""
    repeat {
      let body = server.sendRequest("GET /v1/keys/a/?list&limit=3\(after)").body
      let page = try JSON(decoding: Array(body.utf8))
      guard case .array(let keys)? = page["keys"] else { break }
      listedKeys += keys.compactMap { if case .string(let key)? = $0["key"] { key } else { nil } }
      after = if case .string(let next)? = page["next"] { "&after=\(next)" } else { "" }
    } while !after.isEmpty
    #expect(listedKeys == (0..<7).map { "a/\($0)" })
    #expect(server.sendRequest("GET /v1/keys/b?list&values").body.contains("\"value\":\"y\""))
  }

  @Test func groupsKeyListingByDelimiter() throws {
    var server = CodecTestServer()
    for key in ["a", "jobs/1", "jobs/2", "jobs/old/1", "orders/1", "z"] {
      _ = server.sendRequest("PUT /v1/keys/\(key)", body: "x")
    }
    func names(_ query: String) throws -> [String] {
      let page = try JSON(decoding: Array(server.sendRequest("GET /v1/keys/\(query)").body.utf8))
      var names: [String] = []
      if case .array(let groups)? = page["prefixes"] {
        names += groups.map { "\($0["prefix"]?.stringValue ?? "") \($0["count"]?.unsigned ?? 0)" }
      }
      if case .array(let keys)? = page["keys"] {
        names += keys.map { $0["key"]?.stringValue ?? "" }
      }
      return names + (page["next"].map { ["next \($0.stringValue)"] } ?? [])
    }
    #expect(try names("?list&local&delimiter=/") == ["jobs/ 3", "orders/ 1", "a", "z"])
    #expect(try names("jobs/?list&delimiter=/") == ["jobs/old/ 1", "jobs/1", "jobs/2"])
    #expect(try names("?list&delimiter=/&limit=2") == ["jobs/ 3", "a", "next jobs/"])
    #expect(try names("?list&delimiter=/&limit=2&after=jobs/") == ["orders/ 1", "z"])
  }

  @Test func transactionRunsBranchSelectedByConditions() {
    var server = CodecTestServer()
    let body = """
      {"if":[["absent","done/7"],["count","todo/","<",2]],\
      "then":[["put","done/7","half way"],["add","count",41],"append log x"],"else":["get done/7"]}
      """
    let first = server.sendRequest("POST /v1/txn", body: body)
    #expect(first.status == "200 OK")
    #expect(
      first.body == """
        {"succeeded":true,"revision":1,"results":[{"version":1},{"version":1,"number":41},{"version":1,"number":1}]}\n
        """
    )
    let second = server.sendRequest("POST /v1/txn", body: body).body
    #expect(
      second.hasPrefix("{\"succeeded\":false,\"revision\":1,\"results\":[{\"key\":\"done/7\"")
    )
  }

  @Test(arguments: [
    "", "[]", "{\"when\":[]}", "{\"if\":1}", "{\"then\":[[]]}", "{\"then\":[[\"put\",\"a\"]]}",
    "{\"then\":[[\"put\",\"a\",\"b\",\"c\"]]}", "{\"then\":[[\"burn\",\"a\"]]}",
    "{\"if\":[[\"version\",\"a\",\"~\",1]]}", "{\"then\":[[\"add\",\"a\",1.5]]}",
    "{\"then\":[[\"put\",null,\"b\"]]}", "{\"then\":[{\"put\":\"a\"}]}",
  ])
  func rejectsMalformedTransaction(body: String) {
    var server = CodecTestServer()
    let response = server.sendRequest("POST /v1/txn", body: body)
    #expect(response.status == "400 Bad Request", "\(response.body)")
    #expect(server.requestCount == 0)
  }

  @Test func rejectsOversizedKeysAndValues() {
    var server = CodecTestServer()
    let oversizedKey = String(repeating: "k", count: 8193)
    #expect(
      server.sendRequest("PUT /v1/keys/\(oversizedKey)", body: "x").status == "400 Bad Request"
    )
    let oversizedValue = String(repeating: "v", count: CommandLimits.valueByteCount + 1)
    #expect(
      server.sendRequest("PUT /v1/keys/a", body: oversizedValue).status == "413 Content Too Large"
    )
    for operation in [
      "[\"put\",\"\(oversizedKey)\",\"x\"]", "[\"put\",\"a\",\"\(oversizedValue)\"]",
    ] {
      #expect(
        server.sendRequest("POST /v1/txn", body: "{\"then\":[\(operation)]}").status
          == "400 Bad Request"
      )
    }
    #expect(server.requestCount == 0)
  }

  @Test func transactionRejectsEmptyKeysButAllowsEmptyPrefixes() {
    var server = CodecTestServer()
    for body in [#"{"then":[["get",""]]}"#, #"{"if":[["held","",1]]}"#] {
      let response = server.sendRequest("POST /v1/txn", body: body)
      #expect(response.status == "400 Bad Request")
      #expect(response.body.contains("key must not be empty"))
    }
    let body = #"{"if":[["count","","=",0]],"then":[["list",""],["delprefix",""]]}"#
    #expect(server.sendRequest("POST /v1/txn", body: body).status == "200 OK")
  }

  @Test func errorReportsWhetherWriteMayHaveCommitted() {
    var server = CodecTestServer()
    server.failure = .noQuorum
    let rejection = server.sendRequest("PUT /v1/keys/a", body: "x")
    #expect(rejection.status == "503 Service Unavailable")
    #expect(rejection.body.contains("\"code\":\"noQuorum\",\"done\":\"no\""))
    server.failure = .leadershipLost
    let unknownOutcome = server.sendRequest("PUT /v1/keys/a", body: "x")
    #expect(
      unknownOutcome.status == "504 Gateway Timeout"
        && unknownOutcome.body.contains("\"done\":\"maybe\"")
    )
    server.failure = nil
    server.dropsRequests = true
    #expect(server.sendRequest("PUT /v1/keys/a", body: "x").status == "")
    let timeoutResponse = server.wait(.seconds(11))
    #expect(
      timeoutResponse.hasPrefix("HTTP/1.1 504 ") && timeoutResponse.contains("\"done\":\"maybe\"")
    )
    server.dropsRequests = false
    #expect(server.sendRequest("GET /v1/keys/a").status == "404 Not Found")
  }

  // Invariants: E3.
  @Test func idempotencyKeyDeduplicatesRetriedWrite() {
    var server = CodecTestServer()
    let key = "Idempotency-Key: 6ba7b810-9dad-11d1-80b4-00c04fd430c8"
    let body = "{\"then\":[[\"add\",\"visits\",1]]}"
    let first = server.sendRequest("POST /v1/txn", key, body: body)
    for _ in 0..<3 {
      // Simulate a late retry on a new connection, which has no record of the first attempt.
      _ = server.wait(.seconds(40))
      server.reconnect()
      #expect(server.sendRequest("POST /v1/txn", key, body: body) == first)
    }
    #expect(server.sendRequest("GET /v1/keys/visits").body == "1")
    #expect(server.sendRequest("POST /v1/txn", body: body).status == "200 OK")
    #expect(server.sendRequest("GET /v1/keys/visits").body == "2")
    #expect(
      server.sendRequest("POST /v1/txn", "Idempotency-Key: 7", body: body).status.hasPrefix("400")
    )
  }
}

extension JSON {
  fileprivate var stringValue: String { if case .string(let text) = self { text } else { "" } }
}

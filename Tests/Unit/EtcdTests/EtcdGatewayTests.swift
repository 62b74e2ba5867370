import RoostBase
import RoostEtcd
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that the JSON gateway matches etcd 3.5, including in edge cases.
@Suite struct EtcdGatewayTests {
  private var server = CodecTestServer(routes: [.etcdGateway])

  /// Calls a gateway method, Base64-encoding any single-quoted strings in `body`.
  private mutating func call(_ path: String, _ body: String = "{}") -> String {
    let parts = body.split(separator: "'", omittingEmptySubsequences: false)
    let json = parts.enumerated().map { index, part in
      index % 2 == 0 ? String(part) : "\"\(Self.base64(String(part)))\""
    }
    let (status, response) = server.sendRequest("POST /v3/\(path)", body: json.joined())
    let text = response.hasSuffix("\n") ? String(response.dropLast()) : response
    return status == "200 OK" ? Self.withoutHeader(text) : "\(status.prefix(3)) \(text)"
  }

  private static func base64(_ text: String) -> String {
    let alphabet = Array("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/")
    let bytes = Array(text.utf8)
    var output = ""
    for start in stride(from: 0, to: bytes.count, by: 3) {
      let group = (0..<3).reduce(0) { sum, offset in
        sum << 8 | (start + offset < bytes.count ? Int(bytes[start + offset]) : 0)
      }
      for index in 0..<4 {
        output.append(index <= bytes.count - start ? alphabet[group >> (18 - 6 * index) & 63] : "=")
      }
    }
    return output
  }

  /// Returns the response with its header replaced by just the revision.
  private static func withoutHeader(_ text: String) -> String {
    guard text.hasPrefix("{\"header\":{"), let end = text.firstIndex(of: "}") else { return text }
    let header = text[..<end]
    let revision = header.firstRange(of: "\"revision\":\"").map { range in
      String(header[range.upperBound...].prefix { $0 != "\"" })
    }
    return (revision ?? "-") + " " + text[text.index(after: end)...].drop { $0 == "," }
  }

  @Test mutating func ignoresUnknownFieldsAndParametersAndFurtherMessages() {
    #expect(call("kv/put?pretty=1", "{\"key\":'a',\"client\":{\"id\":[1]}} {\"key\":'b'}") == "2 }")
    #expect(call("kv/range", "{\"key\":'a',\"range_end\":'z'}").hasSuffix("\"count\":\"1\"}"))
  }

  @Test mutating func showsSameRevisionAsNativeProtocol() {
    #expect(call("kv/range", "{\"key\":'a'}") == "1 }" && server.state.revision == Revision(1))
    server.put("a", "1")
    let native = server.sendRequest("GET /v1/entries/a").body
    #expect(native.contains(#""revision":2,"createRevision":2"#))
    let etcd = call("kv/range", "{\"key\":'a'}")
    #expect(etcd.hasPrefix("2 ") && etcd.contains(#""create_revision":"2","mod_revision":"2""#))
    #expect(call("kv/range", "{\"key\":'a',\"revision\":1}") == "2 }")
  }

  @Test mutating func compactsInitialRevisionOnce() {
    #expect(call("kv/compaction", #"{"revision":1}"#) == "1 }")
    #expect(call("kv/compaction", #"{"revision":1}"#).contains("has been compacted"))
    #expect(call("kv/range", "{\"key\":'a',\"revision\":1}") == "1 }")
  }

  /// The stream has more messages than a call may have in flight.
  @Test mutating func answersEveryMessageOfStream() {
    let body = (1...300).map { "{\"ID\":\($0)}" }.joined(separator: " ")
    let response = call("lease/keepalive", body)
    let ids = response.matches(of: #/"ID":"(\d+)"/#).compactMap { Int($0.output.1) }
    #expect(ids.sorted() == Array(1...300), "\(response.suffix(500))")
    #expect(call("lease/keepalive", #"{"ID":1} {"ID":"x"}"#).hasPrefix("400"))
  }

  @Test mutating func multiPageRangeReturnsSingleResponse() {
    for index in 1000..<2300 { server.put("k\(index)", "v") }
    let all = call("kv/range", "{\"key\":'k',\"range_end\":'l'}")
    #expect(all.split(separator: "\"key\"").count == 1301)
    #expect(all.hasSuffix("\"count\":\"1300\"}"))
    let descending = call(
      "kv/range",
      "{\"key\":'k',\"range_end\":'l',\"sort_order\":\"DESCEND\",\"limit\":1290,\"keys_only\":true}"
    )
    #expect(descending.split(separator: "\"key\"").count == 1291)
    #expect(descending.hasSuffix("\"more\":true,\"count\":\"1300\"}"))
  }

  // Invariants: I10.
  @Test(arguments: [
    ("kv/range", "{}", 3, "key is not provided"), ("kv/put", "{}", 3, "key is not provided"),
    ("kv/put", "{\"key\":'b',\"ignore_value\":true}", 3, "key not found"),
    ("kv/put", "{\"key\":'a',\"ignore_value\":true,\"value\":'x'}", 3, "value is provided"),
    ("kv/put", "{\"key\":'a',\"ignore_lease\":true,\"lease\":7}", 3, "lease is provided"),
    ("kv/put", "{\"key\":'a',\"lease\":\"77\"}", 5, "requested lease not found"),
    (
      "kv/range", "{\"key\":'a',\"revision\":99}", 11,
      "mvcc: required revision is a future revision"
    ),
    ("kv/compaction", "{}", 11, "mvcc: required revision has been compacted"),
    ("kv/compaction", "{\"revision\":99}", 11, "mvcc: required revision is a future revision"),
    ("lease/revoke", "{\"ID\":77}", 5, "requested lease not found"),
    ("lease/grant", "{\"TTL\":\"9000000001\"}", 11, "too large lease TTL"),
    ("auth/authenticate", "{\"name\":\"root\"}", 9, "authentication is not enabled"),
    (
      "kv/txn",
      "{\"success\":[{\"request_put\":{\"key\":'a'}},{\"request_delete_range\":{\"key\":'a'}}]}", 3,
      "duplicate key given in txn request"
    ),
  ])
  mutating func errorMessagesMatchEtcd(path: String, body: String, code: Int, message: String) {
    server.put("a", "1")
    let response = call(path, body)
    #expect(
      response.hasSuffix("\"message\":\"etcdserver: \(message)\",\"code\":\(code)}"),
      "\(response)"
    )
    #expect(response.hasPrefix(code == 5 ? "404" : "400"))
  }

  /// In etcd, a missing key has 0 in all numeric fields and fails every value comparison.
  // Invariants: I10.
  @Test(arguments: [
    ("\"target\":\"VERSION\",\"version\":0", true), ("\"target\":\"VALUE\",\"value\":\"\"", false),
    ("\"target\":\"VALUE\",\"result\":\"NOT_EQUAL\",\"value\":\"YQ==\"", false),
    ("\"target\":\"MOD\",\"mod_revision\":1", false),
    ("\"target\":\"MOD\",\"result\":\"LESS\",\"mod_revision\":1", true),
    ("\"target\":\"MOD\",\"result\":\"NOT_EQUAL\",\"mod_revision\":1", true),
    ("\"target\":\"CREATE\",\"result\":\"GREATER\",\"create_revision\":-1", true),
    ("\"target\":\"LEASE\",\"lease\":0", true),
  ])
  mutating func comparisonsOnMissingKeyMatchEtcd(compare: String, shouldSucceed: Bool) {
    let response = call("kv/txn", "{\"compare\":[{\"key\":'no',\(compare)}]}")
    #expect(response.contains("succeeded") == shouldSucceed, "\(response)")
  }

  // Invariants: I10.
  @Test mutating func watchDeliversEventsFromStartRevision() {
    server.put("a", "1")
    server.put("b", "1")
    let body =
      "{\"create_request\":{\"key\":\"YQ==\",\"range_end\":\"AA==\",\"start_revision\":\"3\"}}"
    let initialOutput = server.send(
      "POST /v3/watch HTTP/1.1\nHost: localhost\nContent-Length: \(body.utf8.count)\n\n" + body
    )
    #expect(initialOutput.contains("Transfer-Encoding: chunked"))
    #expect(initialOutput.contains("\"created\":true"))
    server.put("a", "2")
    let output = initialOutput + server.wait(.milliseconds(1))
    let events = output.split(separator: "\"events\":").dropFirst().joined()
    #expect(events.contains("\"mod_revision\":\"3\"") && events.contains("\"mod_revision\":\"4\""))
    #expect(!events.contains("\"mod_revision\":\"2\""))
  }

  /// Reads all pending output, and returns the number of events in each of its HTTP chunks.
  private mutating func eventCountsByChunk() throws -> [Int] {
    let bytes = (0..<20).flatMap { _ in server.wait(.milliseconds(1)).utf8 }
    var rest = bytes[...]
    var counts = [Int]()
    while let lineEnd = rest.firstIndex(of: 10) {
      let size = String(decoding: rest[..<(lineEnd - 1)], as: UTF8.self)
      let end = lineEnd + 1 + (try #require(Int(size, radix: 16)))
      try #require(rest.dropFirst(end - rest.startIndex).starts(with: [13, 10]))
      let message = try JSON(decoding: Array(rest[(lineEnd + 1)..<end]))
      guard case .array(let events)? = message["result"]?["events"] else { return counts }
      counts.append(events.count)
      rest = rest[(end + 2)...]
    }
    return counts
  }

  /// Regression test: clients that parse each chunk as JSON silently stopped at a large event.
  @Test(.slow, arguments: [100, 10_000, 100_000])
  mutating func watchSendsEachMessageAsOneChunk(valueByteCount: Int) throws {
    try checkWatchChunks(keyCount: 3, valueByteCount: valueByteCount)
  }

  @Test(.slow, arguments: [(12, 100_000), (6, 900_000)])
  mutating func watchSendsLargeRevisionAsOneChunk(keyCount: Int, valueByteCount: Int) throws {
    try checkWatchChunks(keyCount: keyCount, valueByteCount: valueByteCount)
  }

  private mutating func checkWatchChunks(keyCount: Int, valueByteCount: Int) throws {
    let value = String(repeating: "v", count: valueByteCount)
    for index in 0..<keyCount { server.put("k\(index)", value) }
    let body = #"{"create_request":{"key":"aw==","range_end":"bA==","prev_kv":true}}"#
    #expect(server.sendRequest("POST /v3/watch", body: body).body.contains("\"created\":true"))
    server.put("k", value)
    var counts = try eventCountsByChunk()
    server.run(.operation(.deleteRange(DeleteRange(.all))))
    counts += try eventCountsByChunk()
    for _ in 0..<2 { server.put("k", "small") }
    counts += try eventCountsByChunk()
    #expect(counts == [1, keyCount + 1, 1, 1])
    #expect(server.maxHeldByteCount < 6 << 20, "a revision of any size must not be buffered")
  }

  /// Regression test: a follower acknowledged two writes, but a later read saw only the first.
  @Test mutating func clientReadsOwnWritesOnLaggingNode() {
    let readRequest = "{\"key\":'a',\"serializable\":true}"
    _ = call("kv/put", "{\"key\":'a'}")
    _ = call("kv/range", readRequest)
    #expect(server.readLevels == [.serializable])
    server.isLagging = true
    _ = call("kv/range", readRequest)
    #expect(server.readLevels == [.serializable, .linearizable])
    let body = "{\"create_request\":{\"key\":\"YQ==\",\"start_revision\":\"2\"}}"
    let initialOutput = server.sendRequest("POST /v3/watch", body: body).body
    #expect(initialOutput.contains("\"created\":true"))
    #expect(server.readLevels == [.serializable, .linearizable, .linearizable])
    #expect(server.wait(.milliseconds(1)).contains("\"mod_revision\":\"2\""))
  }
}

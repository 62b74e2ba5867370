import RoostEtcd
import RoostWire
import TestSupport
import Testing

/// etcd's API v3 as JSON: what etcd 3.5 answers at the edges, answered here.
@Suite struct EtcdGatewayTests {
  private var server = LoneServer(routes: [.etcdGateway])

  /// Calls a method; texts in single quotes become Base64, as keys and values are.
  private mutating func call(_ path: String, _ body: String = "{}") -> String {
    let parts = body.split(separator: "'", omittingEmptySubsequences: false)
    let json = parts.enumerated().map { place, part in
      place % 2 == 0 ? String(part) : "\"\(Self.base64(String(part)))\""
    }
    let (status, answer) = server.ask("POST /v3/\(path)", body: json.joined())
    let text = answer.hasSuffix("\n") ? String(answer.dropLast()) : answer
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
      for place in 0..<4 {
        output.append(place <= bytes.count - start ? alphabet[group >> (18 - 6 * place) & 63] : "=")
      }
    }
    return output
  }

  /// The revision of an answer, and what follows its header.
  private static func withoutHeader(_ text: String) -> String {
    guard text.hasPrefix("{\"header\":{"), let end = text.firstIndex(of: "}") else { return text }
    let header = text[..<end]
    let revision = header.firstRange(of: "\"revision\":\"").map { range in
      String(header[range.upperBound...].prefix { $0 != "\"" })
    }
    return (revision ?? "-") + " " + text[text.index(after: end)...].drop { $0 == "," }
  }

  @Test mutating func revisionsBeginAtOneAndKeysCarryTheirHistory() {
    #expect(call("kv/range", "{\"key\":'a'}") == "1 }")
    #expect(call("kv/put", "{\"key\":'a',\"value\":'1'}") == "2 }")
    #expect(
      call("kv/put", "{\"key\":'a',\"value\":'2',\"prev_kv\":true}") == "3 \"prev_kv\":{\"key\":"
        + "\"YQ==\",\"create_revision\":\"2\",\"mod_revision\":\"2\",\"version\":\"1\",\"value\":\"MQ==\"}}"
    )
    #expect(
      call("kv/range", "{\"key\":'a',\"revision\":\"2\"}") == "3 \"kvs\":[{\"key\":\"YQ==\","
        + "\"create_revision\":\"2\",\"mod_revision\":\"2\",\"version\":\"1\",\"value\":\"MQ==\"}],"
        + "\"count\":\"1\"}"
    )
  }

  /// Clients that list at revision 1 want to hear that it is gone, and were once told that there are no keys.
  // Invariants: I10.
  @Test mutating func theFirstRevisionIsEmptyUntilItIsCompacted() {
    let first = "{\"key\":\"AA==\",\"range_end\":\"AA==\",\"revision\":1}"
    #expect(call("kv/range", first) == "1 }")
    for value in ["1", "2", "3"] { server.put("a", value) }
    #expect(call("kv/range", first) == "4 }")
    #expect(call("kv/compaction", "{\"revision\":4}").hasPrefix("4"))
    #expect(call("kv/range", first).contains("required revision has been compacted"))
  }

  // Invariants: I10.
  @Test mutating func aRangeIsCountedWhateverItsLimit() {
    for key in ["k1", "k2", "k3", "l"] { server.put(key, "v") }
    let keysOnly = "\"keys_only\":true"
    let limited = call("kv/range", "{\"key\":'k',\"range_end\":'l',\"limit\":2,\(keysOnly)}")
    #expect(limited.contains("azE=") && limited.contains("azI=") && !limited.contains("azM="))
    #expect(limited.hasSuffix("\"more\":true,\"count\":\"3\"}"))
    let last = call(
      "kv/range",
      "{\"key\":'k',\"range_end\":'l',\"limit\":1,\"sort_target\":\"CREATE\",\"sort_order\":\"DESCEND\"}"
    )
    #expect(last.contains("azM=") && last.hasSuffix("\"more\":true,\"count\":\"3\"}"))
    #expect(
      call("kv/range", "{\"key\":'k',\"range_end\":'l',\"count_only\":true}")
        == "5 \"count\":\"3\"}"
    )
    #expect(call("kv/range", "{\"key\":'l',\"range_end\":'k'}") == "5 }")
    // One zero byte: from the key on, or every key.
    #expect(
      call("kv/range", "{\"key\":'k3',\"range_end\":\"AA==\",\"count_only\":true}")
        == "5 \"count\":\"2\"}"
    )
    #expect(
      call("kv/range", "{\"key\":\"AA==\",\"range_end\":\"AA==\",\"count_only\":true}")
        == "5 \"count\":\"4\"}"
    )
  }

  @Test mutating func aRangeOfManyKeysIsOneAnswer() {
    for number in 1000..<2300 { server.put("k\(number)", "v") }
    let all = call("kv/range", "{\"key\":'k',\"range_end\":'l'}")
    #expect(all.split(separator: "\"key\"").count == 1301)
    #expect(all.hasSuffix("\"count\":\"1300\"}"))
    let last = call(
      "kv/range",
      "{\"key\":'k',\"range_end\":'l',\"sort_order\":\"DESCEND\",\"limit\":1290,\"keys_only\":true}"
    )
    #expect(last.split(separator: "\"key\"").count == 1291)
    #expect(last.hasSuffix("\"more\":true,\"count\":\"1300\"}"))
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
  mutating func failuresHaveTheWordsOfEtcd(path: String, body: String, code: Int, text: String) {
    server.put("a", "1")
    let answer = call(path, body)
    #expect(answer.hasSuffix("\"message\":\"etcdserver: \(text)\",\"code\":\(code)}"), "\(answer)")
    #expect(answer.hasPrefix(code == 5 ? "404" : "400"))
  }

  @Test mutating func aTransactionAnswersEachOperation() {
    server.put("a", "1")
    let swap = """
      {"compare":[{"key":'a',"target":"VALUE","value":'1'},{"key":'b',"target":"CREATE","create_revision":0}],\
       "success":[{"request_put":{"key":'b',"value":'2'}},{"request_range":{"key":'a',"range_end":'c'}},\
         {"request_txn":{"success":[{"request_delete_range":{"key":'a',"prev_kv":true}}]}}],\
       "failure":[{"request_range":{"key":'b'}}]}
      """
    let first = call("kv/txn", swap)
    #expect(
      first.hasPrefix(
        "3 \"succeeded\":true,\"responses\":[{\"response_put\":{\"header\":{\"revision\":\"3\"}}}"
      )
    )
    #expect(first.contains("\"count\":\"2\""))
    #expect(first.contains("\"deleted\":\"1\",\"prev_kvs\":[{\"key\":\"YQ==\""))
    let second = call("kv/txn", swap)
    #expect(second.hasPrefix("3 \"responses\":[{\"response_range\":"))
    #expect(second.contains("\"value\":\"Mg==\""))
  }

  /// By etcd's rules an absent key has the numbers 0 and no value at all.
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
  mutating func comparesOnAnAbsentKey(compare: String, holds: Bool) {
    let answer = call("kv/txn", "{\"compare\":[{\"key\":'no',\(compare)}]}")
    #expect(answer.contains("succeeded") == holds, "\(answer)")
  }

  @Test mutating func aLeaseKeepsItsKeysUntilItEnds() throws {
    let grant = call("lease/grant", "{\"TTL\":1}")
    let id = try #require(grant.split(separator: "\"").dropFirst(3).first)
    // The shortest is 2 s.
    #expect(grant.hasSuffix("\"TTL\":\"2\"}"))
    #expect(call("kv/put", "{\"key\":'a',\"lease\":\"\(id)\"}") == "2 }")
    #expect(
      call("lease/timetolive", "{\"ID\":\"\(id)\",\"keys\":true}").contains("\"keys\":[\"YQ==\"]")
    )
    #expect(server.wait(.seconds(1)) == "")
    let renewal = server.ask("POST /v3/lease/keepalive", body: "{\"ID\":\"\(id)\"}")
    #expect(
      renewal.body.contains("{\"result\":{\"header\":") && renewal.body.contains("\"TTL\":\"2\"}}")
    )
    #expect(renewal.body.hasSuffix("\r\n0\r\n\r\n"))
    #expect(server.wait(.milliseconds(1900)) == "")
    #expect(call("kv/range", "{\"key\":'a',\"count_only\":true}") == "2 \"count\":\"1\"}")
    #expect(server.wait(.milliseconds(200)) == "")
    #expect(call("kv/range", "{\"key\":'a',\"count_only\":true}") == "3 }")
    #expect(call("lease/timetolive", "{\"ID\":\"\(id)\"}").hasSuffix("\"TTL\":\"-1\"}"))
  }

  // Invariants: I10.
  @Test mutating func aWatchTellsFromARevisionOn() {
    server.put("a", "1")
    server.put("b", "1")
    let body =
      "{\"create_request\":{\"key\":\"YQ==\",\"range_end\":\"AA==\",\"start_revision\":\"3\"}}"
    let begin = server.send(
      "POST /v3/watch HTTP/1.1\nHost: localhost\nContent-Length: \(body.utf8.count)\n\n" + body
    )
    #expect(begin.contains("Transfer-Encoding: chunked"))
    #expect(begin.contains("\"created\":true"))
    server.put("a", "2")
    let news = begin + server.wait(.milliseconds(1))
    let events = news.split(separator: "\"events\":").dropFirst().joined()
    #expect(events.contains("\"mod_revision\":\"3\"") && events.contains("\"mod_revision\":\"4\""))
    #expect(!events.contains("\"mod_revision\":\"2\""))
  }

  /// A follower once told the first of two changes alone, though both had been acknowledged there.
  @Test mutating func aClientFindsWhatItHasWrittenThroughTheSameNode() {
    let read = "{\"key\":'a',\"serializable\":true}"
    _ = call("kv/put", "{\"key\":'a'}")
    _ = call("kv/range", read)
    #expect(server.levels == [.serializable])
    server.lagsBehind = true
    _ = call("kv/range", read)
    #expect(server.levels == [.serializable, .linearizable])
    let body = "{\"create_request\":{\"key\":\"YQ==\",\"start_revision\":\"2\"}}"
    let begin = server.ask("POST /v3/watch", body: body).body
    #expect(begin.contains("\"created\":true"))
    #expect(server.levels == [.serializable, .linearizable, .linearizable])
    #expect(server.wait(.milliseconds(1)).contains("\"mod_revision\":\"2\""))
  }

  @Test mutating func aLockPassesToTheNextInLine() {
    let short = call("lease/grant", "{\"TTL\":2}").split(separator: "\"")[3]
    let long = call("lease/grant", "{\"TTL\":60}").split(separator: "\"")[3]
    let lock = call("lock/lock", "{\"name\":'l',\"lease\":\"\(short)\"}")
    #expect(lock.hasPrefix("2 \"key\":"))
    let body = "{\"name\":\"bA==\",\"lease\":\"\(long)\"}"
    #expect(server.ask("POST /v3/lock/lock", body: body).status == "")
    #expect(server.wait(.milliseconds(1900)) == "")
    // The holder's lease ends, and its key with it.
    let late = server.wait(.milliseconds(200))
    #expect(late.hasPrefix("HTTP/1.1 200 OK") && late.contains("\"key\":"), "\(late)")
  }

  /// Such a waiter once lost its place after 60 s, when the lease ended that the node had granted for it.
  @Test mutating func aLockWithoutALeaseWaitsAsLongAsItTakes() {
    let holder = call("lease/grant", "{\"TTL\":1000}").split(separator: "\"")[3]
    _ = call("lock/lock", "{\"name\":'l',\"lease\":\"\(holder)\"}")
    #expect(server.ask("POST /v3/lock/lock", body: "{\"name\":\"bA==\"}").status == "")
    #expect(server.wait(.seconds(850)) == "")
    server.failure = .noQuorum
    #expect(server.wait(.seconds(25)) == "")
    server.failure = nil
    #expect(server.wait(.seconds(25)) == "")
    let late = server.wait(.seconds(101))
    #expect(late.hasPrefix("HTTP/1.1 200 OK") && late.contains("\"key\":"), "\(late)")
    // Who has the lock answers for its lease from now on.
    #expect(server.wait(.seconds(61)) == "")
    #expect(call("lease/leases").hasSuffix(" }"))
  }

  @Test func theVersionIsTold() {
    var server = LoneServer(routes: [.etcdGateway])
    let answer = server.ask("GET /version")
    #expect(answer.body == "{\"etcdserver\":\"3.5.21\",\"etcdcluster\":\"3.5.0\"}\n")
  }
}

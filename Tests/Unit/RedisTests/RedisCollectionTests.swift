import RoostBase
import RoostRedis
import RoostWire
import TestSupport
import Testing

/// Tests for lists, sets, sorted sets, and the commands that treat all collections alike.
@Suite struct RedisCollectionTests {
  /// For each type, a command that adds `a` to the key `k`, and one that removes it.
  private static let types = [
    ["list", "RPUSH k a", "LREM k 0 a"], ["set", "SADD k a", "SREM k a"],
    ["zset", "ZADD k 1 a", "ZREM k a"], ["hash", "HSET k a 1", "HDEL k a"],
  ]

  private var client = RedisTestClient()

  @Test(arguments: [
    ("0.1", "0.10000000000000001"), ("1e17", "1e+17"), ("1e-5", "1.0000000000000001e-05"),
    ("1700000000.25", "1700000000.25"), ("-3.0", "-3"), ("5e-324", "4.9406564584124654e-324"),
  ])
  mutating func formatsScoresWithSeventeenDigits(score: String, text: String) {
    client.expectTranscript("ZINCRBY z \(score) a -> $\(text.utf8.count) \(text)")
  }

  @Test mutating func resp3UsesDoublesSetsAndPairsExceptInScripts() {
    _ = client.send("HELLO 3")
    client.expectTranscript(
      """
      ZINCRBY z 1.5 a -> ,1.5
      ZRANGE z 0 -1 WITHSCORES -> *1 *2 $1 a ,1.5
      EVAL "return redis.call('ZRANGE', 'z', 0, -1, 'WITHSCORES')" 0 -> *2 $1 a $3 1.5
      SADD s a -> :1
      SMEMBERS s -> ~1 $1 a
      HSET h f v -> :1
      HRANDFIELD h 5 WITHVALUES -> *1 *2 $1 f $1 v
      """
    )
  }

  @Test(arguments: types) mutating func keepsTypeAndTTLUntilEmpty(type: [String]) {
    let name = type[0]
    let add = type[1]
    let remove = type[2]
    _ = client.send("\(add)\nEXPIRE k 100\n\(add.replacing(" a", with: " b"))")
    client.expectTranscript(
      """
      \(remove.replacing(" a", with: " b")) -> :1
      COPY k other DB 1 -> :1
      COPY k other DB 1 -> :0
      RENAME k moved -> +OK
      SCAN 0 TYPE \(name) -> *2 $1 0 *1 $5 moved
      COPY moved k REPLACE -> :1
      TYPE k -> +\(name)
      TTL k -> :100
      """
    )
    for other in Self.types where other != type {
      #expect(client.send(other[1]).hasPrefix("-WRONGTYPE"))
      #expect(client.send(other[2]).hasPrefix("-WRONGTYPE"))
    }
    for command in ["GET k", "INCR k", "APPEND k x"] {
      #expect(client.send(command).hasPrefix("-WRONGTYPE"), "\(command)")
    }
    #expect(client.send("\(remove)\nEXISTS k\n\(add)\nTTL k") == ":1 :0 :1 :-1")
  }

  @Test(.slow, arguments: ["RPUSH", "SADD", "ZADD"])
  mutating func rejectsElementsOverLimit(name: String) {
    func add(_ range: Range<Int>) -> String {
      let arguments = range.flatMap { name == "ZADD" ? ["\($0)", "m\($0)"] : ["m\($0)"] }
      return client.server.send(RedisTestClient.encode([name, "k"] + arguments))
    }
    let limit = RedisLimits.maxCollectionElements
    for start in stride(from: 0, to: limit, by: 4096) {
      #expect(add(start..<(start + 4096)).hasPrefix(":"))
    }
    #expect(add(limit..<(limit + 1)).contains("exceeds \(limit) elements"))
    let list = ["RPUSH": "LRANGE k 0 -1", "SADD": "SMEMBERS k"][name] ?? "ZRANGE k 0 -1 WITHSCORES"
    #expect(client.send(list).hasPrefix("*\(name == "ZADD" ? 2 * limit : limit) "))
    let script =
      "for i = 1, 38 do ('x'):rep(7e4):rep(99) end for i = 1, 99 do redis.call(unpack(ARGV)) end"
    let count = ["RPUSH": "LLEN", "SADD": "SCARD"][name] ?? "ZCARD"
    #expect(client.call("EVAL", script, "0", count, "k").contains("time limit"))
  }

  @Test mutating func commitsOneCopyOfRepeatedlyChangedCollection() {
    let element = String(repeating: "x", count: CommandLimits.valueByteCount / 2)
    #expect(client.call("RPUSH", "k", element) == ":1")
    let reply = client.send("MULTI\nRPUSH k a\nEXPIRE k 100\nRPUSH k b c\nRPOP k\nEXEC")
    #expect(reply.hasSuffix("*4 :2 :1 :4 $1 c"))
    #expect(client.call("RPUSH", "k", element).hasPrefix("-ERR request too large"))
    client.expectTranscript("LRANGE k 1 -1 -> *2 $1 a $1 b\nTTL k -> :100")
  }

  @Test mutating func transactionFitsThousandPushes() {
    let pushes = (0..<1000).map { "RPUSH k \($0)\n" }.joined()
    #expect(client.send("MULTI\n\(pushes)EXEC").hasSuffix(":999 :1000"))
  }

  @Test mutating func failedScriptRestoresCollectionWrittenEarlierInBatch() {
    let script = "redis.call('RPUSH','k','b') redis.call('DEL','k') error('stop')"
    #expect(client.send("RPUSH k a\nEVAL \"\(script)\" 1 k").hasPrefix(":1 -ERR"))
    client.expectTranscript("LRANGE k 0 -1 -> *1 $1 a")
  }

  @Test(arguments: ["L\u{5}", "U\u{1}", "Z\0\0\0\0\0\0\0\0"])
  mutating func treatsMalformedCollectionAsString(payload: String) {
    client.server.put("redis/0/k", "\0R" + payload)
    client.expectTranscript("TYPE k -> +string")
  }

  @Test mutating func hashSupportsScanFloatsAndRandomFields() {
    client.expectTranscript(
      """
      HINCRBYFLOAT h n 10.5 -> $4 10.5
      HINCRBYFLOAT h n 0.1 -> $4 10.6
      HRANDFIELD h -> $1 n
      HRANDFIELD h -2 -> *2 $1 n $1 n
      HSET h text x -> :1
      HINCRBYFLOAT h text 1 -> -ERR hash value is not a float
      HSCAN h 0 MATCH t* COUNT 1 -> *2 $1 0 *2 $4 text $1 x
      HSCAN h x -> -ERR invalid cursor
      HRANDFIELD missing -> $-1
      """
    )
    #expect(["*2 $1 n $4 text", "*2 $4 text $1 n"].contains(client.send("HRANDFIELD h 3")))
    #expect(client.send("HRANDFIELD h -9223372036854775807").hasPrefix("-ERR work limit"))
  }

  @Test mutating func clientReplyOmitsReplies() {
    #expect(client.send("CLIENT REPLY SKIP\nINCR n\nINCR n") == ":2")
    #expect(client.send("CLIENT REPLY OFF\nINCR n\nBOGUS\nCLIENT REPLY SKIP\nPING\nPING") == "")
    #expect(client.send("CLIENT REPLY ON\nGET n") == "+OK $1 3")
  }

  @Test mutating func pubsubCountsLocalSubscribers() {
    _ = client.send("HELLO 3\nSUBSCRIBE a b\nPSUBSCRIBE a*")
    client.expectTranscript(
      """
      PUBSUB CHANNELS -> *2 $1 a $1 b
      PUBSUB CHANNELS b* -> *1 $1 b
      PUBSUB NUMSUB a c -> *4 $1 a :1 $1 c :0
      PUBSUB NUMPAT -> :1
      PUBLISH a x -> :2
      PUBLISH c x -> :0
      RESET -> +RESET
      PUBSUB CHANNELS -> *0
      PUBLISH a x -> :0
      """
    )
  }
}

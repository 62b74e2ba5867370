@testable import RoostRedis
import TestSupport
import Testing

/// Extreme arguments, stored values, and scripts must produce a reply instead of a crash.
@Suite struct RedisBoundaryTests {
  /// Valid calls of every command, given a string `k`, a hash `h`, a list `l`, a set `s`, a
  /// sorted set `z`, and no key `new`.
  static let calls: [[String]] = """
    GET k,SET k 1 EX 9,SET k 1 PX 9 GET,SET k 1 EXAT 9,SET k 1 PXAT 9,SETNX new 1,SETEX k 9 1
    PSETEX k 9 1,GETSET k 1,GETDEL k,GETEX k EX 9,GETEX k PXAT 9,MGET k,MSET k 1,MSETNX new 1
    SET k 1 IFEQ 1,SET k 1 IFNE 1,DELEX k,DELEX k IFEQ 1,DELIFEQ k 1
    APPEND k 1,STRLEN k,GETRANGE k 0 -1,SUBSTR k -1 0,SETRANGE k 0 1,INCR k,DECR k,INCRBY k 1
    DECRBY k 1,INCRBYFLOAT k 0.5,HSET h f 1,HMSET h f 1,HSETNX h g 1,HGET h f,HMGET h f,HGETALL h
    HKEYS h,HVALS h,HEXISTS h f,HSTRLEN h f,HLEN h,HDEL h f,HINCRBY h f 1,DEL k,UNLINK k,EXISTS k
    TOUCH k,TYPE k,RENAME k new,RENAMENX k new,KEYS k,SCAN 0 MATCH k COUNT 1 TYPE hash,DBSIZE
    FLUSHDB SYNC,FLUSHALL SYNC,EXPIRE k 9 LT,PEXPIRE k 9,EXPIREAT k 9,PEXPIREAT k 9,TTL k,PTTL k
    EXPIRETIME k,PEXPIRETIME k,PERSIST k,MULTI,EXEC,DISCARD,WATCH k,UNWATCH,EVAL return 1 k
    EVAL_RO return 0,EVALSHA 0 0,EVALSHA_RO 0 0,SCRIPT LOAD return,SCRIPT EXISTS 0,SCRIPT FLUSH
    PING 1,ECHO 1,HELLO 2 AUTH default 1 SETNAME 1,AUTH default 1,SELECT 0,QUIT,RESET
    CLIENT SETNAME 1,COMMAND COUNT,CONFIG GET 1,INFO 1,ROLE,TIME,WAIT 0 0,CLUSTER INFO,MODULE LIST
    LPUSH l 1,RPUSH l 1,LPOP l 1,RPOP l 1,LLEN l,LINDEX l 0,LRANGE l 0 -1,LREM l 0 1,LTRIM l 0 0
    BLPOP l l 1,BRPOP l l 1,SADD s 1,SREM s 1,SCARD s,SISMEMBER s 1,SMISMEMBER s 1,SMEMBERS s
    ZADD z CH 1 1,ZINCRBY z 1 1,ZREM z 1,ZCARD z,ZCOUNT z 0 1,ZSCORE z 1,ZRANK z 1,ZSCAN z 0
    ZRANGE z 0 1,ZREVRANGE z 0 1,ZRANGEBYSCORE z 0 1 LIMIT 0 1,ZREMRANGEBYSCORE z 0 1
    ZREMRANGEBYRANK z 0 1,ZINTERSTORE new 1 z WEIGHTS 1,HSCAN h 0 MATCH f,HINCRBYFLOAT h f 1
    HRANDFIELD h 1,COPY k new DB 1,PUBSUB CHANNELS c
    PUBLISH c 1,SUBSCRIBE c,PSUBSCRIBE c,UNSUBSCRIBE c,PUNSUBSCRIBE c,SENTINEL CKQUORUM roost
    """.split { $0 == "," || $0 == "\n" }.map { $0.split(separator: " ").map(String.init) }

  private static let values = scaled(
    ["", "\(Int64.min)", "\(Int64.max)"] + allValues.suffix(2),
    full: allValues
  )

  private static let allValues = [
    "", "0", "-1", "\(Int64.min)", "\(Int64.max)", "\(UInt64.max)", "\(Int64.max / 1000)",
    "\(Int64.min / 1000)", "4294967296", "1e\(Int64.min)", "1e\(Int64.max)", "170e36", "-1e-36",
    "nan", "inf", "[^\\", "\0R", "\0RH\u{7f}\u{7f}\u{7f}\u{7f}", "\0RH",
    repeated("k", RedisLimits.maxNameBytes), repeated("k", 1 << 16),
  ]

  private static let luaValues = scaled(
    ["0", "-1", "-2^63", "2^63", "0/0", "nil"],
    full: allLuaValues
  )

  private static let allLuaValues = [
    "0", "-1", "0.5", "-2^63", "2^63", "2^63-1024", "2^31", "1.7e308", "5e-324", "1/0", "-1/0",
    "0/0", "'\(Int64.min)'", "''", "nil", "{1,2}",
  ]

  private static func repeated(_ text: String, _ count: Int) -> String {
    String(repeating: text, count: count)
  }

  private func expectReply(to arguments: [String], storing value: String = "1") {
    var client = RedisTestClient()
    client.server.put("redis/0/k", value)
    _ = client.call("HSET", "h", "f", value)
    if arguments.contains("l") { _ = client.call("RPUSH", "l", "1", value) }
    if arguments.contains("s") { _ = client.call("SADD", "s", "1", value) }
    if arguments.contains("z") { _ = client.call("ZADD", "z", "1", "1", "1", value) }
    let reply = client.server.exchange(RedisTestClient.encode(arguments))
    #expect(reply.suffix(2) == [13, 10], "\(arguments.map { $0.prefix(30) })")
  }

  @Test func boundaryTestsCoverEveryCommand() {
    #expect(Set(Self.calls.map { $0[0] }) == Set(CommandSpec.all.keys))
  }

  @Test(.slow, arguments: calls) func commandHandlesBoundaryValues(call: [String]) {
    for index in call.indices.dropFirst() {
      expectReply(to: Array(call[..<index]))
      for value in Self.values {
        var arguments = call
        arguments[index] = value
        expectReply(to: arguments)
      }
    }
    for value in Self.values { expectReply(to: call, storing: value) }
  }

  static var luaBodies: [String] {
    let operators = "+ - * / % ^ .. == ~= < <= > >= and or".split(separator: " ")
    var bodies = operators.map { "return a \($0) b" }
    for name in LibraryFunction.allCases.map(\.rawValue) {
      bodies += ["a", "a, b", "'%d%s', a, b", "{1, 2}, a, b"].map { "return \(name)(\($0))" }
    }
    return bodies + [
      "return -a", "return #a", "return not a", "return a[b]", "return {[a] = b}",
      "for i = a, b, a do return i end", "return redis.call('getrange', 'k', a, b)",
    ]
  }

  @Test(.slow, arguments: luaBodies)
  func luaHandlesBoundaryValues(body: String) {
    var client = RedisTestClient()
    let script = """
      local values, results = {\(Self.luaValues.joined(separator: ","))}, {}
      local function f(a, b) \(body) end
      for i = 1, \(Self.luaValues.count) do for j = 1, \(Self.luaValues.count) do
        results[#results + 1] = {pcall(f, values[i], values[j])}
      end end
      return results
      """
    let count = Self.luaValues.count * Self.luaValues.count
    #expect(client.call("EVAL", script, "0").hasPrefix("*\(count) "))
  }

  @Test(arguments: [
    ("-2^63", ":\(Int64.min)"), ("-2^63 .. ''", "$20 -9.2233720368548e+18"),
    ("('abc'):sub(1e30)", "$0 "), ("('abc'):sub(-1/0, 1/0)", "$3 abc"),
    ("('x'):rep(1e30)", "too large"), ("unpack({}, 1, 2^62)", "too many results"),
    ("{unpack({1, 2, 3}, 2)}", "*2 :2 :3"),
  ])
  func luaEvaluatesExtremeNumbers(expression: String, reply: String) {
    var client = RedisTestClient()
    #expect(client.call("EVAL", "return " + expression, "0").contains(reply))
  }

  @Test(.slow, arguments: ["+1", " or 1", ".a", "[1]", "()", ":a()", "''"])
  func compilesLongChainsWithoutRecursion(link: String) {
    var client = RedisTestClient()
    let reply = client.call("EVAL", "return a" + Self.repeated(link, 5000), "0")
    #expect(reply.contains("nonexistent global variable 'a'"))
  }

  @Test(.largeStack) func rejectsDeepRecursion() {
    let repeated = Self.repeated
    let scripts =
      ["..a", "^1"].map { "return a" + repeated($0, 64_000 / $0.count) } + [
        "local function f() return \(repeated("f(", 110))\(repeated(")", 110)) end f()",
        "return pcall(" + repeated("pcall,", 300) + "1)",
      ]
    var client = RedisTestClient()
    for script in scripts {
      #expect(
        client.call("EVAL", script, "0").contains("nested too deeply"),
        "\(script.prefix(30))"
      )
    }
  }

  @Test(
    .slow,
    arguments: [
      ("for i = 1, 9 do t[i] = s end return t", "too long"),
      ("local e = {ok = s} for i = 1, 999 do t[i] = e end return t", "work limit"),
      ("for i = 1, 9 do t[i] = s end redis.call('hset', 'h', 'f', unpack(t))", "command exceeds"),
      ("for i = 1, 999 do redis.call('set', i, s) end", "1.5 MiB per value"),
      ("for i = 1, 999 do t[i] = redis.call('echo', s) end", "memory limit"),
      ("for i = 1, 999 do t[i] = {pcall(error, s)} end", "work limit"),
      ("(function(...) while 1 do t = {...} end end)(unpack(t, 1, 16000))", "memory limit"),
    ]
  )
  func rejectsHugeAllocations(script: String, error: String) {
    var client = RedisTestClient()
    let reply = client.call(
      "EVAL",
      "local s, t = ARGV[1], {}; " + script,
      "0",
      Self.repeated("x", 1 << 20)
    )
    #expect(reply.contains(error))
  }

  @Test func limitsRepliesThatRepeatOneValue() {
    var client = RedisTestClient()
    _ = client.call("SET", "k", Self.repeated("x", 1 << 20))
    _ = client.call("HSET", "h", "k", Self.repeated("x", 1 << 20))
    let keys = Self.repeated(" k", 9)
    for line in ["MGET" + keys, "HMGET h" + keys, "MULTI\n\(Self.repeated("GET k\n", 9))EXEC"] {
      #expect(client.send(line).hasSuffix(RedisError.readLimitExceeded.message))
    }
  }

  @Test(.slow) func rejectsTransactionWhoseReadsOverflowWireFormat() {
    var client = RedisTestClient()
    _ = client.send("MULTI\nSET k 1")
    // A single EXISTS command with 10,001 keys exceeds the transaction limit. Eight such commands
    // would also overflow the 16-bit count in the wire format, but exceed the work limit first.
    for group in 0..<scaled(1, full: 8) {
      _ = client.server.send(
        RedisTestClient.encode(["EXISTS"] + (0...10_000).map { "\(group):\($0)" })
      )
    }
    let error = scaled(RedisError.tooManyKeys, full: .workLimitExceeded)
    #expect(client.send("EXEC\nGET k") == "-\(error.message) $-1")
  }

  @Test func rejectsInvalidArgumentsAndForgedRecords() {
    var client = RedisTestClient()
    let longName = Self.repeated("c", 70_000)
    #expect(client.call("SUBSCRIBE", "c", longName) == "-ERR channel name exceeds 8160 bytes")
    client.server.put("redis/cursors//1", "redis/0/" + longName)
    client.expectTranscript(
      """
      SCAN 1 -> -ERR invalid cursor
      SET x 1 -> +OK
      INCRBYFLOAT x 1e\(Int64.min) -> -ERR value is not a valid float
      MSETNX x 1 y -> -ERR wrong number of arguments for 'msetnx' command
      PSUBSCRIBE * -> *3 $10 psubscribe $1 * :1
      """
    )
    client.server.put("redis/channels/", "truncated key")
    #expect(client.server.wait(.milliseconds(5)).isEmpty)
  }
}

import TestSupport
import Testing

/// Tests that MULTI, WATCH, and scripts are atomic under concurrent writes.
@Suite struct RedisTransactionTests {
  private var client = RedisTestClient()

  @Test mutating func execAbortsAfterFailedWatch() {
    let keys = (0..<70).map { "\($0)" + String(repeating: "k", count: 4000) }
    let replies = keys.map { client.call("WATCH", $0) }
    #expect(replies.last == "-ERR watched keys exceed 256 KiB")
    client.expectTranscript(
      """
      MULTI -> +OK
      SET a 1 -> +QUEUED
      EXEC -> -EXECABORT Transaction discarded because of previous errors.
      MULTI -> +OK
      GET a -> +QUEUED
      EXEC -> *1 $-1
      """
    )
  }

  /// The common rate limiter pattern sets a TTL on the counter without reading it first.
  @Test mutating func incrementAndExpireCommitAsSingleWrite() {
    client.expectTranscript(
      """
      MULTI -> +OK
      INCR n -> +QUEUED
      EXPIRE n 60 -> +QUEUED
      """
    )
    let initialRequestCount = client.server.requestCount
    client.server.concurrentWrite = ("redis/0/n", "4")
    #expect(client.send("EXEC") == "*2 :5 :1")
    #expect(client.server.requestCount == initialRequestCount + 1)
    client.expectTranscript("TTL n -> :60")
  }

  // MARK: Scripts

  private static let releaseScript =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"

  @Test mutating func onlyOwnerCanReleaseLock() {
    client.expectTranscript("SET lock me NX PX 30000 -> +OK")
    #expect(client.call("EVAL", Self.releaseScript, "1", "lock", "you") == ":0")
    #expect(client.call("EVAL", Self.releaseScript, "1", "lock", "me") == ":1")
    #expect(client.call("EVAL", Self.releaseScript, "1", "lock", "me") == ":0")
  }

  /// If the lock expires and another client acquires it while the release is in flight, the new
  /// owner keeps the lock.
  @Test mutating func lateReleaseDoesNotAffectNextOwner() {
    client.expectTranscript("SET lock me NX PX 30000 -> +OK")
    client.server.concurrentWrite = ("redis/0/lock", "you")
    #expect(client.call("EVAL", Self.releaseScript, "1", "lock", "me") == ":0")
    client.expectTranscript("GET lock -> $3 you")
  }

  @Test mutating func evalSHARunsLoadedScriptByDigest() {
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    #expect(client.call("EVALSHA", digest, "0") == "-NOSCRIPT No matching script. Please use EVAL.")
    #expect(client.call("SCRIPT", "LOAD", "return 1") == "$40 \(digest)")
    #expect(client.call("EVALSHA", digest, "0") == ":1")
    #expect(client.call("EVALSHA", digest.uppercased(), "0") == ":1")
    let unknownDigest = String(repeating: "0", count: 40)
    #expect(client.call("SCRIPT", "EXISTS", digest, unknownDigest) == "*2 :1 :0")
    // A node with an empty script cache loads the script from the cluster.
    let state = client.server.state
    client = RedisTestClient()
    client.server.state = state
    // Both test servers generate the same request IDs, so let the earlier ones expire.
    client.server.advanceTime(.seconds(2))
    #expect(client.call("EVALSHA", digest, "0") == ":1")
    #expect(client.call("SCRIPT", "FLUSH") == "+OK")
    #expect(client.call("EVALSHA", digest, "0") == "-NOSCRIPT No matching script. Please use EVAL.")
  }

  /// Lock libraries use scripts with multiple keys, functions, tables, and status replies.
  @Test mutating func runsLockLibraryScripts() {
    let extendScript = """
      local left = redis.call('pttl', KEYS[1])
      if redis.call('get', KEYS[1]) ~= ARGV[1] or not left or left < 0 then return 0 end
      local new = ARGV[2]
      if ARGV[3] == "0" then new = ARGV[2] + left end
      redis.call('pexpire', KEYS[1], new)
      return 1
      """
    client.expectTranscript("SET a me PX 1000 -> +OK")
    #expect(client.call("EVAL", extendScript, "1", "a", "me", "500", "0") == ":1")
    client.expectTranscript("PTTL a -> :1500")
    let acquireScript = """
      -- none may be held
      local function expire(time) for _, key in ipairs(KEYS) do redis.call("pexpire", key, time) end end
      local pairs_to_set = {}
      for _, key in ipairs(KEYS) do
        table.insert(pairs_to_set, key)
        table.insert(pairs_to_set, ARGV[1])
      end
      if redis.call("msetnx", unpack(pairs_to_set)) ~= 1 then
        for _, key in ipairs(KEYS) do
          if redis.call("getrange", key, 0, tonumber(ARGV[2]) - 1) ~= string.sub(ARGV[1], 1, ARGV[2]) then
            return false
          end
        end
        redis.call("mset", unpack(pairs_to_set))
      end
      expire(ARGV[3])
      return redis.status_reply("OK")
      """
    #expect(client.call("EVAL", acquireScript, "2", "x", "y", "tok1", "3", "5000") == "+OK")
    #expect(client.call("EVAL", acquireScript, "2", "y", "z", "other", "3", "5000") == "$-1")
    #expect(client.call("EVAL", acquireScript, "2", "x", "y", "tok2", "3", "9000") == "+OK")
    client.expectTranscript(
      """
      PTTL y -> :9000
      EXISTS z -> :0
      """
    )
  }

  /// Some libraries keep a hold count per owner and notify waiters through pub/sub.
  @Test mutating func reentrantLockNotifiesWaitersOnFinalRelease() {
    let lockScript = """
      if redis.call('exists', KEYS[1]) == 0 or redis.call('hexists', KEYS[1], ARGV[2]) == 1 then
        redis.call('hincrby', KEYS[1], ARGV[2], 1);
        redis.call('pexpire', KEYS[1], ARGV[1]);
        return nil;
      end;
      return redis.call('pttl', KEYS[1]);
      """
    let unlockScript = """
      if redis.call('hincrby', KEYS[1], ARGV[1], -1) > 0 then return 0 end
      redis.call('del', KEYS[1]); redis.call('publish', KEYS[2], 'free'); return 1
      """
    _ = client.send("HELLO 3")
    _ = client.send("SUBSCRIBE wake")
    for _ in 0..<2 { #expect(client.call("EVAL", lockScript, "1", "lock", "30000", "me") == "_") }
    #expect(client.call("EVAL", lockScript, "1", "lock", "30000", "you") == ":30000")
    #expect(client.call("EVAL", unlockScript, "2", "lock", "wake", "me") == ":0")
    #expect(client.call("EVAL", unlockScript, "2", "lock", "wake", "me") == ":1")
    let messages = RedisTestClient.flatten(client.server.wait(.milliseconds(5)))
    #expect(messages == ">3 $7 message $4 wake $4 free")
    #expect(client.call("EVAL", lockScript, "1", "lock", "30000", "you") == "_")
  }

  @Test(arguments: [
    ("return {1, 2.9, 'x', true, false, 4}", "*6 :1 :2 $1 x :1 $-1 :4"),
    ("return {1, nil, 3}", "*1 :1"), ("return redis.error_reply('MY fault')", "-MY fault"),
    ("return #ARGV + 2 * 3 ^ 2 - 7 % 4", ":16"), ("return -2 ^ 2", ":-4"),
    ("return 'a' .. 1 .. 2.5", "$5 a12.5"), ("return tostring(0.1 + 0.2)", "$3 0.3"),
    ("return tostring(10 / 3)", "$15 3.3333333333333"), ("return tostring(1e15)", "$5 1e+15"),
    ("local t = {a = 1, ['b'] = 2, 7}; return {t.a + t.b, t[1], #t}", "*3 :3 :7 :1"),
    ("local s = 0; for i = 10, 1, -3 do s = s + i end; return s", ":22"),
    ("local i = 0; while true do i = i + 1; if i > 4 then break end end; return i", ":5"),
    ("local i = 0; repeat local j = i; i = i + 1 until j == 3; return i", ":4"),
    ("local f = function(...) return select('#', ...) end; return f(1, 2, 3)", ":3"),
    ("local nan = 0 / 0; return {nan <= 1, nan >= 1, nan <= nan}", "*3 $-1 $-1 $-1"),
    ("return {1 <= 1, 1 <= 2, 2 <= 1, 'a' >= 'a', 'a' >= 'b'}", "*5 :1 :1 $-1 :1 $-1"),
    ("return (not nil) == true and 1 < 2 and 'b' > 'a'", ":1"),
    ("local ok, text = pcall(function() error('x y') end); return {ok, text}", "*2 $-1 $3 x y"),
    (
      "return redis.pcall('incr')['err']",
      "$58 ERR Wrong number of args calling Redis command from script"
    ),
    ("return ('abc'):upper():sub(-2)", "$2 BC"),
    ("return string.format('%s=%d', 'a', 7)", "$3 a=7"),
    ("local a = 1; do local a = a + 1; a = a + 1 end; local b = a; return b", ":1"),
    ("local a, a = 1, 2; local function f(a) return a end; return {a, f(3), a}", "*3 :2 :3 :2"),
    ("local function f(n) return n < 2 and 1 or n * f(n - 1) end; return f(5)", ":120"),
    ("local n = 0; local function f() n = n + 1 end; f(); local m = 5; f(); return n + m", ":7"),
    ("local t = {}; for i = 1, 2 do t[i] = function() return i end end; return t[1]()", ":1"),
    ("local a = 1; pcall(function(b) local c; error() end); local d = 2; return a + d", ":3"),
    ("local f = function(...) pcall(function() end); return ... end; return f(4)", ":4"),
    ("local t = {}; t[3] = 3; t[2] = 2; t[1] = 1; return t", "*3 :1 :2 :3"),
    (
      "local t, s = {7, a = 1, b = 2}, ''; t.a = nil; for k, v in pairs(t) do s = s .. k .. v end"
        + "; return s", "$4 17b2"
    ),
    ("return ('ab'):rep(3) .. ('x'):rep(0) .. table.concat({1, 'c'}, '-')", "$9 ababab1-c"),
    (
      "return {tonumber(' 0x1F '), tonumber('1e2'), tonumber('z', 36), '\\65\\t' < 'B'}",
      "*4 :31 :100 :35 :1"
    ),
    ("local t, i = {}, 1; i, t[i] = 2, 5; return {i, t[1]}", "*2 :2 :5"),
    ("local t = {}; t[nil or 1], t.x = 1; return {t[1], t.x == nil}", "*2 :1 :1"),
    (
      "local function f() return 1, 2 end; return {f(), (f()), nil or f(), f(),}",
      "*5 :1 :1 :1 :1 :2"
    ),
    (
      "local n = 0; for i = 1, 3 do for k in pairs({1, 2}) do n = n + i; break end end; return n",
      ":6"
    ),
    (
      "local f; for i = 1, 3 do local a = i; if i == 2 then f = function() return a end "
        + "end end; return f()",
      ":2"
    ),
    (
      "local t = {n = 1}; function t:add(a, ...) return self.n + a + ... end; return t:add(2, 3)",
      ":6"
    ),
    // These chains would overflow the stack if they were deallocated recursively.
    ("local t = {}; for i = 1, 9000 do t = {t} end; return 1", ":1"),
    ("local t = {}; local e = t; for i = 1, 5000 do e.n = {}; e = e.n end; return 1", ":1"),
  ])
  func evaluatesSupportedLuaFeatures(script: String, expectedReply: String) {
    var client = RedisTestClient()
    #expect(client.call("EVAL", script, "0", "only").hasPrefix(expectedReply))
  }

  @Test(
    .largeStack,
    arguments: [
      ("return 1 +", "user_script:1: "), ("if x then", "user_script:1: "),
      ("x = 1", "global variable 'x'"), ("return x", "nonexistent global variable 'x'"),
      ("return nil + 1", "arithmetic on a nil value"), ("return ({})()", "call a table value"),
      ("break", "no loop to break"), (RedisSuspensionTests.endlessLoop, "time limit"),
      ("local s = 'x'; while true do s = s .. s end", "work limit"),
      ("local function f() return f() end; return f()", "nested too deeply"),
      (String(repeating: "(", count: 5000), "nested too deeply"),
      ("local t = {}; for i = 1, 20 do t = {t, t} end; return t", "work limit"),
      ("local t = {}; t[1] = t; return t", "nested too deeply"),
      ("return string.rep('x', 9e18)", "too large"),
      ("return os.time()", "nonexistent global variable 'os'"),
      ("return string.dump(type)", "string.dump is not supported"),
      ("return redis.call('subscribe', 'x')", "not allowed from script"),
      ("return redis.call('incr', 'text')", "not an integer or out of range script: "),
    ]
  )
  func failedScriptReportsErrorAndRollsBack(script: String, reason: String) {
    var client = RedisTestClient()
    client.expectTranscript("SET text x -> +OK")
    let reply = client.call("EVAL", "redis.call('set', 'a', 1); " + script, "0")
    #expect(reply.hasPrefix("-ERR ") && reply.contains(reason), "\(reply)")
    client.expectTranscript("GET a -> $-1")
  }
}

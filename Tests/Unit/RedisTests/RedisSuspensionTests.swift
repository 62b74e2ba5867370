import RoostBase
@testable import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Scripts wait for reads and yield without restarting, within limits on their work and memory.
@Suite struct RedisSuspensionTests {
  /// An endless loop that reaches the limit on work quickly, even in a debug build.
  static let endlessLoop = "while true do ('x'):rep(7e4):rep(100) end"
  /// A loop that uses nearly all of a script's work.
  private static let mostWork = "for i = 1, 37 do ('x'):rep(7e4):rep(99) end"
  /// A script that stores the sum of the keys `1` to `ARGV[1]`, none of which it declares.
  private static let sum = """
    local n = 0 for i = 1, ARGV[1] do n = n + (redis.call('get', i) or 0) end \
    if ARGV[2] then redis.call('set', ARGV[2], n) end return n
    """

  private var client = RedisTestClient()
  private var cluster = RedisTestCluster()
  private let timeLimitError = "-" + RedisError.scriptTimedOut.message

  private mutating func put(_ value: Int, at keys: some Sequence<Int>) {
    for key in keys {
      let put = Put(key: Array("redis/0/\(key)".utf8), value: Array("\(value)".utf8))
      cluster.apply(.operation(.put(put)))
    }
  }

  /// Starts ``sum`` over 20 ones on a follower, and returns its client while it is halfway.
  private mutating func startSum(storingAt key: String = "") -> Int {
    put(1, at: 1...20)
    let client = cluster.connect(to: 1)
    cluster.send("EVAL \"\(Self.sum)\" 0 20 \(key)", on: client)
    for _ in 0..<40 { cluster.tick() }
    #expect(cluster.isBusy(client))
    return client
  }

  // MARK: Data that has grown

  @Test(.slow) mutating func limiterRecoversAfterBurst() {
    for start in stride(from: 0, to: 12_000, by: 4000) {
      let entries = (start..<(start + 4000)).flatMap { ["1", "\u{5}\(10_000 + $0)\u{1}\0\0\0"] }
      _ = client.server.exchange(RedisTestClient.encode(["ZADD", "permits"] + entries))
    }
    let script = """
      local freed = 0
      for _, entry in ipairs(redis.call('zrangebyscore', KEYS[1], 0, 1)) do
        local id, permits = struct.unpack('Bc0I', entry)
        freed = freed + permits
      end
      redis.call('zremrangebyscore', KEYS[1], 0, 1)
      return freed
      """
    #expect(client.call("EVAL", script, "1", "permits") == ":12000")
    #expect(client.send("EXISTS permits") == ":0")
  }

  @Test(.slow) mutating func dependentReadsRunOnceAndOnlyFirstNeedsQuorum() {
    _ = client.server.exchange(
      RedisTestClient.encode(["MSET"] + (1...2000).flatMap { ["\($0)", "1"] })
    )
    let start = client.server.readLevels.count
    #expect(client.call("EVAL", Self.sum, "0", "2000", "total") == ":2000")
    // The user is read twice, locally at first. Its second read and the first key need a quorum.
    let levels = client.server.readLevels[start...]
    #expect(levels.count == 2002 && levels.count { $0 == .linearizable } == 2)
    #expect(client.send("GET total") == "$4 2000")
  }

  @Test(arguments: [
    ("return {pcall(function() return get('a') + get('b') end)}", "*2 :1 :3"),
    ("return {pcall(pcall, redis.call, 'get', 'a')}", "*3 :1 :1 $1 1"),
    ("return {pcall(function() error(get('a') .. get('b')) end)}", "*2 $-1 $2 12"),
    ("return {('a b d'):gsub('%a', get)}", "*2 $5 1 2 d :3"),
    (
      "local t = {'c', 'a', 'b'} table.sort(t, function(x, y) return get(x) > get(y) end) return t",
      "*3 $1 c $1 b $1 a"
    ),
    ("local s = '' for k in ('abc'):gmatch('.') do s = s .. get(k) end return s", "$3 123"),
    ("for v in function() return get('c') end do return v end", "$1 3"),
    ("return {get('a'), x = get('b'), get('c')}", "*2 $1 1 $1 3"),
    ("get('a') redis.call('rename', 'a', 'b') return {get('a'), get('b')}", "*2 $-1 $1 1"),
    ("local t = {} for i = 1, 3e3 do t[i] = -i end table.sort(t) return t[1] + #t", ":0"),
  ])
  mutating func scriptContinuesInsideCallsAndLoops(script: String, reply: String) {
    client.expectTranscript("MSET a 1 b 2 c 3 -> +OK")
    let prelude = "local function get(key) return redis.call('get', key) end "
    #expect(client.call("EVAL", prelude + script, "0") == reply)
  }

  @Test mutating func transactionContinuesAfterSuspendedScripts() {
    client.expectTranscript("MSET 1 1 2 2 3 3 -> +OK")
    let commands = """
      MULTI
      INCR 1
      EVAL "\(Self.sum)" 0 3 4
      EVAL "redis.call('del', 2) redis.call('get', 'x') error('y')" 0
      GET y
      EVAL "\(Self.sum)" 0 5
      EXEC
      GET 1
      """
    let reply = client.send(commands)
    #expect(reply.contains("*5 :2 :7 -ERR y") && reply.hasSuffix(" $-1 :14 $1 2"), "\(reply)")
  }

  // MARK: Isolation

  @Test mutating func suspendedScriptReadsOneRevision() {
    let client = startSum()
    put(2, at: 1...20)
    #expect(cluster.replies(of: [client]) == [":20"])
  }

  @Test(arguments: [1, 20])
  mutating func suspendedScriptRunsAgainAfterConflict(changedKey: Int) {
    let client = startSum(storingAt: "total")
    put(2, at: [changedKey])
    #expect(cluster.replies(of: [client]) == [":21"] && cluster.value(of: "redis/0/total") == "21")
  }

  @Test mutating func suspendedScriptRunsAgainAfterCompaction() {
    let client = startSum()
    put(2, at: 1...20)
    cluster.apply(.compact(cluster.state.revision))
    #expect(cluster.replies(of: [client]) == [":40"])
  }

  @Test mutating func disconnectDiscardsSuspendedScript() {
    cluster.disconnect(startSum(storingAt: "total"))
    for _ in 0..<200 { cluster.tick() }
    #expect(cluster.commitCount == 0)
  }

  @Test mutating func suspendedScriptKeepsScriptsThatOthersCached() {
    let client = startSum()
    let other = cluster.connect(to: 1)
    cluster.send("EVAL 'return 1' 0", on: other)
    #expect(cluster.replies(of: [client, other]) == [":20", ":1"])
    cluster.send("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", on: other)
    #expect(cluster.replies(of: [other]) == [":1"])
  }

  @Test mutating func slowScriptIsNotStarvedByWritersOfItsKey() {
    put(1, at: 1...20)
    let slow = cluster.connect(to: 2)
    let writers = [cluster.connect(), cluster.connect(to: 1)]
    cluster.send("EVAL \"redis.call('incr', KEYS[1]) \(Self.sum)\" 1 lock 20", on: slow)
    for _ in 0..<2000 where cluster.isBusy(slow) {
      for writer in writers where !cluster.isBusy(writer) {
        cluster.send("EVAL \"return redis.call('incr', KEYS[1])\" 1 lock", on: writer)
      }
      cluster.tick()
    }
    #expect(cluster.read(slow) == ":20")
  }

  // MARK: Limits

  @Test(.slow) mutating func endlessScriptYieldsUntilItsWorkLimit() {
    #expect(client.call("EVAL", "pcall(function() while true do end end)", "0") == timeLimitError)
    #expect(client.server.maxWorkPerCall < 2 * RedisCodecDriver.sliceCost)
  }

  @Test mutating func endlessReadsTimeOutWithoutDelayingOtherClients() {
    let endless = cluster.connect(to: 2)
    let other = cluster.connect(to: 2)
    let script = "redis.call('set', 'a', 1) \(Self.mostWork) \(Self.sum)"
    cluster.send("EVAL \"\(script)\" 0 1e9\nGET a", on: endless)
    cluster.send("INCR b", on: other)
    #expect(cluster.replies(of: [other]) == [":1"] && cluster.isBusy(endless))
    #expect(cluster.replies(of: [endless]) == [timeLimitError + " $-1"])
  }

  @Test(arguments: [
    "local t = {} for i = 1, 1e9 do t[i] = s .. i end",
    "local t = {} for i = 1, 1e9 do t[s .. i] = true end",
    "for i = 1, 1e9 do local v = s .. i local function g() return v end end",
    "local function f(v) local w = f(v:rep(1)) end f(s:rep(4))",
  ])
  mutating func scriptFailsAtMemoryLimit(script: String) {
    let reply = client.call("EVAL", "local s = ('x'):rep(1e5) " + script, "0")
    #expect(reply == "-" + RedisError.scriptTooLarge.message)
  }

  @Test mutating func temporaryStringsAndVariablesDoNotCountTowardMemoryLimit() {
    let script = "local s = ('x'):rep(1e5) for i = 1, 1000 do local t = s .. i end return 1"
    #expect(client.call("EVAL", script, "0") == ":1")
  }

  @Test mutating func closuresKeepOnlyVariablesThatTheyUse() {
    let script = """
      local s = ('x'):rep(1e5) \
      for i = 1, 500 do local t = s .. i pcall(function() return i end) end return 1
      """
    #expect(client.call("EVAL", script, "0") == ":1")
  }

  @Test mutating func closuresShareCapturedVariables() {
    let script = """
      local t, total = {}, 0
      for i = 1, 3 do
        local n = i
        t[i] = function(step) return function() n = n + step total = total + n return n end end
        n = 10 * n
        if i == 2 then break end
      end
      local function f(n) if n == 0 then return total end return f(n - 1) end
      return {t[1](1)(), t[1](2)(), t[2](1)(), f(3), total}
      """
    #expect(client.call("EVAL", script, "0") == "*5 :11 :13 :21 :45 :45")
  }

  @Test mutating func spareCapacityOfStackIsCharged() {
    let script = "local function f(...) end f(('x'):rep(7e3):byte(1, -1)) redis.call('get', 'a')"
    client.server.freeStateByteCount = 80_000
    #expect(client.call("EVAL", script, "0").hasPrefix("-OOM"))
  }

  @Test mutating func replacedVersionsDoNotCountTowardMemoryLimit() {
    let script = """
      local s = ('x'):rep(1e5) for i = 1, 400 do redis.call('hset', 'h', 'f', s .. i) end \
      return redis.call('hstrlen', 'h', 'f')
      """
    #expect(client.call("EVAL", script, "0") == ":100003")
  }

  @Test mutating func failedScriptRestoresValueThatItReplacedRepeatedly() {
    let script = "for i = 1, 5 do redis.call('rpush', KEYS[1], i) end"
    let commands = """
      MULTI
      RPUSH l a
      EVAL "\(script)" 1 l
      EVAL "\(script) redis.call('del', 'l') \(script) error('x')" 1 l
      EXEC
      """
    _ = client.send(commands)
    #expect(client.send("LRANGE l 0 -1") == "*6 $1 a $1 1 $1 2 $1 3 $1 4 $1 5")
  }

  @Test mutating func waitingCountsTowardNeitherLimitsNorRetries() {
    let client = startSum(storingAt: "total")
    put(2, at: [1])
    for _ in 0..<20 { cluster.tick(after: 1000) }
    #expect(cluster.replies(of: [client]) == [":21"])
  }

  @Test(.slow) mutating func measuringSuspendedScriptCountsTowardWorkLimit() {
    let script = """
      local function f(depth, ...)
        if depth > 0 then return f(depth - 1, ...) end
        for i = 1, 200 do redis.call('get', i) end
      end
      f(40, ('x'):rep(7e3):byte(1, -1))
      """
    #expect(client.call("EVAL", script, "0") == timeLimitError)
  }

  @Test mutating func readsCountTowardWorkLimit() {
    let start = client.server.readLevels.count
    #expect(client.call("EVAL", "\(Self.mostWork) \(Self.sum)", "0", "1e9") == timeLimitError)
    let spareWork = RedisLimits.maxScriptWork - 37 * 70_000 * 99
    #expect(client.server.readLevels.count - start < spareWork / (8 * WorkBudget.requestCost))
  }

  @Test mutating func shortScriptFinishesWithoutFreeMemory() {
    client.server.freeStateByteCount = 0
    let script = "local s = ('x'):rep(1e5) for i = 1, 2e4 do end return #s"
    #expect(client.call("EVAL", script, "0") == ":100000")
  }

  @Test mutating func suspendedScriptHoldsItsReadsAsStateInsteadOfBuffers() {
    let value = [UInt8](repeating: 120, count: 1_000_000)
    cluster.apply(.operation(.put(Put(key: Array("redis/0/a".utf8), value: value))))
    let connection = cluster.connect()
    cluster.send("EVAL \"redis.call('strlen', 'a') while true do end\" 0", on: connection)
    for _ in 0..<20 { cluster.tick() }
    #expect(cluster.retainedByteCount(of: connection) > value.count)
    #expect(cluster.heldByteCount(of: connection) < 1000)
  }

  @Test mutating func positionalElementReplacesFieldWithSameKey() {
    let script = "local n = 0 for _ in pairs({[2] = 'x', 'a', 'b'}) do n = n + 1 end return n"
    #expect(client.call("EVAL", script, "0") == ":2")
  }

  @Test mutating func suspendedScriptIsChargedToConnection() {
    let script = "local s = ('x'):rep(1e6) return redis.call('get', 'a')"
    let connection = cluster.connect()
    cluster.send("EVAL \"\(script)\" 0", on: connection)
    var byteCounts: [Int] = []
    while cluster.isBusy(connection) {
      cluster.tick()
      byteCounts.append(cluster.retainedByteCount(of: connection))
    }
    #expect(byteCounts.contains { $0 > 1_000_000 } && byteCounts.last ?? .max < 1000)
    client.server.freeStateByteCount = 500_000
    #expect(client.call("EVAL", script, "0").hasPrefix("-OOM"))
    client.server.freeStateByteCount = 0
    #expect(client.call("EVAL", "return redis.call('get', 'a')", "0") == "$-1")
  }
}

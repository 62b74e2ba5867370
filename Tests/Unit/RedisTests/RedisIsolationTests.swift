import RoostStore
import RoostWire
import TestSupport
import Testing

/// Failed and read-only scripts change nothing and don't affect neighboring commands.
@Suite struct RedisIsolationTests {
  private var client = RedisTestClient()

  @Test(
    arguments: [
      "error('x')", "redis.call('dbsize')", "redis.pcall('keys', '*')", "redis.call('flushdb')",
      "local function f() f() end f()", "redis.call('reset')", "redis.call('quit')",
    ],
    [false, true]
  )
  mutating func failedScriptRollsBackOnlyItself(failure: String, usesMulti: Bool) {
    client.expectTranscript("SET k 1 EX 60 -> +OK")
    let commands = """
      INCR n
      EVAL "redis.call('incr','n') redis.call('persist','k') \
      redis.call('publish','c',1) \(failure)" 0
      EVAL "return redis.call('incr', 'n')" 0
      """
    let reply = client.send(usesMulti ? "SET n 0\nMULTI\n\(commands)\nEXEC" : commands)
    #expect(reply.contains(":1 -ERR ") && reply.hasSuffix(" :2"), "\(reply)")
    #expect(client.send("GET n\nTTL k") == "$1 2 :60")
    #expect(client.server.state.status.keys == 2)
  }

  @Test mutating func failedFlushDoesNotBlockLaterWrites() {
    _ = client.send("SET a 1\nMULTI\nEVAL \"redis.call('flushdb') error('x')\" 0\nINCR a")
    #expect(client.send("EXEC").hasSuffix(" :2"))
  }

  @Test mutating func scriptThatReturnsErrorReplyKeepsItsWrites() {
    #expect(
      client.call("EVAL", "redis.call('incr', 'n') return {err = 'NO way'}", "0") == "-NO way"
    )
    client.expectTranscript("GET n -> $1 1")
  }

  @Test mutating func execAbortsWhenSamePipelineModifiesWatchedKey() {
    #expect(client.send("WATCH a\nSET a 1\nMULTI\nSET a 2\nEXEC\nGET a").hasSuffix("*-1 $1 1"))
  }

  @Test mutating func transactionOverTimeLimitIsDiscarded() {
    let script = "EVAL \"\(RedisSuspensionTests.endlessLoop)\" 0"
    let reply = client.send("SET a 1\nMULTI\nSET a 2\nSELECT 1\n\(script)\nEXEC\nGET a")
    #expect(reply.contains("+QUEUED -ERR script exceeded its time") && reply.hasSuffix(" $1 1"))
  }

  @Test(arguments: RedisBoundaryTests.calls)
  mutating func readOnlyScriptNeverWrites(call: [String]) {
    _ = client.send("SET k 1 EX 60\nHSET h f 1")
    let requestCount = client.server.requestCount
    _ = client.send("EVAL_RO 'return redis.pcall(unpack(ARGV))' 0 " + call.joined(separator: " "))
    #expect(client.server.requestCount == requestCount)
  }

  @Test mutating func readOnlyScriptDoesNotBlockLaterWrites() {
    let digest = client.call("SCRIPT", "LOAD", "return redis.pcall(ARGV[1], 'n')").suffix(40)
    let commands = "EVALSHA_RO \(digest) 0 del\nINCR n\nEVALSHA_RO \(digest) 0 get"
    let error = "-ERR Write commands are not allowed from read-only scripts."
    #expect(client.send(commands) == "\(error) :1 $1 1")
    #expect(client.send("MULTI\n\(commands)\nEXEC").hasSuffix("*3 \(error) :2 $1 2"))
  }
}

import RoostBase
import RoostRedis
import TestSupport
import Testing

/// Deterministic smoke tests with random scripts and corrupted commands, complementing the fuzzer.
@Suite struct RedisFuzzTests {
  private static let luaTokens = [
    "and", "or", "not", "if", "then", "else", "end", "for", "in", "ipairs", "(", ")", "{", "}", "[",
    "]", "=", "==", "~=", "..", "...", "+", "-", "*", "/", "%", "^", "#", ",", ";", ":", "1", "2.5",
    "1e300", "0x7f", "'x'", "nil", "true", "t", "KEYS", "ARGV", "local", "function", "return",
    "while",
    "do", "repeat", "until", "break", "redis.call", "'get'", "'set'", "'incr'", "unpack", "select",
    "string.rep", "string.sub", "table.insert", "table.remove", "table.concat", "tonumber", "pcall",
  ]

  @Test func randomScriptsAlwaysProduceReply() {
    var random = SplitMix64(seed: 11)
    var server = CodecTestServer(codec: RedisCodec())
    for _ in 0..<scaled(500, full: 4000) {
      let count = random.draw(from: 1...14)
      let tokens = (0..<count).map { _ in
        Self.luaTokens[Int(random.below(UInt64(Self.luaTokens.count)))]
      }
      let script = "local t = {}; " + tokens.joined(separator: " ")
      let reply = server.send(RedisTestClient.encode(["EVAL", script, "1", "k", "a"]))
      #expect(reply.hasSuffix("\r\n") && !server.isClosed, "\(script)")
    }
  }

  @Test func corruptedCommandsProduceReplyOrCloseConnection() {
    var random = SplitMix64(seed: 12)
    let commands = [
      ["SET", "k", "1", "EX", "10", "NX"], ["GETRANGE", "k", "-9223372036854775808", "3"],
      ["SETRANGE", "k", "7", "x"], ["SCAN", "0", "MATCH", "[a-", "COUNT", "9"],
      ["EXPIRE", "k", "9223372036854775807"], ["INCRBYFLOAT", "n", "1e17"],
      ["HSET", "h", "f", "1"],
      ["MULTI"], ["EXEC"], ["WATCH", "k"], ["HELLO", "3"], ["DECRBY", "n", "-1"], ["KEYS", "*"],
    ]
    for _ in 0..<scaled(400, full: 3000) {
      var bytes = (0..<3).flatMap { _ in
        RedisTestClient.encode(commands[Int(random.below(UInt64(commands.count)))])
      }
      for _ in 0..<random.below(4) {
        bytes[Int(random.below(UInt64(bytes.count)))] = UInt8(random.below(256))
      }
      var server = CodecTestServer(codec: RedisCodec())
      let reply = server.send(bytes) + server.send(Array("\r\n".utf8))
      #expect(reply.isEmpty || reply.hasSuffix("\r\n"))
      if server.isClosed { #expect(reply.contains("-ERR ") || reply.contains("+OK")) }
    }
  }
}

import RoostBase
import RoostCodec
@testable import RoostRedis
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Expensive commands must yield or fail, and large replies must wait for the client.
@Suite struct RedisWorkLimitTests {
  private var client = RedisTestClient()
  private let timeLimitError = "-" + RedisError.scriptTimedOut.message
  private let workLimitError = "-" + RedisError.workLimitExceeded.message

  private func repeated(_ text: String, _ count: Int) -> String {
    String(repeating: text, count: count)
  }

  /// Sends a command and checks that no call to the codec took more than one atomic step.
  private mutating func call(
    _ arguments: [String],
    sourceLocation: SourceLocation = #_sourceLocation
  ) -> String {
    let reply = client.server.exchange(RedisTestClient.encode(arguments))
    let limit = WorkBudget.maxAtomicCost + RedisCodecDriver.sliceCost
    #expect(client.server.maxWorkPerCall <= limit, sourceLocation: sourceLocation)
    return RedisTestClient.flatten(String(decoding: reply.prefix(200) + [13, 10], as: UTF8.self))
  }

  // MARK: Commands

  @Test(.slow) mutating func mgetAcceptsThousandsOfKeys() {
    let keys = (1..<16_384).map { repeated("k", 75) + "\($0)" }
    #expect(call(["MGET"] + keys).hasPrefix("*\(keys.count) $-1"))
  }

  @Test(.slow) mutating func transactionAcceptsThousandsOfReads() {
    let reads = (0..<8000).map { "GET key:\($0)\n" }.joined()
    #expect(client.send("MULTI\n" + reads).hasSuffix("+QUEUED"))
    #expect(call(["EXEC"]).hasPrefix("*8000 $-1"))
  }

  @Test(.slow) mutating func msetAcceptsTransactionLimit() {
    let pairs = (0...CommandLimits.maxTransactionSize).flatMap { ["key:\($0)", "value"] }
    let reply = client.server.exchange(RedisTestClient.encode(["MSET"] + pairs))
    #expect(reply.starts(with: "-\(RedisError.tooManyKeys.message)".utf8))
    #expect(client.server.state.status.keys == 0)
    #expect(client.server.exchange(RedisTestClient.encode(["MSET"] + pairs[2...])).first == 43)
    #expect(client.server.state.status.keys == 10_000 && client.server.state.status.revision == 2)
  }

  @Test(.slow) mutating func execAcceptsWatchedWritesUpToTransactionLimit() {
    let keys = (0..<CommandLimits.maxTransactionSize).map { "key:\($0)" }
    let commands = [["WATCH"] + keys, ["MULTI"]] + keys.map { ["SET", $0, "value"] }
    _ = client.server.exchange(commands.flatMap { RedisTestClient.encode($0) })
    #expect(client.server.exchange(RedisTestClient.encode(["EXEC"])).starts(with: "*10000".utf8))
    #expect(client.server.state.status.keys == 10_000 && client.server.state.status.revision == 2)
    #expect(client.server.maxWorkPerCall < 5 * WorkBudget.maxAtomicCost / 2)
  }

  @Test mutating func hgetallAcceptsLargeHash() {
    client.server.put("redis/0/h", "\0RH" + repeated("\u{1}\0\0\0f\u{1}\0\0\0v", 75_000))
    #expect(call(["HGETALL", "h"]).hasPrefix("*150000 $1 f $1 v"))
  }

  @Test mutating func inputsWhoseCostExceedsTheirChargeAreSkipped() {
    client.server.put("redis/0/s", "\0RU\u{1}\0\0\0m\u{1}\0\0\0v")
    #expect(call(["ZINTERSTORE", "d", "1", "s"]).hasPrefix("-WRONGTYPE"))
    _ = client.send("HELLO 3\nPSUBSCRIBE *\(repeated("a", 255))b *b")
    #expect(client.send("PUBLISH \(repeated("a", 8000))b m").split(separator: " ").contains(":1"))
  }

  @Test mutating func hashCommandsAcceptManyFields() {
    let names = (0..<4000).map { "field:\($0)" }
    #expect(call(["HSET", "h"] + names.flatMap { [$0, "1"] }).hasPrefix(":4000 "))
    #expect(call(["HMGET", "h", "none"] + names).hasPrefix("*4001 $-1 $1 1"))
    #expect(call(["HGETALL", "h"]).hasPrefix("*8000 $7 field:0 $1 1"))
    #expect(call(["HDEL", "h"] + names.dropLast() + ["field:0"]).hasPrefix(":3999 "))
    #expect(client.send("HSET h a 1 a 2 field:3999 3\nHVALS h") == ":1 *2 $1 3 $1 2")
  }

  @Test mutating func expensiveTransactionFailsWithoutAffectingPipeline() {
    client.server.put("redis/0/k", "\0RS" + repeated("x", 1 << 20))
    let transaction = "MULTI\nSET a 2\n\(repeated("STRLEN k\n", 9))EXEC"
    let reply = client.send("SET a 1\n\(transaction)\nGET a")
    #expect(reply.hasSuffix("+QUEUED \(workLimitError) $1 1"))
  }

  @Test mutating func pipelineOfExpensiveCommandsYieldsBetweenThem() {
    client.server.put("redis/0/k", "\0RS" + repeated("x", 1 << 20))
    let reply = client.send(repeated("STRLEN k\n", 20) + "PING")
    #expect(reply == repeated(":\(1 << 20) ", 20) + "+PONG")
    #expect(client.server.maxWorkPerCall < WorkBudget.maxAtomicCost / 2)
    #expect(client.server.readLevels.count <= 20)
  }

  @Test mutating func transactionRunsCommandsFromManyBatchesInOrder() {
    let echoes = (0..<600).map { "ECHO \($0 % 10)\n" }.joined()
    let replies = (0..<600).map { " $1 \($0 % 10)" }.joined()
    #expect(client.send("MULTI\n\(echoes)EXEC").hasSuffix("*600" + replies))
  }

  @Test mutating func limitsPatternLengthAndBacktracking() {
    let limit = RedisLimits.maxGlobSegmentBytes
    client.server.put("redis/0/" + repeated("a", 1000), "1")
    #expect(call(["KEYS", "*" + repeated("a", limit)]).hasPrefix("*1 $1000"))
    #expect(call(["KEYS", repeated("*a", 1001)]).hasPrefix("*0"))
    for command in ["KEYS", "PSUBSCRIBE"] {
      #expect(call([command, "*" + repeated("a", limit + 1)]).hasPrefix("-ERR pattern has more"))
      #expect(
        call([command, "*[" + repeated("*", limit) + "]"]).hasPrefix("-ERR pattern has more")
      )
    }
    #expect(call(["KEYS", repeated("?", 1 << 16)]).hasPrefix("-ERR pattern exceeds"))
  }

  @Test mutating func keysYieldsWhileMatchingPage() {
    for index in 0..<8 { client.server.put("redis/0/\(index)" + repeated("a", 600), "1") }
    #expect(call(["KEYS", "*" + repeated("a", 200)]).hasPrefix("*8 $601 0aaa"))
    let cost = client.server.maxWorkPerCall
    #expect(cost > RedisCodecDriver.sliceCost && cost < 3 * RedisCodecDriver.sliceCost)
  }

  @Test(arguments: ["WATCH", "SUBSCRIBE"]) mutating func limitsRetainedNames(command: String) {
    let names = (10..<74).map { "\($0)" + repeated("k", RedisLimits.maxRetainedNameBytes / 64 - 2) }
    #expect(!call([command] + names).hasPrefix("-"))
    #expect(call([command, "k"]).contains("exceed 256 KiB"))
  }

  // MARK: Scripts

  @Test(
    .slow,
    arguments: [
      "local _ = s <= s", "local _ = s == s", "local _ = s .. 'x'", "t[s] = 1", "local _ = t[s]",
      "local _ = {unpack(t, 1, 16000)}", "s:rep(2)", "s:sub(2)", "redis.sha1hex(s)", "s:upper()",
      "('%s'):format(s)", "table.concat({s, s})", "pcall(error, s)", "tostring(1e-300)",
      "redis.call('echo', s)", "redis.pcall(s)", "select('#', unpack(t, 1, 16000))",
    ]
  )
  mutating func scriptIsChargedForBytes(statement: String) {
    // Use up most of the limit cheaply, because a debug build is slow at the operation itself. The
    // rest is enough for the loop's steps.
    let script = """
      redis.call('incr', 'n') local s, t = ARGV[1], {} for i = 1, 38 do s:rep(107) end
      for i = 1, 1000 do if ARGV[2] then \(statement) end end return 1
      """
    let text = repeated("x", 1 << 16)
    #expect(call(["EVAL", script, "0", text]).hasPrefix(":1 "))
    #expect(call(["EVAL", script, "0", text, "run"]).hasPrefix(timeLimitError))
    #expect(client.send("GET n") == "$1 1")
  }

  @Test(
    .slow,
    arguments: [
      ("local n = 0 for i = 1, 9900 do n = n + i end return n", ":49009950"),
      ("local t = {} for i = 1, 7000 do table.insert(t, i) end return #t", ":7000"),
      ("for i = 1, 500 do redis.call('set', 'k' .. i, i) end return 1", ":1"),
      ("local n = 0 " + String(repeating: "n = n + 1 -- one\n", count: 3800) + "return n", ":3800"),
    ]
  )
  mutating func longOrLargeScriptSucceeds(script: String, reply: String) {
    #expect(call(["EVAL", script, "0"]).hasPrefix(reply + " "))
  }

  @Test(arguments: ["'incrbyfloat', 'k'", "'hincrbyfloat', 'k', 'f'"])
  mutating func floatIncrementIsChargedForDigits(command: String) {
    let count = WorkBudget.maxAtomicCost / (16 * 4900) + 2
    let script = """
      for i = 1, 38 do ('x'):rep(7e4):rep(99) end
      for i = 1, \(count) do redis.call(\(command), '1e4900') end
      """
    #expect(call(["EVAL", script, "0"]).hasPrefix(timeLimitError))
  }

  @Test mutating func scriptIsChargedForParsing() {
    #expect(call(["SCRIPT", "LOAD", repeated(";", 1 << 16)]).hasPrefix(workLimitError))
    #expect(call(["EVAL", repeated(" ", 1 << 20), "0"]).contains("script exceeds 64 KiB"))
  }

  // MARK: Backpressure

  @Test func parserConsumesArgumentsOfPartialCommand() {
    var driver = RedisCodecDriver()
    driver.parse(Array("*3\r\n".utf8))
    driver.parse()
    #expect(driver.input.count == 1 && driver.codec.heldByteCount > 0)
    driver.parse(Array("$6\r\nCLIENT\r\n$7\r\nSETNAME\r\n$2\r\na".utf8))
    #expect(driver.input == Array("$2\r\na".utf8) && !driver.codec.isPaused)
    driver.parse(Array("b\r\n".utf8))
    #expect(driver.readText() == "+OK" && driver.codec.heldByteCount == 0)
  }

  @Test func replyThatRepeatsLargeValueIsWrittenAsClientReads() throws {
    var driver = RedisCodecDriver()
    driver.parse(RedisTestClient.encode(["MGET"] + Array(repeating: "k", count: 7)))
    let request = try #require(driver.output.requests.first)
    #expect(driver.output.requests.count == 1)
    let value = entry("redis/0/k", byteCount: 1 << 20)
    driver.reply(.value(revision: Revision(1), value), to: request)
    let (byteCount, _) = readAll(&driver)
    #expect(byteCount == "*7\r\n".utf8.count + 7 * ("$1048576\r\n\r\n".utf8.count + 1 << 20))
  }

  @Test func messageForManyPatternsIsWrittenAsClientReads() {
    var driver = RedisCodecDriver()
    // A single `*` would also receive Sentinel events, which need a timer.
    driver.parse(RedisTestClient.encode(["PSUBSCRIBE"] + (2...21).map { repeated("*", $0) }))
    let requests = driver.output.requests
    for request in requests { driver.reply(.watching(from: Revision(1)), to: request) }
    #expect(driver.readText().hasSuffix(":20"))
    let message = entry("redis/channels/c\012345678", byteCount: 1 << 19)
    let change = WatchEvent.Change(isRemoval: false, entry: message)
    let event = Event.watch(
      WatchEvent(watches: requests.map(\.correlationID), revision: Revision(1), changes: [change])
    ).encoded()
    driver.deliver(event)
    #expect(
      (event.count..<2 * event.count).contains(driver.codec.unsentByteCount)
        && driver.drain().eventByteCount == 0
    )
    let (byteCount, eventByteCount) = readAll(&driver)
    #expect(byteCount > 19 << 19 && eventByteCount == event.count)
  }

  private func entry(_ key: String, byteCount: Int) -> KeyValue {
    KeyValue(
      key: Array(key.utf8),
      value: [UInt8](repeating: 120, count: byteCount),
      revisions: (Revision(1), Revision(1)),
      version: 1
    )
  }

  /// Reads until the codec is idle, checking that the outbox stays small and that no timer is set.
  private func readAll(_ driver: inout RedisCodecDriver) -> (byteCount: Int, eventByteCount: Int) {
    var byteCount = 0
    var eventByteCount = 0
    repeat {
      driver.resume()
      #expect(driver.outbox.pendingByteCount < 2 * Outbox.highWaterMark)
      #expect(driver.codec.nextDeadline == .distantFuture)
      let sent = driver.drain()
      byteCount += sent.bytes.count
      eventByteCount += sent.eventByteCount
    } while driver.codec.hasPendingWork
    #expect(driver.codec.heldByteCount == 0)
    return (byteCount, eventByteCount)
  }
}

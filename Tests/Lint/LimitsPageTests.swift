import RoostNode
import RoostRedis
import RoostStore
import RoostWire
import Testing

@Suite struct LimitsPageTests {
  private static func bytes(_ count: some BinaryInteger) -> String {
    for (shift, unit) in [(30, "GiB"), (20, "MiB"), (10, "KiB")]
    where count >= 1 << shift && count % (1 << shift) == 0 {
      return "\(count >> shift) \(unit)"
    }
    return "\(count) bytes"
  }

  private static func number(_ count: some BinaryInteger) -> String {
    var digits = Array(String(count))
    var place = digits.count - 3
    while place > 0 {
      digits.insert(" ", at: place)
      place -= 3
    }
    return String(digits)
  }

  private static func time(_ duration: Duration) -> String {
    let (seconds, attoseconds) = duration.components
    if attoseconds != 0 { return "\(duration / .microseconds(1)) us" }
    for (length, unit) in [(86_400, "days"), (60, "minutes")]
    where seconds >= 2 * Int64(length) && seconds % Int64(length) == 0 {
      return "\(seconds / Int64(length)) \(unit)"
    }
    return "\(seconds) s"
  }

  private static func table(_ head: String, _ rows: [(String, String)]) -> String {
    let lines = rows.map { "| \($0.0) | \($0.1) |\n" }.joined()
    return "## \(head)\n\n| what | limit |\n| --- | --- |\n\(lines)"
  }

  private static var requests: [(String, String)] {
    let state = StateLimits()
    return [
      ("key", "1 byte to \(bytes(CommandLimits.keyByteCount))"),
      ("value", bytes(CommandLimits.valueByteCount)),
      ("name of a lock", bytes(CommandLimits.lockNameByteCount)),
      ("label of a session", bytes(CommandLimits.labelByteCount)),
      (
        "time to live",
        "\(StateLimits.minTTL) ms to \(time(.milliseconds(StateLimits.maxTTL)))"
      ),
      (
        "rest of a lock whose holder died", time(.milliseconds(StateLimits.maxLockDelay))
      ),
      ("compares and key operations that one transaction executes", number(state.operations)),
      (
        "compares and operations in all branches of a transaction",
        number(CommandLimits.maxStepsPerTransaction)
      ),
      ("transactions within each other", number(CommandLimits.nestingDepth)),
      ("locks taken together", number(CommandLimits.maxLocksPerAcquire)),
      ("rules of a user", number(CommandLimits.maxRulesPerUser)),
      ("prefix in a rule", bytes(CommandLimits.ruleByteCount)),
      ("reply to a write", bytes(state.replyBytes)),
      ("page of a range", "\(number(state.pageKeys)) keys, \(bytes(state.pageBytes))"),
      ("unanswered requests of a session", number(state.requestWindow)),
    ]
  }

  private static var cluster: [(String, String)] {
    let state = StateLimits()
    let age = time(.nanoseconds(Int64(state.historyAge)))
    return [
      ("sessions", number(state.sessions)),
      ("leases", number(state.leases)),
      ("locks held or awaited", number(state.claims)),
      ("prefixes bound to a lock", number(state.bindings)),
      (
        "history of keys",
        "\(number(state.historyRevisions)) revisions or \(age), whichever is longer"
      ),
      ("bytes of history", "\(bytes(state.historyBytes)), or a tenth of the live data if more"),
      ("stored replies of a session", bytes(state.storedReplyBytes)),
      ("stored replies of all sessions", bytes(state.allStoredReplyBytes)),
      (
        "remembered requests without a session",
        "\(number(state.oneShots)), \(bytes(state.oneShotBytes))"
      ),
    ]
  }

  private static var node: [(String, String)] {
    let node = NodeLimits()
    return [
      ("connections", number(node.connections)),
      (
        "watches; of one connection",
        "\(number(node.watches)); \(number(node.maxWatchesPerConnection))"
      ),
      ("time to say hello", time(node.handshakeTimeout)),
      ("time for one frame to arrive", time(node.frameTimeout)),
      ("bytes that wait for a slow reader", bytes(node.outboxBytes)),
    ]
  }

  private static var redis: [(String, String)] {
    [
      ("name of a key, channel, or channel pattern", bytes(RedisLimits.nameByteCount)),
      ("arguments of a command", number(RedisLimits.maxArgumentsPerCommand)),
      ("bytes of a command", bytes(RedisLimits.commandByteCount)),
      ("bytes that one answer reads", bytes(RedisLimits.readByteCount)),
      ("commands between `MULTI` and `EXEC`", bytes(RedisLimits.queueByteCount)),
      ("watched keys of a connection", number(RedisLimits.watchedKeys)),
      ("channels of a connection", number(RedisLimits.channels)),
      ("script", bytes(RedisLimits.scriptByteCount)),
      ("steps of a script", number(RedisLimits.scriptSteps)),
      ("steps of all scripts in one `MULTI`", number(RedisLimits.maxScriptStepsPerTransaction)),
      ("total allocations of a script", bytes(RedisLimits.scriptMemory)),
    ]
  }

  @Test func thePageListsEveryLimitAsTheCodeHasIt() throws {
    try ReferencePage(name: "reference/LIMITS.md").expect(
      [
        Self.table("A request", Self.requests),
        Self.table("A cluster", Self.cluster),
        Self.table("A node", Self.node),
        Self.table("A client of Redis", Self.redis),
      ].joined(separator: "\n")
    )
  }
}

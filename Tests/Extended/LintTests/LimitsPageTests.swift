import RoostBase
import RoostNode
import RoostRedis
import RoostServer
import RoostStore
import RoostWire
import Testing

@Suite struct LimitsPageTests {
  private static func formatBytes(_ count: some BinaryInteger) -> String {
    for (shift, unit) in [(30, "GiB"), (20, "MiB"), (10, "KiB")]
    where count >= 1 << shift && count % (1 << shift) == 0 {
      return "\(count >> shift) \(unit)"
    }
    return "\(count) bytes"
  }

  private static func formatCount(_ count: some BinaryInteger) -> String {
    var digits = Array(String(count))
    var index = digits.count - 3
    while index > 0 {
      digits.insert(",", at: index)
      index -= 3
    }
    return String(digits)
  }

  private static func formatDuration(_ duration: Duration) -> String {
    let (seconds, attoseconds) = duration.components
    if attoseconds != 0 { return "\(duration / .microseconds(1)) us" }
    for (unitSeconds, unit) in [(86_400, "days"), (60, "minutes")]
    where seconds >= 2 * Int64(unitSeconds) && seconds % Int64(unitSeconds) == 0 {
      return "\(seconds / Int64(unitSeconds)) \(unit)"
    }
    return "\(seconds) s"
  }

  private static func table(_ heading: String, _ rows: [(String, String)]) -> String {
    let lines = rows.map { "| \($0.0) | \($0.1) |\n" }.joined()
    return "## \(heading)\n\n| Resource | Limit |\n| --- | --- |\n\(lines)"
  }

  private static var requestRows: [(String, String)] {
    let limits = StateLimits()
    return [
      ("Key size", "1 byte to \(formatBytes(CommandLimits.keyByteCount))"),
      ("Value size", formatBytes(CommandLimits.valueByteCount)),
      ("Lock name size", formatBytes(CommandLimits.lockNameByteCount)),
      ("Session label size", formatBytes(CommandLimits.labelByteCount)),
      ("Key TTL", "\(StateLimits.minTTL) ms to \(CommandLimits.maxKeyTTL / 31_557_600_000) years"),
      (
        "Session or lease TTL",
        "\(StateLimits.minTTL) ms to \(formatDuration(.milliseconds(StateLimits.maxTTL)))"
      ),
      (
        "Lock delay", formatDuration(.milliseconds(CommandLimits.maxLockDelay))
      ),
      (
        "Transaction size: comparisons, and operations in each branch",
        formatCount(CommandLimits.maxTransactionSize)
      ),
      ("Request size", formatBytes(Request.byteLimit)),
      (
        "Keys visited per transaction, plus twice the number of stored keys",
        formatCount(limits.transactionKeys)
      ),
      ("Keys visited per transaction that skips the log", formatCount(limits.queryKeys)),
      (
        "Stored values over 256 bytes appended to per transaction",
        formatBytes(CommandLimits.maxUpdatedBytes)
      ),
      ("Stored values compared per transaction", formatBytes(CommandLimits.maxComparedBytes)),
      ("Transaction nesting depth", formatCount(CommandLimits.nestingDepth)),
      ("Locks per acquire request", formatCount(CommandLimits.maxLocksPerAcquire)),
      ("Claimed keys per prefix (jobs in progress)", formatCount(CommandLimits.maxKeysPerClaim)),
      ("Rules per user", formatCount(CommandLimits.maxRulesPerUser)),
      ("Tokens per user", formatCount(CommandLimits.maxTokensPerUser)),
      ("Password", formatBytes(PasswordSalt.maxPasswordByteCount)),
      ("Rule prefix size", formatBytes(CommandLimits.ruleByteCount)),
      ("Write reply size, excluding deferred results", formatBytes(limits.replyBytes)),
      ("Range page size", "\(formatCount(limits.pageKeys)) keys, \(formatBytes(limits.pageBytes))"),
      ("In-flight requests per session", formatCount(limits.requestWindow)),
    ]
  }

  private static var clusterRows: [(String, String)] {
    let limits = StateLimits()
    let age = formatDuration(.nanoseconds(Int64(limits.historyAge)))
    return [
      ("Sessions", formatCount(limits.sessions)),
      ("Leases", formatCount(limits.leases)),
      ("Lock holders and waiters", formatCount(limits.lockRequests)),
      ("Prefixes bound to a lock", formatCount(limits.bindings)),
      ("Stored data", "the storage quota; see `kvctl setting list`"),
      (
        "Key history retention (default)",
        "\(formatCount(limits.historyRevisions)) revisions or \(age), whichever is longer"
      ),
      (
        "Key history size (default)",
        "\(formatBytes(Int(limits.minHistoryBytes))) or half the size of the data, whichever is "
          + "more, up to a quarter of the storage quota"
      ),
      ("Stored replies per session", formatBytes(limits.storedReplyBytes)),
      ("Stored replies across all sessions", formatBytes(limits.totalStoredReplyBytes)),
      (
        "Stored replies to sessionless requests",
        "\(formatCount(limits.oneShots)), \(formatBytes(limits.oneShotBytes))"
      ),
    ]
  }

  private static var nodeRows: [(String, String)] {
    let limits = NodeLimits()
    let server = ServerSettings(id: .zero, cluster: .zero) { $0 }
    let budget = MemoryBudget(processByteCount: 512 << 20)
    return [
      ("Connections", formatCount(limits.maxConnections)),
      ("State of users' connections with 512 MiB", formatBytes(budget.clientStateByteCount)),
      ("Unauthenticated connections with 512 MiB", formatBytes(budget.unauthenticatedByteCount)),
      ("Handshake timeout", formatDuration(limits.handshakeTimeout)),
      ("Frame timeout", formatDuration(limits.frameTimeout)),
      ("Send buffer per connection", formatBytes(limits.maxSendBufferBytes)),
      (
        "Buffers beyond 16 KiB per connection",
        "\(formatBytes(server.maxClientBufferBytes)), or a sixteenth of the memory if that is less"
      ),
    ]
  }

  private static var redisRows: [(String, String)] {
    [
      ("Key, channel name, or channel pattern size", formatBytes(RedisLimits.maxNameBytes)),
      ("Pattern text after each `*`", formatBytes(RedisLimits.maxGlobSegmentBytes)),
      ("Arguments per command", formatCount(RedisLimits.maxArgumentsPerCommand)),
      ("Command size", formatBytes(RedisLimits.maxCommandBytes)),
      ("Arguments before authentication", formatCount(RedisLimits.maxUnauthenticatedArguments)),
      (
        "Command size before authentication",
        formatBytes(RedisLimits.maxUnauthenticatedCommandBytes)
      ),
      ("Data read per reply", formatBytes(RedisLimits.maxReadBytes)),
      ("Commands queued between `MULTI` and `EXEC`", formatBytes(RedisLimits.maxQueuedBytes)),
      ("Watched keys per connection", formatCount(RedisLimits.maxWatchedKeys)),
      ("Size of a hash, list, set, or sorted set", formatBytes(CommandLimits.valueByteCount)),
      ("Elements per list, set, or sorted set", formatCount(RedisLimits.maxCollectionElements)),
      ("Keys per blocking pop", formatCount(RedisLimits.maxBlockingPopKeys)),
      ("Channels per connection", formatCount(RedisLimits.maxSubscriptions)),
      (
        "Total size of watched keys, and of channels", formatBytes(RedisLimits.maxRetainedNameBytes)
      ),
      ("Stored scripts per user", formatCount(RedisLimits.maxStoredScriptsPerUser)),
      ("Script size", formatBytes(RedisLimits.maxScriptBytes)),
      ("Work per script, at about 1 ns per unit", formatCount(RedisLimits.maxScriptWork)),
      ("Memory per script", formatBytes(RedisLimits.maxScriptMemoryBytes)),
      ("Status or error message from a script", formatBytes(RedisLimits.maxScriptMessageBytes)),
    ]
  }

  @Test func limitTablesMatchConstants() throws {
    try ReferencePage(name: "reference/LIMITS.md").expect(
      [
        Self.table("Request limits", Self.requestRows),
        Self.table("Cluster limits", Self.clusterRows),
        Self.table("Node limits", Self.nodeRows),
        Self.table("Redis limits", Self.redisRows),
      ].joined(separator: "\n")
    )
  }
}

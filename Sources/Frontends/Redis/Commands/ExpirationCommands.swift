/// Commands that read or change a key's TTL.
enum ExpirationCommands {
  static let specs: [String: CommandSpec] = [
    "EXPIRE": CommandSpec(-3, expire), "PEXPIRE": CommandSpec(-3, expire),
    "EXPIREAT": CommandSpec(-3, expire), "PEXPIREAT": CommandSpec(-3, expire),
    "TTL": .readOnly(2, timeToLive), "PTTL": .readOnly(2, timeToLive),
    "EXPIRETIME": .readOnly(2, timeToLive), "PEXPIRETIME": .readOnly(2, timeToLive),
    "PERSIST": CommandSpec(2, persist),
  ]

  private static let units = [
    "EXPIRE": "EX", "PEXPIRE": "PX", "EXPIREAT": "EXAT", "PEXPIREAT": "PXAT",
  ]

  /// Parses an EX, PX, EXAT, or PXAT argument, returning `nil` if the time is in the past.
  static func parseExpiration(
    _ unit: String,
    _ command: RedisCommand,
    _ index: Int,
    _ scope: RedisScope
  ) throws(CommandInterruption) -> RedisEntry.Lifetime? {
    guard ["EX", "PX", "EXAT", "PXAT"].contains(unit) else { throw .failure(.syntax) }
    guard try command.integer(index) > 0 else {
      throw .failure(.invalidExpireTime(command.name))
    }
    return try lifetime(unit, command, index, scope)
  }

  /// Parses an expiration argument without requiring it to be positive.
  private static func lifetime(
    _ unit: String,
    _ command: RedisCommand,
    _ index: Int,
    _ scope: RedisScope
  ) throws(CommandInterruption) -> RedisEntry.Lifetime? {
    let value = try command.integer(index)
    let inSeconds = unit.hasPrefix("E")
    let (time, overflow) = value.multipliedReportingOverflow(by: inSeconds ? 1000 : 1)
    guard !overflow else { throw .failure(.invalidExpireTime(command.name)) }
    let isAbsolute = unit.hasSuffix("AT")
    let (ttl, underflow) = time.subtractingReportingOverflow(isAbsolute ? scope.wallTime : 0)
    guard !underflow, ttl > 0 else { return nil }
    guard ttl <= .max - scope.wallTime else { throw .failure(.invalidExpireTime(command.name)) }
    return .expiring(RedisTTL(clamping: UInt64(ttl)))
  }

  @Sendable private static func expire(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let conditions = try parseConditions(of: command)
    try scope.meter.charge(keys: command.count - 2)
    let lifetime = try lifetime(units[command.name] ?? "EX", command, 2, scope)
    let key = try scope.key(command[1])
    guard try scope.transaction.exists(key) else { return .integer(0) }
    if !conditions.isEmpty, let entry = try scope.transaction.entry(at: key) {
      let currentTTL = try scope.transaction.remainingTTL(of: entry)
      guard satisfiesConditions(conditions, currentTTL, lifetime) else { return .integer(0) }
    }
    if let lifetime {
      try scope.transaction.setLifetime(of: key, lifetime)
    } else {
      _ = try scope.transaction.remove([key])
    }
    return .integer(1)
  }

  private static func parseConditions(
    of command: RedisCommand
  ) throws(CommandInterruption) -> Set<String> {
    var conditions: Set<String> = []
    for index in try command.optionIndices(from: 3) {
      guard ["NX", "XX", "GT", "LT"].contains(command.keyword(index)) else {
        throw .failure("ERR Unsupported option \(command.excerpt(index))")
      }
      conditions.insert(command.keyword(index))
    }
    guard !conditions.contains("NX") || conditions.count == 1 else {
      throw .failure("ERR NX and XX, GT or LT options at the same time are not compatible")
    }
    guard !conditions.isSuperset(of: ["GT", "LT"]) else {
      throw .failure("ERR GT and LT options at the same time are not compatible")
    }
    return conditions
  }

  /// Returns whether the NX, XX, GT, and LT conditions allow the new lifetime.
  ///
  /// `currentTTL` is `nil` if the key doesn't expire.
  private static func satisfiesConditions(
    _ conditions: Set<String>,
    _ currentTTL: UInt64?,
    _ lifetime: RedisEntry.Lifetime?
  ) -> Bool {
    var newTTL: UInt64 = 0
    if case .expiring(let ttl)? = lifetime { newTTL = ttl.milliseconds }
    return conditions.allSatisfy { condition in
      switch condition {
      case "NX": currentTTL == nil
      case "XX": currentTTL != nil
      case "GT": currentTTL.map { newTTL > $0 } ?? false
      default: currentTTL.map { newTTL < $0 } ?? true
      }
    }
  }

  @Sendable private static func timeToLive(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard let entry = try scope.transaction.entry(at: try scope.key(command[1])) else {
      return .integer(-2)
    }
    guard let ttl = try scope.transaction.remainingTTL(of: entry) else { return .integer(-1) }
    let name = command.name
    let time = Int64(clamping: ttl) + (name.hasSuffix("TIME") ? scope.wallTime : 0)
    return .integer(name.hasPrefix("P") ? time : (time + 500) / 1000)
  }

  @Sendable static func persist(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    guard let entry = try scope.transaction.entry(at: key), entry.lifetime != .unbounded else {
      return .integer(0)
    }
    try scope.transaction.setLifetime(of: key, .unbounded)
    return .integer(1)
  }
}

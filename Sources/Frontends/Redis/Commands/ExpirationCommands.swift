/// Times to live.
enum ExpirationCommands {
  static let specs: [String: CommandSpec] = [
    "EXPIRE": CommandSpec(-3, expire), "PEXPIRE": CommandSpec(-3, expire),
    "EXPIREAT": CommandSpec(-3, expire), "PEXPIREAT": CommandSpec(-3, expire),
    "TTL": .readOnly(2, remaining), "PTTL": .readOnly(2, remaining),
    "EXPIRETIME": .readOnly(2, remaining), "PEXPIRETIME": .readOnly(2, remaining),
    "PERSIST": CommandSpec(2, persist),
  ]

  /// The shortest life that the cluster grants, and the longest, in milliseconds.
  private static let minTTL: Int64 = 100
  private static let maxTTL: Int64 = 366 * 86_400_000

  /// The time that an option of SET names, or a command like it; nil: it has passed.
  static func parseExpiration(
    _ unit: String,
    _ command: RedisCommand,
    _ place: Int,
    _ turn: RedisTurn
  ) throws(CommandInterruption) -> RedisEntry.Lifetime? {
    guard ["EX", "PX", "EXAT", "PXAT"].contains(unit) else { throw .failure(.syntax) }
    guard try command.integer(place) > 0 else {
      throw .failure(.invalidExpireTime(command.name))
    }
    return try lifetime(unit, command, place, turn)
  }

  /// The same without the rule that the number is above 0.
  private static func lifetime(
    _ unit: String,
    _ command: RedisCommand,
    _ place: Int,
    _ turn: RedisTurn
  ) throws(CommandInterruption) -> RedisEntry.Lifetime? {
    let number = try command.integer(place)
    let inSeconds = unit.hasPrefix("E")
    let (time, overflow) = number.multipliedReportingOverflow(by: inSeconds ? 1000 : 1)
    guard !overflow else { throw .failure(.invalidExpireTime(command.name)) }
    let isMoment = unit.hasSuffix("AT")
    let (rest, isTooFar) = time.subtractingReportingOverflow(isMoment ? turn.wallTime : 0)
    guard !isTooFar, rest > 0 else { return nil }
    guard rest <= maxTTL else { throw .failure(.expireTimeTooLarge(command.name)) }
    return .milliseconds(UInt64(max(rest, minTTL)))
  }

  @Sendable private static func expire(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let units = ["EXPIRE": "EX", "PEXPIRE": "PX", "EXPIREAT": "EXAT", "PEXPIREAT": "PXAT"]
    let lifetime = try lifetime(units[command.name] ?? "EX", command, 2, turn)
    let conditions = Set((3..<command.count).map { command.keyword($0) })
    guard conditions.isSubset(of: ["NX", "XX", "GT", "LT"]) else {
      throw .failure("ERR Unsupported option \(conditions.sorted().joined(separator: " "))")
    }
    guard conditions.count <= 1 || conditions == ["XX", "GT"] || conditions == ["XX", "LT"] else {
      throw .failure(
        "ERR NX and XX, GT or LT options at the same time are not compatible"
      )
    }
    let key = try turn.key(command[1])
    guard try turn.workspace.exists(key) else { return .integer(0) }
    if !conditions.isEmpty, let entry = try turn.workspace.entry(at: key) {
      let present = try turn.workspace.remaining(of: entry)
      guard allows(conditions, present, lifetime) else { return .integer(0) }
    }
    if let lifetime {
      try turn.workspace.setLifetime(of: key, lifetime)
    } else {
      _ = try turn.workspace.remove([key])
    }
    return .integer(1)
  }

  /// Whether a lifetime may replace the present one; nil stands for no end.
  private static func allows(
    _ conditions: Set<String>,
    _ present: UInt64?,
    _ lifetime: RedisEntry.Lifetime?
  ) -> Bool {
    var wanted: UInt64 = 0
    if case .milliseconds(let time)? = lifetime { wanted = time }
    return conditions.allSatisfy { condition in
      switch condition {
      case "NX": present == nil
      case "XX": present != nil
      case "GT": present.map { wanted > $0 } ?? false
      default: present.map { wanted < $0 } ?? true
      }
    }
  }

  @Sendable private static func remaining(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard let entry = try turn.workspace.entry(at: try turn.key(command[1])) else {
      return .integer(-2)
    }
    guard let rest = try turn.workspace.remaining(of: entry) else { return .integer(-1) }
    let name = command.name
    let time = Int64(clamping: rest) + (name.hasSuffix("TIME") ? turn.wallTime : 0)
    return .integer(name.hasPrefix("P") ? time : (time + 500) / 1000)
  }

  @Sendable private static func persist(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    guard let entry = try turn.workspace.entry(at: key), entry.lifetime != .unbounded else {
      return .integer(0)
    }
    try turn.workspace.setLifetime(of: key, .unbounded)
    return .integer(1)
  }
}

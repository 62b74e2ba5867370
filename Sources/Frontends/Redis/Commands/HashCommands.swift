/// Hash commands, which lock libraries use for reentrant locks.
///
/// Each hash is stored as a single value, so hashes should be small.
enum HashCommands {
  static let specs: [String: CommandSpec] = [
    "HSET": CommandSpec(-4, set), "HMSET": CommandSpec(-4, set),
    "HSETNX": CommandSpec(4, setIfAbsent),
    "HGET": .readOnly(3, get), "HMGET": .readOnly(-3, getMany),
    "HGETALL": .readOnly(2, list), "HKEYS": .readOnly(2, list), "HVALS": .readOnly(2, list),
    "HEXISTS": .readOnly(3, get), "HSTRLEN": .readOnly(3, get), "HLEN": .readOnly(2, list),
    "HDEL": CommandSpec(-3, delete), "HINCRBY": CommandSpec(4, increment),
  ]

  private static func hash(
    at key: RedisKey,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisHash {
    guard let value = try turn.value(at: key) else { return RedisHash() }
    guard case .hash(let hash) = value else { throw .failure(.wrongType) }
    return hash
  }

  /// Returns the value of the field that a command names in its second argument.
  private static func value(
    for command: RedisCommand,
    in hash: RedisHash,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> ArraySlice<UInt8>? {
    try hash.values(of: command.arguments[2...2], &turn.meter)[0]
  }

  @Sendable private static func set(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 0 else {
      throw .failure(.wrongNumberOfArguments(command.name))
    }
    let key = try turn.key(command[1])
    var hash = try hash(at: key, &turn)
    let oldCount = hash.count
    let indices = stride(from: 2, to: command.count, by: 2)
    try hash.update(indices.map { (command[$0], command[$0 + 1]) }, &turn.meter)
    try turn.transaction.put(hash.encoded, at: key, nil)
    return command.name == "HMSET" ? .ok : .integer(Int64(hash.count - oldCount))
  }

  @Sendable private static func setIfAbsent(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try turn.key(command[1]), &turn)
    guard try value(for: command, in: hash, &turn) == nil else { return .integer(0) }
    return try set(command, &turn)
  }

  @Sendable private static func get(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try turn.key(command[1]), &turn)
    let value = try value(for: command, in: hash, &turn)
    return switch command.name {
    case "HEXISTS": .integer(value == nil ? 0 : 1)
    case "HSTRLEN": .integer(Int64(value?.count ?? 0))
    default: value.map { .bytes($0) } ?? .null
    }
  }

  @Sendable private static func getMany(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try turn.key(command[1]), &turn)
    var replies = AggregateReplyBuilder()
    for value in try hash.values(of: command.arguments.dropFirst(2), &turn.meter) {
      try replies.append(value.map { .bytes($0) } ?? .null, &turn.meter)
    }
    return replies.reply()
  }

  @Sendable private static func list(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try turn.key(command[1]), &turn)
    if command.name == "HLEN" { return .integer(Int64(hash.count)) }
    let (includesNames, includesValues) = (command.name != "HVALS", command.name != "HKEYS")
    var replies = AggregateReplyBuilder()
    var previous: RedisHash.Field?
    while let field = hash.field(after: previous) {
      if includesNames { try replies.append(.bytes(hash.encoded[field.name]), &turn.meter) }
      if includesValues { try replies.append(.bytes(hash.encoded[field.value]), &turn.meter) }
      previous = field
    }
    return replies.reply(includesNames && includesValues ? .map : .array)
  }

  @Sendable private static func delete(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    var hash = try hash(at: key, &turn)
    let oldCount = hash.count
    try hash.update(command.arguments.dropFirst(2).map { ($0, nil) }, &turn.meter)
    guard hash.count < oldCount else { return .integer(0) }
    if hash.count == 0 {
      _ = try turn.transaction.remove([key])
    } else {
      try turn.transaction.put(hash.encoded, at: key, nil)
    }
    return .integer(Int64(oldCount - hash.count))
  }

  @Sendable private static func increment(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let delta = try command.integer(3)
    let key = try turn.key(command[1])
    var hash = try hash(at: key, &turn)
    let sum = try NumberCommands.sum(of: try value(for: command, in: hash, &turn), delta)
    try hash.update([(command[2], Array(String(sum).utf8))], &turn.meter)
    try turn.transaction.put(hash.encoded, at: key, nil)
    return .integer(sum)
  }
}

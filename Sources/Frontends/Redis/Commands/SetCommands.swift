/// Set commands, which libraries use for group membership.
enum SetCommands {
  static let specs: [String: CommandSpec] = [
    "SADD": CommandSpec(-3, update), "SREM": CommandSpec(-3, update),
    "SCARD": .readOnly(2, count), "SISMEMBER": .readOnly(3, contains),
    "SMISMEMBER": .readOnly(-3, contains), "SMEMBERS": .readOnly(2, members),
  ]

  private static func set(
    at key: RedisKey,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisHash {
    guard let value = try turn.value(at: key) else {
      return RedisHash(header: StoredValue.setHeader)
    }
    guard case .set(let set) = value else { throw .failure(.wrongType) }
    return set
  }

  @Sendable private static func update(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    var set = try set(at: key, &turn)
    let oldCount = set.count
    let value: [UInt8]? = command.name == "SADD" ? [] : nil
    try set.update(command.arguments.dropFirst(2).map { ($0, value) }, &turn.meter)
    guard set.count <= RedisLimits.maxCollectionElements else { throw .failure(.tooManyElements) }
    if set.count != oldCount { try turn.putCollection(set.encoded, count: set.count, at: key) }
    return .integer(Int64(abs(set.count - oldCount)))
  }

  @Sendable private static func count(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    .integer(Int64(try set(at: try turn.key(command[1]), &turn).count))
  }

  @Sendable private static func contains(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let set = try set(at: try turn.key(command[1]), &turn)
    let values = try set.values(of: command.arguments.dropFirst(2), &turn.meter)
    let replies = values.map { RedisReply.integer($0 == nil ? 0 : 1) }
    return command.name == "SISMEMBER" ? replies[0] : .array(replies)
  }

  @Sendable private static func members(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let set = try set(at: try turn.key(command[1]), &turn)
    var replies = AggregateReplyBuilder()
    for field in set.fields { try replies.append(.bytes(set.encoded[field.name]), &turn.meter) }
    return replies.reply(.set)
  }
}

/// Set commands, which libraries use for group membership.
enum SetCommands {
  static let specs: [String: CommandSpec] = [
    "SADD": CommandSpec(-3, update), "SREM": CommandSpec(-3, update),
    "SCARD": .readOnly(2, count), "SISMEMBER": .readOnly(3, contains),
    "SMISMEMBER": .readOnly(-3, contains), "SMEMBERS": .readOnly(2, members),
  ]

  private static func set(
    at key: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisHash {
    guard let value = try scope.value(at: key) else {
      return RedisHash(header: StoredValue.setHeader)
    }
    guard case .set(let set) = value else { throw .failure(.wrongType) }
    return set
  }

  @Sendable private static func update(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    var set = try set(at: key, &scope)
    let oldCount = set.count
    let value: [UInt8]? = command.name == "SADD" ? [] : nil
    try set.update(command.arguments.dropFirst(2).map { ($0, value) }, &scope.meter)
    guard set.count <= RedisLimits.maxCollectionElements else { throw .failure(.tooManyElements) }
    if set.count != oldCount { try scope.putCollection(set.encoded, count: set.count, at: key) }
    return .integer(Int64(abs(set.count - oldCount)))
  }

  @Sendable private static func count(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    .integer(Int64(try set(at: try scope.key(command[1]), &scope).count))
  }

  @Sendable private static func contains(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let set = try set(at: try scope.key(command[1]), &scope)
    let values = try set.values(of: command.arguments.dropFirst(2), &scope.meter)
    let replies = values.map { RedisReply.integer($0 == nil ? 0 : 1) }
    return command.name == "SISMEMBER" ? replies[0] : .array(replies)
  }

  @Sendable private static func members(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let set = try set(at: try scope.key(command[1]), &scope)
    var replies = AggregateReplyBuilder()
    for field in set.fields { try replies.append(.bytes(set.encoded[field.name]), &scope.meter) }
    return replies.reply(.set)
  }
}

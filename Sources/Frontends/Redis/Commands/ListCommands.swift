/// List commands, which libraries use for wait queues, wakeup signals, and moving windows.
enum ListCommands {
  static let specs: [String: CommandSpec] = [
    "LPUSH": CommandSpec(-3, push), "RPUSH": CommandSpec(-3, push),
    "LPOP": CommandSpec(-2, pop), "RPOP": CommandSpec(-2, pop),
    "BLPOP": .control(-3, runsImmediately: false, blockingPop),
    "BRPOP": .control(-3, runsImmediately: false, blockingPop),
    "LLEN": .readOnly(2, length), "LINDEX": .readOnly(3, element), "LRANGE": .readOnly(4, range),
    "LREM": CommandSpec(4, remove), "LTRIM": CommandSpec(4, trim),
  ]

  /// The longest timeout, about a century, which keeps deadlines from overflowing.
  private static let maxTimeoutSeconds = 3e9

  private static func list(
    at key: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisList {
    guard let value = try scope.value(at: key) else { return RedisList() }
    guard case .list(let list) = value else { throw .failure(.wrongType) }
    return list
  }

  /// Removes the elements that aren't in `ranges` and stores the result.
  private static func keep(
    _ ranges: [Range<Int>],
    of list: RedisList,
    at key: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) {
    guard ranges.reduce(0, { $0 + $1.count }) < list.count else { return }
    var list = list
    try list.rebuild(keeping: ranges, &scope.meter)
    try scope.putCollection(list.encoded, count: list.count, at: key)
  }

  @Sendable private static func push(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    var list = try list(at: key, &scope)
    let elements = command.arguments.dropFirst(2)
    if command.name == "LPUSH" {
      try list.rebuild(head: elements.reversed(), keeping: [0..<list.count], &scope.meter)
    } else {
      try list.rebuild(keeping: [0..<list.count], tail: Array(elements), &scope.meter)
    }
    try scope.putCollection(list.encoded, count: list.count, at: key)
    return .integer(Int64(list.count))
  }

  @Sendable private static func pop(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count <= 3 else { throw .failure(.wrongNumberOfArguments(command.name)) }
    let hasCount = command.count == 3
    guard let limit = hasCount ? Int64(redis: command[2]) : 1, limit >= 0 else {
      throw .failure("ERR value is out of range, must be positive")
    }
    let key = try scope.key(command[1])
    let list = try list(at: key, &scope)
    guard list.count > 0 else { return hasCount ? .nullArray : .null }
    let count = min(Int(limit), list.count)
    let isLeft = command.name == "LPOP"
    try keep([isLeft ? count..<list.count : 0..<(list.count - count)], of: list, at: key, &scope)
    guard hasCount else { return .bytes(list[isLeft ? 0 : list.count - 1]) }
    var replies = AggregateReplyBuilder()
    for index in 0..<count {
      try replies.append(.bytes(list[isLeft ? index : list.count - 1 - index]), &scope.meter)
    }
    return replies.reply()
  }

  /// Pops from the first nonempty list, or hands the command to the connection's ``PopWaiter``.
  @Sendable private static func blockingPop(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let timeout = try timeout(command[command.count - 1], &scope)
    guard command.count - 2 <= RedisLimits.maxBlockingPopKeys else {
      throw .failure("ERR too many keys to wait for (limit is \(RedisLimits.maxBlockingPopKeys))")
    }
    let keys = try scope.keys(command.arguments.dropFirst().dropLast())
    try scope.transaction.fetch(keys)
    for key in keys {
      guard let value = try scope.value(at: key) else { continue }
      guard case .list(let list) = value else {
        // As in Redis, a client that is already waiting ignores values of other types.
        if command.origin == .waiter { continue }
        throw .failure(.wrongType)
      }
      guard list.count > 0 else { continue }
      let isLeft = command.name == "BLPOP"
      try keep([isLeft ? 1..<list.count : 0..<(list.count - 1)], of: list, at: key, &scope)
      return .array([.bulk(key.name.bytes), .bytes(list[isLeft ? 0 : list.count - 1])])
    }
    guard command.origin != .transaction else { return .nullArray }
    scope.session.blockedPop = BlockedPop(command: command, keys: keys, timeout: timeout)
    scope.isComplete = true
    return .omitted
  }

  /// Parses a timeout in seconds, and returns `nil` for zero, which means no timeout.
  private static func timeout(
    _ text: [UInt8],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> Duration? {
    guard let seconds = try RedisDouble.parse(text[...], &scope.meter) else {
      throw .failure("ERR timeout is not a float or out of range")
    }
    // Redis 7.0 also reports a timeout as negative if its milliseconds overflow.
    guard seconds >= 0, seconds * 1000 < Double(Int64.max) else {
      throw .failure("ERR timeout is negative")
    }
    guard seconds > 0 else { return nil }
    return .milliseconds(Int64((min(seconds, maxTimeoutSeconds) * 1000).rounded(.up)))
  }

  @Sendable private static func length(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    .integer(Int64(try list(at: try scope.key(command[1]), &scope).count))
  }

  @Sendable private static func element(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let list = try list(at: try scope.key(command[1]), &scope)
    guard list.count > 0 else { return .null }
    let position = Int(try command.integer(2))
    let index = position < 0 ? position + list.count : position
    return (0..<list.count).contains(index) ? .bytes(list[index]) : .null
  }

  @Sendable private static func range(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let range = try RankRange(command)
    let list = try list(at: try scope.key(command[1]), &scope)
    var replies = AggregateReplyBuilder()
    for index in range.indices(count: list.count) {
      try replies.append(.bytes(list[index]), &scope.meter)
    }
    return replies.reply()
  }

  @Sendable private static func remove(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let count = try command.integer(2)
    let key = try scope.key(command[1])
    let list = try list(at: key, &scope)
    try scope.meter.charge(steps: list.count, bytes: list.encoded.count)
    let element = command[3][...]
    let matches = (0..<list.count).filter { list[$0] == element }
    let limit = count == 0 ? Int.max : Int(clamping: count.magnitude)
    let removed = count < 0 ? matches.suffix(limit) : matches.prefix(limit)
    var ranges = [Range<Int>]()
    var start = 0
    for index in removed {
      ranges.append(start..<index)
      start = index + 1
    }
    try keep(ranges + [start..<list.count], of: list, at: key, &scope)
    return .integer(Int64(removed.count))
  }

  @Sendable private static func trim(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let range = try RankRange(command)
    let key = try scope.key(command[1])
    let list = try list(at: key, &scope)
    let indices = range.indices(count: list.count)
    if list.count > 0, indices.count == list.count {
      // Redis counts this as a write even though nothing is removed, which WATCH can observe.
      try scope.putCollection(list.encoded, count: list.count, at: key)
    }
    try keep([indices], of: list, at: key, &scope)
    return .ok
  }
}

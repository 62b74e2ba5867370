import RoostBase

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
    "HINCRBYFLOAT": CommandSpec(4, incrementByFloat).costing(requests: 12),
    "HSCAN": .readOnly(-3, scan), "HRANDFIELD": .readOnly(-2, randomFields),
  ]

  private static func hash(
    at key: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisHash {
    guard let value = try scope.value(at: key) else { return RedisHash() }
    guard case .hash(let hash) = value else { throw .failure(.wrongType) }
    return hash
  }

  /// Returns the value of the field that a command names in its second argument.
  private static func value(
    for command: RedisCommand,
    in hash: RedisHash,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> ArraySlice<UInt8>? {
    try hash.values(of: command.arguments[2...2], &scope.meter)[0]
  }

  @Sendable private static func set(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 0 else {
      throw .failure(.wrongNumberOfArguments(command.name))
    }
    let key = try scope.key(command[1])
    var hash = try hash(at: key, &scope)
    let oldCount = hash.count
    let indices = stride(from: 2, to: command.count, by: 2)
    try hash.update(indices.map { (command[$0], command[$0 + 1]) }, &scope.meter)
    try scope.putCollection(hash.encoded, count: hash.count, at: key)
    return command.name == "HMSET" ? .ok : .integer(Int64(hash.count - oldCount))
  }

  @Sendable private static func setIfAbsent(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try scope.key(command[1]), &scope)
    guard try value(for: command, in: hash, &scope) == nil else { return .integer(0) }
    return try set(command, &scope)
  }

  @Sendable private static func get(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try scope.key(command[1]), &scope)
    let value = try value(for: command, in: hash, &scope)
    return switch command.name {
    case "HEXISTS": .integer(value == nil ? 0 : 1)
    case "HSTRLEN": .integer(Int64(value?.count ?? 0))
    default: value.map { .bytes($0) } ?? .null
    }
  }

  @Sendable private static func getMany(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try scope.key(command[1]), &scope)
    var replies = AggregateReplyBuilder()
    for value in try hash.values(of: command.arguments.dropFirst(2), &scope.meter) {
      try replies.append(value.map { .bytes($0) } ?? .null, &scope.meter)
    }
    return replies.reply()
  }

  @Sendable private static func list(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let hash = try hash(at: try scope.key(command[1]), &scope)
    if command.name == "HLEN" { return .integer(Int64(hash.count)) }
    let includesNames = command.name != "HVALS"
    let includesValues = command.name != "HKEYS"
    var replies = AggregateReplyBuilder()
    var previous: RedisHash.Field?
    while let field = hash.field(after: previous) {
      if includesNames { try replies.append(.bytes(hash.encoded[field.name]), &scope.meter) }
      if includesValues { try replies.append(.bytes(hash.encoded[field.value]), &scope.meter) }
      previous = field
    }
    return replies.reply(includesNames && includesValues ? .map : .array)
  }

  @Sendable private static func delete(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    var hash = try hash(at: key, &scope)
    let oldCount = hash.count
    try hash.update(command.arguments.dropFirst(2).map { ($0, nil) }, &scope.meter)
    guard hash.count < oldCount else { return .integer(0) }
    try scope.putCollection(hash.encoded, count: hash.count, at: key)
    return .integer(Int64(oldCount - hash.count))
  }

  @Sendable private static func increment(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let delta = try command.integer(3)
    let key = try scope.key(command[1])
    var hash = try hash(at: key, &scope)
    let text = try value(for: command, in: hash, &scope)
    if let text, Int64(redis: text) == nil { throw .failure("ERR hash value is not an integer") }
    let sum = try NumberCommands.sum(of: text, delta)
    try hash.update([(command[2], Array(String(sum).utf8))], &scope.meter)
    try scope.putCollection(hash.encoded, count: hash.count, at: key)
    return .integer(sum)
  }

  @Sendable private static func incrementByFloat(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    if try RedisDouble.parse(command[3][...], &scope.meter)?.isInfinite == true {
      throw .failure("ERR value is NaN or Infinity")
    }
    guard let delta = try DecimalNumber.parse(command[3], &scope.meter) else {
      throw .failure(.notAFloat)
    }
    let key = try scope.key(command[1])
    var hash = try hash(at: key, &scope)
    let text = try value(for: command, in: hash, &scope) ?? [UInt8(ascii: "0")]
    guard let number = try DecimalNumber.parse(Array(text), &scope.meter) else {
      throw .failure("ERR hash value is not a float")
    }
    guard let sum = number.adding(delta) else { throw .failure(.nonFiniteIncrement) }
    let result = Array(sum.description.utf8)
    try hash.update([(command[2], result)], &scope.meter)
    try scope.putCollection(hash.encoded, count: hash.count, at: key)
    return .bulk(result)
  }

  @Sendable private static func randomFields(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let count = command.count > 2 ? Int(try command.integer(2)) : 1
    guard count != .min else {
      throw .failure("ERR value is out of range, value must between \(-Int.max) and \(Int.max)")
    }
    let includesValues = command.count == 4 && command.keyword(3) == "WITHVALUES"
    guard command.count <= 3 || includesValues else { throw .failure(.syntax) }
    guard count.magnitude <= Int.max / (includesValues ? 2 : 1) else {
      throw .failure("ERR value is out of range")
    }
    let hash = try hash(at: try scope.key(command[1]), &scope)
    guard hash.count > 0 else { return command.count == 2 ? .null : .array([]) }
    try scope.meter.charge(bytes: 2 * RedisHash.fieldCost * hash.count)
    var fields = hash.fields
    var random = SplitMix64(seed: try scope.nextRandomNumber())
    var replies = AggregateReplyBuilder()
    // A negative count allows repeats. Otherwise, each field leaves the pool once it is drawn.
    for _ in 0..<(count < 0 ? -count : min(count, hash.count)) {
      fields.swapAt(Int(random.below(UInt64(fields.count))), fields.count - 1)
      let field = count < 0 ? fields[fields.count - 1] : fields.removeLast()
      let name = RedisReply.bytes(hash.encoded[field.name])
      if command.count == 2 { return name }
      if includesValues {
        try replies.appendPair(name, .bytes(hash.encoded[field.value]), &scope)
      } else {
        try replies.append(name, &scope.meter)
      }
    }
    return replies.reply()
  }

  // MARK: HSCAN

  @Sendable private static func scan(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    try validateCursor(command[2])
    let hash = try hash(at: try scope.key(command[1]), &scope)
    var replies = AggregateReplyBuilder()
    for field in try scannedFields(of: hash, command, &scope.meter) {
      try replies.append(.bytes(hash.encoded[field.name]), &scope.meter)
      try replies.append(.bytes(hash.encoded[field.value]), &scope.meter)
    }
    return .array([.text("0"), replies.reply()])
  }

  static func validateCursor(_ text: [UInt8]) throws(CommandInterruption) {
    let cursor = String(decoding: text.prefix(32), as: UTF8.self)
    guard text.isEmpty || UInt64(cursor) != nil || Int64(cursor) != nil else {
      throw .failure("ERR invalid cursor")
    }
  }

  /// Returns the fields that match the options of HSCAN or ZSCAN.
  ///
  /// The first page has all of them, as it does for a small collection in Redis.
  static func scannedFields(
    of hash: RedisHash,
    _ command: RedisCommand,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> [RedisHash.Field] {
    guard hash.count > 0 else { return [] }
    var pattern: Glob?
    var indices = try command.optionIndices(from: 3)
    while let index = indices.popFirst() {
      guard let value = indices.popFirst() else { throw .failure(.syntax) }
      switch command.keyword(index) {
      case "MATCH": pattern = try Glob(command[value], &meter)
      case "COUNT": guard try command.integer(value) > 0 else { throw .failure(.syntax) }
      default: throw .failure(.syntax)
      }
    }
    try meter.charge(bytes: 2 * RedisHash.fieldCost * hash.count)
    guard let pattern else { return hash.fields }
    var fields: [RedisHash.Field] = []
    for field in hash.fields where try pattern.matches(hash.encoded[field.name], metering: &meter) {
      fields.append(field)
    }
    return fields
  }
}

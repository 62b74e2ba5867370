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

  private typealias Field = StoredValue.HashField

  private static func fields(
    at key: [UInt8],
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> [Field] {
    guard let entry = try turn.transaction.entry(at: key) else { return [] }
    guard case .hash(let fields) = StoredValue(entry.value) else { throw .failure(.wrongType) }
    return fields
  }

  /// Stores a hash and preserves its TTL, or deletes the key if there are no fields.
  private static func store(
    _ fields: [Field],
    at key: [UInt8],
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) {
    if fields.isEmpty {
      _ = try turn.transaction.remove([key])
    } else {
      try turn.transaction.put(StoredValue.hash(fields).encoded, at: key, nil)
    }
  }

  /// Sets a field and returns whether it was newly added.
  private static func set(_ name: [UInt8], to value: [UInt8], in fields: inout [Field]) -> Bool {
    guard let index = fields.firstIndex(where: { $0.name == name }) else {
      fields.append(Field(name: name, value: value))
      return true
    }
    fields[index].value = value
    return false
  }

  @Sendable private static func set(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 0 else {
      throw .failure(.wrongNumberOfArguments(command.name))
    }
    let key = try turn.key(command[1])
    var fields = try fields(at: key, &turn)
    var count: Int64 = 0
    for index in stride(from: 2, to: command.count, by: 2)
    where set(command[index], to: command[index + 1], in: &fields) {
      count += 1
    }
    try store(fields, at: key, &turn)
    return command.name == "HMSET" ? .ok : .integer(count)
  }

  @Sendable private static func setIfAbsent(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    var fields = try fields(at: key, &turn)
    guard !fields.contains(where: { $0.name == command[2] }) else { return .integer(0) }
    fields.append(Field(name: command[2], value: command[3]))
    try store(fields, at: key, &turn)
    return .integer(1)
  }

  @Sendable private static func get(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let fields = try fields(at: try turn.key(command[1]), &turn)
    let value = fields.first { $0.name == command[2] }?.value
    return switch command.name {
    case "HEXISTS": .integer(value == nil ? 0 : 1)
    case "HSTRLEN": .integer(Int64(value?.count ?? 0))
    default: value.map { .bulk($0) } ?? .null
    }
  }

  @Sendable private static func getMany(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let fields = try fields(at: try turn.key(command[1]), &turn)
    var replies = ArrayReplyBuilder()
    for name in command.arguments.dropFirst(2) {
      try replies.append(fields.first { $0.name == name }.map { .bulk($0.value) } ?? .null)
    }
    return replies.reply
  }

  @Sendable private static func list(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let fields = try fields(at: try turn.key(command[1]), &turn)
    return switch command.name {
    case "HLEN": .integer(Int64(fields.count))
    case "HKEYS": .array(fields.map { .bulk($0.name) })
    case "HVALS": .array(fields.map { .bulk($0.value) })
    default: .map(fields.flatMap { [.bulk($0.name), .bulk($0.value)] })
    }
  }

  @Sendable private static func delete(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    let fields = try fields(at: key, &turn)
    let remainingFields = fields.filter { !command.arguments.dropFirst(2).contains($0.name) }
    if remainingFields.count < fields.count { try store(remainingFields, at: key, &turn) }
    return .integer(Int64(fields.count - remainingFields.count))
  }

  @Sendable private static func increment(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let delta = try command.integer(3)
    let key = try turn.key(command[1])
    var fields = try fields(at: key, &turn)
    let currentValue = fields.first { $0.name == command[2] }?.value
    let sum = try NumberCommands.sum(of: currentValue, delta)
    _ = set(command[2], to: Array(String(sum).utf8), in: &fields)
    try store(fields, at: key, &turn)
    return .integer(sum)
  }
}

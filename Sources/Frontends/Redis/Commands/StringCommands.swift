import RoostWire

/// Texts.
enum StringCommands {
  static let specs: [String: CommandSpec] = [
    "GET": .readOnly(2, get), "SET": CommandSpec(-3, set), "SETNX": CommandSpec(3, setNew),
    "SETEX": CommandSpec(4, setExpiring), "PSETEX": CommandSpec(4, setExpiring),
    "GETSET": CommandSpec(3, getSet), "GETDEL": CommandSpec(2, getDelete),
    "GETEX": CommandSpec(-2, getExpiring), "MGET": .readOnly(-2, getMany),
    "MSET": CommandSpec(-3, setMany), "MSETNX": CommandSpec(-3, setManyNew),
    "APPEND": CommandSpec(3, append), "STRLEN": .readOnly(2, length),
    "GETRANGE": .readOnly(4, getRange), "SUBSTR": .readOnly(4, getRange),
    "SETRANGE": CommandSpec(4, setRange),
  ]

  private static func reply(_ text: [UInt8]?) -> RedisReply { text.map { .bulk($0) } ?? .null }

  @Sendable private static func get(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    reply(try turn.string(at: try turn.key(command[1])))
  }

  // MARK: SET

  private struct SetOptions {
    var mustExist: Bool?
    var wantsPrevious = false
    /// Nil: as the key it replaces.
    var lifetime: RedisEntry.Lifetime? = .unbounded
    /// The moment at which the key was to end has passed.
    var isOver = false

    init(_ command: RedisCommand, _ turn: RedisTurn) throws(CommandInterruption) {
      var hasLifetime = false
      var place = 3
      while place < command.count {
        let option = command.keyword(place)
        place += 1
        switch option {
        case "NX" where mustExist == nil: mustExist = false
        case "XX" where mustExist == nil: mustExist = true
        case "GET": wantsPrevious = true
        case "KEEPTTL" where !hasLifetime:
          hasLifetime = true
          lifetime = nil
        case "EX", "PX", "EXAT", "PXAT":
          guard place < command.count, !hasLifetime else { throw .failure(.syntax) }
          hasLifetime = true
          let given = try ExpirationCommands.parseExpiration(option, command, place, turn)
          lifetime = given
          isOver = given == nil
          place += 1
        default: throw .failure(.syntax)
        }
      }
    }
  }

  @Sendable private static func set(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let options = try SetOptions(command, turn)
    let key = try turn.key(command[1])
    let previous = options.wantsPrevious ? try turn.string(at: key) : nil
    if let mustExist = options.mustExist, try turn.workspace.exists(key) != mustExist {
      return reply(previous)
    }
    if options.isOver {
      _ = try turn.workspace.remove([key])
    } else {
      try turn.put(command[2], at: key, options.lifetime)
    }
    return options.wantsPrevious ? reply(previous) : .ok
  }

  @Sendable private static func setNew(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    guard try !turn.workspace.exists(key) else { return .integer(0) }
    try turn.put(command[2], at: key)
    return .integer(1)
  }

  @Sendable private static func setExpiring(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let unit = command.name == "SETEX" ? "EX" : "PX"
    let lifetime = try ExpirationCommands.parseExpiration(unit, command, 2, turn)
    try turn.put(command[3], at: try turn.key(command[1]), lifetime)
    return .ok
  }

  @Sendable private static func getSet(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    let previous = try turn.string(at: key)
    try turn.put(command[2], at: key)
    return reply(previous)
  }

  @Sendable private static func getDelete(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    guard let text = try turn.string(at: key) else { return .null }
    _ = try turn.workspace.remove([key])
    return .bulk(text)
  }

  @Sendable private static func getExpiring(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    let text = try turn.string(at: key)
    guard command.count > 2 else { return reply(text) }
    let option = command.keyword(2)
    let isLasting = option == "PERSIST"
    guard command.count == (isLasting ? 3 : 4) else { throw .failure(.syntax) }
    let lifetime =
      isLasting ? .unbounded : try ExpirationCommands.parseExpiration(option, command, 3, turn)
    guard text != nil else { return .null }
    if let lifetime {
      try turn.workspace.setLifetime(of: key, lifetime)
    } else {
      _ = try turn.workspace.remove([key])
    }
    return reply(text)
  }

  // MARK: Many keys

  @Sendable private static func getMany(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let keys = try turn.keys(command.words.dropFirst())
    try turn.workspace.prepare(keys)
    var replies = ArrayReplyBuilder()
    for key in keys {
      let value = try turn.workspace.entry(at: key).map { StoredValue($0.value) }
      // What is no text counts as absent here.
      if case .string(let text)? = value {
        try replies.append(.bulk(text))
      } else {
        try replies.append(.null)
      }
    }
    return replies.reply
  }

  @Sendable private static func setMany(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 1 else {
      throw .failure(.wrongNumberOfArguments(command.name))
    }
    for place in stride(from: 1, to: command.count, by: 2) {
      try turn.put(command[place + 1], at: try turn.key(command[place]))
    }
    return .ok
  }

  @Sendable private static func setManyNew(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 1 else { throw .failure(.wrongNumberOfArguments(command.name)) }
    let places = stride(from: 1, to: command.count, by: 2)
    let keys = try turn.keys(places.map { command[$0] })
    try turn.workspace.prepare(keys)
    for key in keys where try turn.workspace.exists(key) { return .integer(0) }
    _ = try setMany(command, &turn)
    return .integer(1)
  }

  // MARK: Parts of texts

  @Sendable private static func append(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let key = try turn.key(command[1])
    let text = (try turn.string(at: key) ?? []) + command[2]
    try turn.put(text, at: key, nil)
    return .integer(Int64(text.count))
  }

  @Sendable private static func length(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    .integer(Int64(try turn.string(at: try turn.key(command[1]))?.count ?? 0))
  }

  @Sendable private static func getRange(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let (first, last) = (try command.integer(2), try command.integer(3))
    let text = try turn.string(at: try turn.key(command[1])) ?? []
    // Places below 0 count from the end.
    let count = Int64(text.count)
    let start = max(first < 0 ? first + count : first, 0)
    let end = min(last < 0 ? last + count : last, count - 1)
    guard start <= end else { return .bulk([]) }
    return .bulk(Array(text[Int(start)...Int(end)]))
  }

  @Sendable private static func setRange(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let start = try command.integer(2)
    guard start >= 0 else { throw .failure("ERR offset is out of range") }
    let key = try turn.key(command[1])
    var text = try turn.string(at: key) ?? []
    let piece = command[3]
    guard !piece.isEmpty else { return .integer(Int64(text.count)) }
    guard start <= CommandLimits.valueByteCount else { throw .failure(.tooLarge) }
    let missing = Int(start) + piece.count - text.count
    if missing > 0 { text += [UInt8](repeating: 0, count: missing) }
    text.replaceSubrange(Int(start)..<(Int(start) + piece.count), with: piece)
    try turn.put(text, at: key, nil)
    return .integer(Int64(text.count))
  }
}

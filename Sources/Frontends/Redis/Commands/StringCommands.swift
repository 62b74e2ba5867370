import RoostWire

/// Commands that operate on string values.
enum StringCommands {
  static let specs: [String: CommandSpec] = [
    "GET": .readOnly(2, get), "SET": CommandSpec(-3, set), "SETNX": CommandSpec(3, setIfAbsent),
    "SETEX": CommandSpec(4, setWithExpiration), "PSETEX": CommandSpec(4, setWithExpiration),
    "GETSET": CommandSpec(3, getSet), "GETDEL": CommandSpec(2, getAndDelete),
    "GETEX": CommandSpec(-2, getAndSetExpiration), "MGET": .readOnly(-2, getMany),
    "MSET": CommandSpec(-3, setMany), "MSETNX": CommandSpec(-3, setManyIfAbsent),
    "APPEND": CommandSpec(3, append), "STRLEN": .readOnly(2, length),
    "GETRANGE": .readOnly(4, getRange), "SUBSTR": .readOnly(4, getRange),
    "SETRANGE": CommandSpec(4, setRange), "DELEX": CommandSpec(-2, deleteConditionally),
    "DELIFEQ": CommandSpec(3, deleteIfEqual),
  ]

  private static let unsupportedDigest =
    "ERR Roost doesn't support digests; use IFEQ or IFNE"

  private static func reply(_ text: [UInt8]?) -> RedisReply { text.map { .bulk($0) } ?? .null }

  @Sendable private static func get(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    reply(try scope.string(at: try scope.key(command[1])))
  }

  // MARK: SET

  /// The options of SET or GETEX, which may be repeated but must not conflict.
  private struct SetOptions {
    var mustExist: Bool?
    /// IFEQ or IFNE, and the index of the value to compare with.
    var comparison: (option: String, index: Int)?
    var returnsPreviousValue = false
    /// The option that determines the TTL, and the index of its argument if it has one.
    var expiration: (option: String, index: Int?)?

    init(_ command: RedisCommand) throws(CommandInterruption) {
      let isSet = command.name == "SET"
      var indices = try command.optionIndices(from: isSet ? 3 : 2)
      while let index = indices.popFirst() {
        let option = command.keyword(index)
        let canSetExpiration = expiration == nil || expiration?.option == option
        switch option {
        case "NX" where isSet && mustExist != true: mustExist = false
        case "XX" where isSet && mustExist != false: mustExist = true
        case "IFDEQ" where isSet, "IFDNE" where isSet: throw .failure(unsupportedDigest)
        case "IFEQ", "IFNE":
          // As in Redis 8.8, NX and XX may follow a comparison, but not precede it.
          guard isSet, mustExist == nil, comparison == nil || comparison?.option == option,
            let argument = indices.popFirst()
          else { throw .failure(.syntax) }
          comparison = (option, argument)
        case "GET" where isSet: returnsPreviousValue = true
        case "KEEPTTL" where isSet && canSetExpiration, "PERSIST" where !isSet && canSetExpiration:
          expiration = (option, nil)
        case "EX", "PX", "EXAT", "PXAT":
          guard let argument = indices.popFirst(), canSetExpiration else { throw .failure(.syntax) }
          expiration = (option, argument)
        default: throw .failure(.syntax)
        }
      }
    }

    /// Returns the requested lifetime, or `nil` if the expiration time is in the past.
    func lifetime(
      _ command: RedisCommand,
      _ scope: RedisScope
    ) throws(CommandInterruption) -> RedisEntry.Lifetime? {
      guard let expiration, let index = expiration.index else { return .unbounded }
      return try ExpirationCommands.parseExpiration(expiration.option, command, index, scope)
    }
  }

  @Sendable private static func set(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let options = try SetOptions(command)
    let lifetime = try options.lifetime(command, scope)
    try scope.meter.charge(keys: command.count - 3)
    let key = try scope.key(command[1])
    let previous = options.returnsPreviousValue ? try scope.string(at: key) : nil
    if let mustExist = options.mustExist, try scope.transaction.exists(key) != mustExist {
      return reply(previous)
    }
    if let (option, index) = options.comparison,
      try isEqual(scope.string(at: key), command[index], &scope) != (option == "IFEQ")
    {
      return reply(previous)
    }
    if let lifetime {
      try scope.put(command[2], at: key, options.expiration?.option == "KEEPTTL" ? nil : lifetime)
    } else {
      _ = try scope.transaction.remove([key])
    }
    return options.returnsPreviousValue ? reply(previous) : .ok
  }

  @Sendable private static func setIfAbsent(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    guard try !scope.transaction.exists(key) else { return .integer(0) }
    try scope.put(command[2], at: key)
    return .integer(1)
  }

  @Sendable private static func setWithExpiration(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let unit = command.name == "SETEX" ? "EX" : "PX"
    let lifetime = try ExpirationCommands.parseExpiration(unit, command, 2, scope)
    try scope.put(command[3], at: try scope.key(command[1]), lifetime)
    return .ok
  }

  @Sendable private static func getSet(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    let previous = try scope.string(at: key)
    try scope.put(command[2], at: key)
    return reply(previous)
  }

  @Sendable private static func getAndDelete(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    guard let text = try scope.string(at: key) else { return .null }
    _ = try scope.transaction.remove([key])
    return .bulk(text)
  }

  @Sendable private static func getAndSetExpiration(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let options = try SetOptions(command)
    try scope.meter.charge(keys: command.count - 2)
    let key = try scope.key(command[1])
    let text = try scope.string(at: key)
    guard text != nil, options.expiration != nil else { return reply(text) }
    if options.expiration?.option == "PERSIST" {
      _ = try ExpirationCommands.persist(command, &scope)
    } else if let lifetime = try options.lifetime(command, scope) {
      try scope.transaction.setLifetime(of: key, lifetime)
    } else {
      _ = try scope.transaction.remove([key])
    }
    return reply(text)
  }

  // MARK: Conditional deletion

  private static func isEqual(
    _ text: [UInt8]?,
    _ expected: [UInt8],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> Bool {
    try scope.meter.charge(bytes: expected.count)
    return text == expected
  }

  @Sendable private static func deleteConditionally(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count == 2 || command.count == 4 else {
      throw .failure(.wrongNumberOfArguments(command.name))
    }
    let key = try scope.key(command[1])
    guard let value = try scope.value(at: key) else { return .integer(0) }
    if command.count == 4 {
      guard case .string(let text) = value else {
        throw .failure("ERR Key should be of string type if conditions are specified")
      }
      switch command.keyword(2) {
      case "IFEQ": guard try isEqual(text, command[3], &scope) else { return .integer(0) }
      case "IFNE": guard try !isEqual(text, command[3], &scope) else { return .integer(0) }
      case "IFDEQ", "IFDNE": throw .failure(unsupportedDigest)
      default: throw .failure("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
      }
    }
    _ = try scope.transaction.remove([key])
    return .integer(1)
  }

  @Sendable private static func deleteIfEqual(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    guard try isEqual(scope.string(at: key), command[2], &scope) else { return .integer(0) }
    _ = try scope.transaction.remove([key])
    return .integer(1)
  }

  // MARK: Multi-key commands

  @Sendable private static func getMany(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let keys = try scope.keys(command.arguments.dropFirst())
    try scope.transaction.fetch(keys)
    var replies = AggregateReplyBuilder()
    for key in keys {
      // MGET returns null for keys that don't hold a string.
      var element = RedisReply.null
      if case .string(let text)? = try scope.value(at: key) { element = .bulk(text) }
      try replies.append(element, &scope.meter)
    }
    return replies.reply()
  }

  @Sendable private static func setMany(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 1 else {
      throw .failure(.wrongNumberOfArguments(command.name))
    }
    for index in stride(from: 1, to: command.count, by: 2) {
      try scope.put(command[index + 1], at: try scope.key(command[index]))
    }
    return .ok
  }

  @Sendable private static func setManyIfAbsent(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count % 2 == 1 else { throw .failure(.wrongNumberOfArguments(command.name)) }
    let keyIndices = stride(from: 1, to: command.count, by: 2)
    let keys = try scope.keys(keyIndices.map { command[$0] })
    try scope.transaction.fetch(keys)
    for key in keys where try scope.transaction.exists(key) { return .integer(0) }
    _ = try setMany(command, &scope)
    return .integer(1)
  }

  // MARK: Substrings

  @Sendable private static func append(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let key = try scope.key(command[1])
    var text = try scope.string(at: key) ?? []
    guard text.count + command[2].count <= CommandLimits.valueByteCount else {
      throw .failure(.tooLarge)
    }
    try scope.meter.charge(bytes: text.count)
    text += command[2]
    try scope.put(text, at: key, nil)
    return .integer(Int64(text.count))
  }

  @Sendable private static func length(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    .integer(Int64(try scope.string(at: try scope.key(command[1]))?.count ?? 0))
  }

  @Sendable private static func getRange(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let first = try command.integer(2)
    let last = try command.integer(3)
    let text = try scope.string(at: try scope.key(command[1])) ?? []
    // Negative offsets count from the end.
    let count = Int64(text.count)
    let start = max(first < 0 ? first + count : first, 0)
    let end = min(max(last < 0 ? last + count : last, 0), count - 1)
    guard start <= end, last >= 0 || first >= 0 || first <= last else { return .bulk([]) }
    // A slice would keep all of `text` allocated, which is a copy if the value is escaped.
    guard end - start < count / 2 else { return .bytes(text[Int(start)...Int(end)]) }
    try scope.meter.charge(bytes: Int(end - start))
    return .bulk(Array(text[Int(start)...Int(end)]))
  }

  @Sendable private static func setRange(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let start = try command.integer(2)
    guard start >= 0 else { throw .failure("ERR offset is out of range") }
    let key = try scope.key(command[1])
    var text = try scope.string(at: key) ?? []
    let replacement = command[3]
    guard !replacement.isEmpty else { return .integer(Int64(text.count)) }
    guard start <= CommandLimits.valueByteCount - replacement.count else {
      throw .failure(.tooLarge)
    }
    try scope.meter.charge(bytes: max(text.count, Int(start)))
    let paddingCount = Int(start) + replacement.count - text.count
    if paddingCount > 0 { text += [UInt8](repeating: 0, count: paddingCount) }
    text.replaceSubrange(Int(start)..<(Int(start) + replacement.count), with: replacement)
    try scope.put(text, at: key, nil)
    return .integer(Int64(text.count))
  }
}

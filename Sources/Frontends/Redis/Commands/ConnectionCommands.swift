import RoostWire

/// What clients say about themselves.
enum ConnectionCommands {
  static let specs: [String: CommandSpec] = [
    "PING": allowedWhileSubscribed(.readOnly(-1, ping)), "ECHO": .readOnly(2, echo),
    "HELLO": unbatched(-1, hello), "AUTH": unbatched(-2, authenticate),
    "SELECT": .control(2, runsImmediately: false, select),
    "QUIT": allowedWhileSubscribed(.control(-1, quit)),
    "RESET": allowedWhileSubscribed(unbatched(1, reset)),
    "CLIENT": .control(-2, runsImmediately: false, client),
  ]

  private static func allowedWhileSubscribed(_ rule: CommandSpec) -> CommandSpec {
    var rule = rule
    rule.isAllowedWhileSubscribed = true
    return rule
  }

  private static func unbatched(_ arity: Int, _ body: @escaping CommandSpec.Body) -> CommandSpec {
    var rule = CommandSpec.control(arity, body)
    rule.requiresOwnBatch = true
    return rule
  }

  /// The version that clients shall take this server for: they ask less of older ones.
  static let serverVersion = "7.0.15"

  @Sendable private static func ping(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count <= 2 else { throw .failure(.wrongNumberOfArguments("ping")) }
    let word = command.count == 2 ? command[1] : nil
    if turn.session.isInSubscriberMode { return .array([.text("pong"), .bulk(word ?? [])]) }
    return word.map { .bulk($0) } ?? .status("PONG")
  }

  @Sendable private static func echo(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply { .bulk(command[1]) }

  @Sendable private static func hello(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    var (version, name) = (turn.session.version, turn.session.name)
    if command.count > 1 {
      guard let said = Int64(redis: command[1]) else {
        throw .failure("ERR Protocol version is not an integer or out of range")
      }
      guard said == 2 || said == 3 else {
        throw .failure("NOPROTO unsupported protocol version")
      }
      version = Int(said)
    }
    var shown = turn.session.credential
    var place = 2
    while place < command.count {
      switch command.keyword(place) {
      case "AUTH" where place + 2 < command.count:
        shown = try credential(of: command[place + 1], command[place + 2], &turn)
        place += 3
      case "SETNAME" where place + 1 < command.count:
        name = command[place + 1]
        place += 2
      default:
        throw .failure("ERR Syntax error in HELLO option '\(command.keyword(place).lowercased())'")
      }
    }
    try setName(name, &turn)
    turn.session.version = version
    turn.session.credential = shown
    return .map([
      .text("server"), .text("redis"), .text("version"), .text(serverVersion), .text("proto"),
      .integer(Int64(version)), .text("id"), .integer(turn.session.id), .text("mode"),
      .text("standalone"), .text("role"), .text("master"), .text("modules"), .array([]),
    ])
  }

  /// What a client shows from now on: its password is a token of one of the cluster's users.
  ///
  /// While rights are not checked, every password is right for the user `default`, as in a Redis without a password.
  private static func credential(
    of name: [UInt8]?,
    _ password: [UInt8],
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> Credential? {
    let isDefault = name == nil || name == Array("default".utf8)
    let credential = Credential(token: password.span)
    guard case .user(let areChecked, let user) = try turn.workspace.result(of: .user(credential))
    else { return nil }
    if let user, isDefault || name == user.name { return credential }
    guard isDefault, user == nil, !areChecked else {
      throw .failure("WRONGPASS invalid username-password pair or user is disabled.")
    }
    guard name == nil else { return nil }
    throw .failure(
      "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?"
    )
  }

  @Sendable private static func authenticate(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count <= 3 else { throw .failure(.syntax) }
    let name = command.count == 3 ? command[1] : nil
    turn.session.credential = try credential(of: name, command[command.count - 1], &turn)
    return .ok
  }

  @Sendable private static func select(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    guard let number = Int64(redis: command[1]) else { throw .failure("ERR invalid DB index") }
    guard (0..<Int64(RedisKeys.databaseCount)).contains(number) else {
      throw .failure("ERR DB index is out of range")
    }
    turn.session.database = Int(number)
    return .ok
  }

  @Sendable private static func quit(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    turn.session.hasQuit = true
    return .ok
  }

  @Sendable private static func reset(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    turn.session = RedisSession(id: turn.session.id)
    return .status("RESET")
  }

  // MARK: CLIENT

  private static func setName(_ name: [UInt8], _ turn: inout RedisTurn) throws(CommandInterruption)
  {
    guard name.count <= 1024, name.allSatisfy({ (33...126).contains($0) }) else {
      throw .failure("ERR Client names cannot contain spaces, newlines or special characters.")
    }
    turn.session.name = name
  }

  @Sendable private static func client(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let wish = command.keyword(1)
    switch (wish, command.count) {
    case ("ID", 2): return .integer(turn.session.id)
    case ("GETNAME", 2): return turn.session.name.isEmpty ? .null : .bulk(turn.session.name)
    case ("SETNAME", 3):
      try setName(command[2], &turn)
      return .ok
    case ("SETINFO", 4), ("NO-EVICT", 3), ("NO-TOUCH", 3): return .ok
    case ("INFO", 2), ("LIST", _):
      let name = String(decoding: turn.session.name, as: UTF8.self)
      return .text(
        "id=\(turn.session.id) name=\(name) db=\(turn.session.database) resp=\(turn.session.version)\n"
      )
    default:
      throw .failure(
        "ERR unknown subcommand or wrong number of arguments for '\(wish)'. Try CLIENT HELP."
      )
    }
  }
}

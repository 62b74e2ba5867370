import RoostWire

/// Connection management commands.
enum ConnectionCommands {
  static let specs: [String: CommandSpec] = [
    "PING": .readOnly(-1, ping).allowingSubscribers(), "ECHO": .readOnly(2, echo),
    "HELLO": login(-1, hello), "AUTH": login(-2, authenticate),
    "SELECT": .control(2, runsImmediately: false, select),
    "QUIT": login(-1, quit).allowingSubscribers(),
    "RESET": login(1, reset).allowingSubscribers(),
    "CLIENT": .control(-2, runsImmediately: false, client).costing(requests: 2).with(
      subcommands: [
        "ID": 2, "GETNAME": 2, "SETNAME": 3, "SETINFO": 4, "NO-EVICT": 3, "NO-TOUCH": 3, "INFO": 2,
        "LIST": -2, "REPLY": 3,
      ]
    ),
  ]

  /// Returns the spec for a command that starts or ends a login, which needs no authentication.
  private static func login(_ arity: Int, _ body: @escaping CommandSpec.Body) -> CommandSpec {
    var spec = CommandSpec.control(arity, body)
    spec.requiresOwnBatch = true
    spec.isPublic = true
    return spec
  }

  /// The Redis version reported to clients, which use it to decide which features to request.
  static let serverVersion = "7.0.15"

  @Sendable private static func ping(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard command.count <= 2 else { throw .failure(.wrongNumberOfArguments("ping")) }
    let message = command.count == 2 ? command[1] : nil
    if scope.session.isInSubscriberMode { return .array([.text("pong"), .bulk(message ?? [])]) }
    return message.map { .bulk($0) } ?? .status("PONG")
  }

  @Sendable private static func echo(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply { .bulk(command[1]) }

  @Sendable private static func hello(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let options = try HelloOptions(command)
    let version = options.version ?? scope.session.version
    var newCredential = scope.session.credential
    if let login = options.login { newCredential = try credential(of: login, &scope) }
    try setName(options.name ?? scope.session.name, &scope)
    scope.session.version = version
    scope.session.credential = newCredential
    return .map([
      .text("server"), .text("redis"), .text("version"), .text(serverVersion), .text("proto"),
      .integer(Int64(version)), .text("id"), .integer(scope.session.id), .text("mode"),
      .text("standalone"), .text("role"), .text("master"), .text("modules"), .array([]),
    ])
  }

  /// Checks the user name of a login whose token the gate has accepted, and returns its credential.
  ///
  /// While auth is disabled, the user `default` can log in with any password, as on a Redis server
  /// without a password. Such a login returns `nil` unless the password is a valid token.
  private static func credential(
    of login: Login,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> Credential? {
    try scope.meter.charge(bytes: login.cost)
    let name = login.name
    let credential = login.credential
    let isDefaultUser = name == nil || name == Array("default".utf8)
    guard
      case .user(let isAuthEnabled, let user) = try scope.transaction.result(of: .user(credential))
    else { return nil }
    if let user, isDefaultUser || name == user.name { return credential }
    guard isDefaultUser, user == nil, !isAuthEnabled else { throw .failure(.wrongPassword) }
    guard name == nil else { return nil }
    throw .failure(
      """
      ERR AUTH <password> called without any password configured for the default user. Are you \
      sure your configuration is correct?
      """
    )
  }

  @Sendable private static func authenticate(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    scope.session.credential = try credential(of: try Login(authCommand: command), &scope)
    return .ok
  }

  @Sendable private static func select(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    scope.session.database = try command.database(1)
    return .ok
  }

  @Sendable private static func quit(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    scope.session.hasQuit = true
    return .ok
  }

  @Sendable private static func reset(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    scope.endedWatches += scope.session.subscriptions.channels.keys
    scope.session = RedisSession(id: scope.session.id, host: scope.session.host)
    return .status("RESET")
  }

  // MARK: CLIENT

  private static func setName(
    _ name: [UInt8],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) {
    guard name.count <= 1024, name.allSatisfy({ (33...126).contains($0) }) else {
      throw .failure("ERR Client names cannot contain spaces, newlines or special characters.")
    }
    scope.session.name = name
  }

  @Sendable private static func client(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    switch command.keyword(1) {
    case "ID": return .integer(scope.session.id)
    case "GETNAME": return scope.session.name.isEmpty ? .null : .bulk(scope.session.name)
    case "SETNAME":
      try setName(command[2], &scope)
      return .ok
    case "REPLY":
      switch command.keyword(2) {
      case "ON": scope.session.replyMode = .on
      case "OFF": scope.session.replyMode = .off
      case "SKIP": if scope.session.replyMode != .off { scope.session.replyMode = .skipNext }
      default: throw .failure(.syntax)
      }
      return .ok
    case "INFO", "LIST":
      let name = String(decoding: scope.session.name, as: UTF8.self)
      // The server doesn't keep a client's port. Redis also reports an unknown address as "?:0".
      let host = scope.session.host.map { $0.contains(":") ? "[\($0)]" : $0 } ?? "?"
      return .text(
        """
        id=\(scope.session.id) addr=\(host):0 name=\(name) db=\(scope.session.database) \
        resp=\(scope.session.version)\n
        """
      )
    // Accept and ignore SETINFO, NO-EVICT, and NO-TOUCH.
    default: return .ok
    }
  }
}

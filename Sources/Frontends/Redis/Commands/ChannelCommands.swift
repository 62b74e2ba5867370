import RoostBase
import RoostWire

/// Messages to whoever listens.
///
/// A message is a key for some seconds, and who listens watches such keys. So it reaches clients of every node, once and in
/// the order of the log.
enum ChannelCommands {
  static let specs: [String: CommandSpec] = [
    "PUBLISH": CommandSpec(3, publish), "SUBSCRIBE": allowedWhileSubscribed(-2, subscribe),
    "PSUBSCRIBE": allowedWhileSubscribed(-2, subscribe),
    "UNSUBSCRIBE": allowedWhileSubscribed(-1, unsubscribe),
    "PUNSUBSCRIBE": allowedWhileSubscribed(-1, unsubscribe),
  ]

  /// How long a message can be read by nodes that lag, in milliseconds.
  private static let messageTTL: UInt64 = 10_000

  private static func allowedWhileSubscribed(
    _ arity: Int,
    _ body: @escaping CommandSpec.Body
  ) -> CommandSpec {
    var rule = CommandSpec.control(arity, body)
    rule.isAllowedWhileSubscribed = true
    return rule
  }

  private static func validate(name: [UInt8]) throws(CommandInterruption) {
    guard name.count <= RedisLimits.nameByteCount else {
      throw .failure("ERR channel name exceeds \(RedisLimits.nameByteCount) bytes")
    }
  }

  @Sendable private static func publish(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try validate(name: command[1])
    var key = RedisKeys.channels + command[1] + [0]
    // Each message has a key of its own: a second one would take the place of the first.
    key.append(littleEndian: turn.random.next())
    try turn.workspace.put(command[2], at: key, .milliseconds(messageTTL))
    // How many clients read it nobody counts.
    return .integer(1)
  }

  /// Names the channel and the message of a key that a watch has told of.
  static func channel(of key: [UInt8]) -> [UInt8]? {
    let name = key.dropFirst(RedisKeys.channels.count).dropLast(9)
    return key.count >= RedisKeys.channels.count + 9 ? Array(name) : nil
  }

  @Sendable private static func subscribe(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try turn.workspace.requireNoChanges()
    let isPattern = command.name == "PSUBSCRIBE"
    let channels = command.words.dropFirst().map { RedisChannel(name: $0, isPattern: isPattern) }
    for channel in channels { try validate(name: channel.name) }
    let added = Set(channels).count { turn.session.subscriptions[$0] == nil }
    guard turn.session.subscriptions.count + added <= RedisLimits.channels else {
      throw .failure("ERR a client may listen to \(RedisLimits.channels) channels")
    }
    var replies: [RedisReply] = []
    var isUnanswered = false
    for channel in channels {
      if turn.session.subscriptions[channel] == nil {
        do throws(CommandInterruption) {
          guard case .count(let watch) = try turn.workspace.result(of: .messages(channel)) else {
            continue
          }
          turn.session.subscriptions[channel] = watch
        } catch {
          guard error == .needsQuery else { throw error }
          isUnanswered = true
        }
      }
      replies.append(notice(command, channel.name, turn.session))
    }
    if isUnanswered { throw .needsQuery }
    return .several(replies)
  }

  private static func notice(
    _ command: RedisCommand,
    _ channel: [UInt8]?,
    _ session: RedisSession
  ) -> RedisReply {
    .push([
      .text(command.name.lowercased()), channel.map { .bulk($0) } ?? .null,
      .integer(Int64(session.subscriptions.count)),
    ])
  }

  @Sendable private static func unsubscribe(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let isPattern = command.name == "PUNSUBSCRIBE"
    var names = Array(command.words.dropFirst())
    if names.isEmpty {
      names = turn.session.subscriptions.keys.filter { $0.isPattern == isPattern }.map(\.name)
        .sorted { $0.lexicographicallyPrecedes($1) }
    }
    guard !names.isEmpty else { return notice(command, nil, turn.session) }
    var replies: [RedisReply] = []
    for name in names {
      turn.session.subscriptions[RedisChannel(name: name, isPattern: isPattern)] = nil
      replies.append(notice(command, name, turn.session))
    }
    return .several(replies)
  }
}

/// What a client listens to: a channel, or all whose names match a pattern.
struct RedisChannel: Hashable, Sendable {
  let name: [UInt8]
  let isPattern: Bool

  /// The keys of its messages, and of some others if it is a pattern.
  var range: KeyRange {
    KeyRange(prefix: RedisKeys.channels + (isPattern ? Glob(name).prefix : name + [0]))
  }

  /// What a client is told of a message; nil if it is for others.
  func message(at key: [UInt8], _ text: [UInt8]) -> RedisReply? {
    guard let channel = ChannelCommands.channel(of: key) else { return nil }
    guard isPattern else {
      return channel == name ? .push([.text("message"), .bulk(channel), .bulk(text)]) : nil
    }
    guard Glob(name).matches(channel[...]) else { return nil }
    return .push([.text("pmessage"), .bulk(name), .bulk(channel), .bulk(text)])
  }
}

import RoostBase
import RoostWire

/// Pub/sub commands.
///
/// Each message is stored as a key with a short TTL, and subscribers watch those keys. A message
/// therefore reaches subscribers on every node exactly once, in log order.
enum ChannelCommands {
  static let specs: [String: CommandSpec] = [
    "PUBLISH": CommandSpec(3, publish), "SUBSCRIBE": allowedWhileSubscribed(-2, subscribe),
    "PSUBSCRIBE": allowedWhileSubscribed(-2, subscribe),
    "UNSUBSCRIBE": allowedWhileSubscribed(-1, unsubscribe),
    "PUNSUBSCRIBE": allowedWhileSubscribed(-1, unsubscribe),
  ]

  /// The time, in milliseconds, that a message remains available to lagging nodes.
  private static let messageTTL: UInt64 = 10_000

  private static func allowedWhileSubscribed(
    _ arity: Int,
    _ body: @escaping CommandSpec.Body
  ) -> CommandSpec {
    var spec = CommandSpec.control(arity, body)
    spec.isAllowedWhileSubscribed = true
    return spec
  }

  private static func validate(name: [UInt8]) throws(CommandInterruption) {
    guard name.count <= RedisLimits.maxNameBytes else {
      throw .failure("ERR channel name exceeds \(RedisLimits.maxNameBytes) bytes")
    }
  }

  @Sendable private static func publish(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try validate(name: command[1])
    var key = RedisKeys.channelPrefix + command[1] + [0]
    // A random suffix keeps messages on the same channel from overwriting each other.
    key.append(littleEndian: turn.random.next())
    try turn.transaction.put(command[2], at: key, .milliseconds(messageTTL))
    // Redis returns the number of receivers, but subscribers aren't counted across the cluster.
    return .integer(1)
  }

  /// Extracts the channel name from a message key, or returns `nil` if the key is too short.
  static func channel(of key: [UInt8]) -> [UInt8]? {
    let name = key.dropFirst(RedisKeys.channelPrefix.count).dropLast(9)
    return key.count >= RedisKeys.channelPrefix.count + 9 ? Array(name) : nil
  }

  @Sendable private static func subscribe(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try turn.transaction.requireNoWrites()
    let isPattern = command.name == "PSUBSCRIBE"
    let channels = command.arguments.dropFirst().map {
      RedisChannel(name: $0, isPattern: isPattern)
    }
    for channel in channels { try validate(name: channel.name) }
    let newChannelCount = Set(channels).count { turn.session.subscriptions[$0] == nil }
    guard turn.session.subscriptions.count + newChannelCount <= RedisLimits.maxSubscriptions else {
      throw .failure("ERR too many subscriptions (limit is \(RedisLimits.maxSubscriptions))")
    }
    var replies: [RedisReply] = []
    var hasPendingQuery = false
    for channel in channels {
      if turn.session.subscriptions[channel] == nil {
        do throws(CommandInterruption) {
          guard case .count(let watchID) = try turn.transaction.result(of: .subscribe(channel))
          else {
            continue
          }
          turn.session.subscriptions[channel] = watchID
        } catch {
          guard error == .needsQuery else { throw error }
          hasPendingQuery = true
        }
      }
      replies.append(subscriptionReply(command, channel.name, turn.session))
    }
    if hasPendingQuery { throw .needsQuery }
    return .multiple(replies)
  }

  private static func subscriptionReply(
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
    var names = Array(command.arguments.dropFirst())
    if names.isEmpty {
      names = turn.session.subscriptions.keys.filter { $0.isPattern == isPattern }.map(\.name)
        .sorted { $0.lexicographicallyPrecedes($1) }
    }
    guard !names.isEmpty else { return subscriptionReply(command, nil, turn.session) }
    var replies: [RedisReply] = []
    for name in names {
      turn.session.subscriptions[RedisChannel(name: name, isPattern: isPattern)] = nil
      replies.append(subscriptionReply(command, name, turn.session))
    }
    return .multiple(replies)
  }
}

/// A channel name or pattern that a client subscribes to.
struct RedisChannel: Hashable, Sendable {
  let name: [UInt8]
  let isPattern: Bool

  /// The key range to watch for messages.
  ///
  /// For a pattern, the range may also cover channels that don't match.
  var range: KeyRange {
    KeyRange(prefix: RedisKeys.channelPrefix + (isPattern ? Glob(name).prefix : name + [0]))
  }

  /// Returns the push message for a published key, or `nil` if its channel doesn't match.
  func message(at key: [UInt8], _ payload: [UInt8]) -> RedisReply? {
    guard let channel = ChannelCommands.channel(of: key) else { return nil }
    guard isPattern else {
      return channel == name ? .push([.text("message"), .bulk(channel), .bulk(payload)]) : nil
    }
    guard Glob(name).matches(channel[...]) else { return nil }
    return .push([.text("pmessage"), .bulk(name), .bulk(channel), .bulk(payload)])
  }
}

/// Pub/sub commands.
///
/// Each message is stored as a key with a short TTL, and subscribers watch those keys. A message
/// therefore reaches subscribers on every node exactly once, in log order.
enum ChannelCommands {
  static let specs: [String: CommandSpec] = [
    "PUBLISH": CommandSpec(3, publish), "SUBSCRIBE": .control(-2, subscribe).allowingSubscribers(),
    "PSUBSCRIBE": .control(-2, subscribe).allowingSubscribers(),
    "UNSUBSCRIBE": .control(-1, unsubscribe).allowingSubscribers(),
    "PUNSUBSCRIBE": .control(-1, unsubscribe).allowingSubscribers(),
    "PUBSUB": .readOnly(-2, inspect).with(subcommands: ["CHANNELS": -2, "NUMSUB": -2, "NUMPAT": 2]),
  ]

  /// The time that a message remains available to lagging nodes.
  private static let messageTTL = RedisTTL(clamping: 10_000)

  @Sendable private static func publish(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let channel = try RedisChannel(command[1], isPattern: false, &turn.meter)
    let suffix = try turn.nextRandomNumber()
    let key = try channel.messageKey(suffix: suffix, &turn.meter)
    try turn.transaction.put(command[2], at: key, .expiring(messageTTL))
    // As in Redis Cluster, the count covers only this node's subscribers.
    return .integer(Int64(try turn.subscribers.receiverCount(of: channel, &turn.meter)))
  }

  /// Reports on this node's subscribers.
  @Sendable private static func inspect(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let subscribers = turn.subscribers
    var replies = AggregateReplyBuilder()
    switch (command.keyword(1), command.count) {
    case ("NUMSUB", _):
      var channels: [RedisChannel] = []
      for name in command.arguments.dropFirst(2) {
        channels.append(try RedisChannel(name, isPattern: false, &turn.meter))
      }
      try requirePermission(toRead: channels, &turn)
      for channel in channels {
        try replies.append(.bulk(channel.name.bytes), &turn.meter)
        try replies.append(.integer(Int64(subscribers.channels[channel] ?? 0)), &turn.meter)
      }
    case ("CHANNELS", 2...3), ("NUMPAT", 2):
      let text = command.count == 3 ? command[2] : [UInt8(ascii: "*")]
      try requirePermission(toRead: [try RedisChannel(text, isPattern: true, &turn.meter)], &turn)
      if command.keyword(1) == "NUMPAT" { return .integer(Int64(subscribers.patterns.count)) }
      let pattern = try Glob(text, &turn.meter)
      try turn.meter.charge(keys: subscribers.channels.count)
      var names: [[UInt8]] = []
      for channel in subscribers.channels.keys
      where try pattern.matches(channel.name.bytes[...], metering: &turn.meter) {
        try turn.meter.charge(keys: 1, bytes: 8 * channel.name.bytes.count)
        names.append(channel.name.bytes)
      }
      names.sort { $0.lexicographicallyPrecedes($1) }
      for name in names { try replies.append(.bulk(name), &turn.meter) }
    default:
      throw .failure(
        """
        ERR unknown subcommand or wrong number of arguments for '\(command.excerpt(1))'. Try \
        PUBSUB HELP.
        """
      )
    }
    return replies.reply()
  }

  /// Fails unless the client may subscribe to the channels, which the store checks on any read.
  private static func requirePermission(
    toRead channels: [RedisChannel],
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) {
    for channel in channels {
      try turn.meter.charge(keys: 4, bytes: 64 * channel.name.bytes.count)
      try turn.transaction.prefetch(.count(channel.range))
    }
    for channel in channels { _ = try turn.transaction.result(of: .count(channel.range)) }
  }

  /// Returns the channels that a command names, and charges for updating the subscriptions.
  private static func channels(
    of command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> [RedisChannel] {
    try turn.meter.charge(keys: 2 * command.count, steps: turn.session.subscriptions.count)
    let isPattern = command.name.hasPrefix("P")
    var channels: [RedisChannel] = []
    for name in command.arguments.dropFirst() {
      channels.append(try RedisChannel(name, isPattern: isPattern, &turn.meter))
    }
    return channels
  }

  @Sendable private static func subscribe(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    try turn.transaction.requireNoWrites()
    let channels = try channels(of: command, &turn)
    var subscriptions = turn.session.subscriptions
    let newChannels = channels.filter { !subscriptions.contains($0) }
    try checkLimits(adding: Set(newChannels), to: subscriptions)
    for channel in newChannels where channel.sentinelWatchID == nil {
      try turn.transaction.prefetch(.subscribe(channel))
    }
    let kind = RedisReply.text(command.name.lowercased())
    var replies: [RedisReply] = []
    for channel in channels {
      if !subscriptions.contains(channel), let watchID = channel.sentinelWatchID {
        subscriptions.insert(channel, watchID: watchID)
      } else if !subscriptions.contains(channel),
        case .watchID(let watchID) = try turn.transaction.result(of: .subscribe(channel))
      {
        subscriptions.insert(channel, watchID: watchID)
      }
      replies.append(
        .push([kind, .bulk(channel.name.bytes), .integer(Int64(subscriptions.count))])
      )
    }
    turn.session.subscriptions = subscriptions
    return .multiple(replies)
  }

  private static func checkLimits(
    adding channels: Set<RedisChannel>,
    to subscriptions: Subscriptions
  ) throws(CommandInterruption) {
    guard subscriptions.count + channels.count <= RedisLimits.maxSubscriptions else {
      throw .failure("ERR too many subscriptions (limit is \(RedisLimits.maxSubscriptions))")
    }
    let byteCount = channels.reduce(subscriptions.nameByteCount) { $0 + $1.name.bytes.count }
    guard byteCount <= RedisLimits.maxRetainedNameBytes else {
      throw .failure("ERR subscribed names exceed \(RedisLimits.maxRetainedNameBytes >> 10) KiB")
    }
  }

  @Sendable private static func unsubscribe(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    var channels = try channels(of: command, &turn)
    if channels.isEmpty {
      try turn.meter.charge(keys: 3 * turn.session.subscriptions.count)
      let isPattern = command.name == "PUNSUBSCRIBE"
      channels = turn.session.subscriptions.channels.sorted { $0.key < $1.key }.map(\.value)
        .filter { ($0.pattern != nil) == isPattern }
    }
    let kind = RedisReply.text(command.name.lowercased())
    guard !channels.isEmpty else {
      return .push([kind, .null, .integer(Int64(turn.session.subscriptions.count))])
    }
    var replies: [RedisReply] = []
    for channel in channels {
      if let watchID = turn.session.subscriptions.remove(channel) {
        turn.endedWatches.append(watchID)
      }
      let count = Int64(turn.session.subscriptions.count)
      replies.append(.push([kind, .bulk(channel.name.bytes), .integer(count)]))
    }
    return .multiple(replies)
  }
}

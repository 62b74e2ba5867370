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
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let channel = try RedisChannel(command[1], isPattern: false, &scope.meter)
    let suffix = try scope.nextRandomNumber()
    let key = try channel.messageKey(suffix: suffix, &scope.meter)
    try scope.transaction.put(command[2], at: key, .expiring(messageTTL))
    // As in Redis Cluster, the count covers only this node's subscribers.
    return .integer(Int64(try scope.subscribers.receiverCount(of: channel, &scope.meter)))
  }

  /// Reports on this node's subscribers.
  @Sendable private static func inspect(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let subscribers = scope.subscribers
    var replies = AggregateReplyBuilder()
    switch (command.keyword(1), command.count) {
    case ("NUMSUB", _):
      var channels: [RedisChannel] = []
      for name in command.arguments.dropFirst(2) {
        channels.append(try RedisChannel(name, isPattern: false, &scope.meter))
      }
      try requirePermission(toRead: channels, &scope)
      for channel in channels {
        try replies.append(.bulk(channel.name.bytes), &scope.meter)
        try replies.append(.integer(Int64(subscribers.channels[channel] ?? 0)), &scope.meter)
      }
    case ("CHANNELS", 2...3), ("NUMPAT", 2):
      let text = command.count == 3 ? command[2] : [UInt8(ascii: "*")]
      try requirePermission(toRead: [try RedisChannel(text, isPattern: true, &scope.meter)], &scope)
      if command.keyword(1) == "NUMPAT" { return .integer(Int64(subscribers.patterns.count)) }
      let pattern = try Glob(text, &scope.meter)
      try scope.meter.charge(keys: subscribers.channels.count)
      var names: [[UInt8]] = []
      for channel in subscribers.channels.keys
      where try pattern.matches(channel.name.bytes[...], metering: &scope.meter) {
        try scope.meter.charge(keys: 1, bytes: 8 * channel.name.bytes.count)
        names.append(channel.name.bytes)
      }
      names.sort { $0.lexicographicallyPrecedes($1) }
      for name in names { try replies.append(.bulk(name), &scope.meter) }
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
    _ scope: inout RedisScope
  ) throws(CommandInterruption) {
    for channel in channels {
      try scope.meter.charge(keys: 4, bytes: 64 * channel.name.bytes.count)
      try scope.transaction.prefetch(.count(channel.range))
    }
    for channel in channels { _ = try scope.transaction.result(of: .count(channel.range)) }
  }

  /// Returns the channels that a command names, and charges for updating the subscriptions.
  private static func channels(
    of command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> [RedisChannel] {
    try scope.meter.charge(keys: 2 * command.count, steps: scope.session.subscriptions.count)
    let isPattern = command.name.hasPrefix("P")
    var channels: [RedisChannel] = []
    for name in command.arguments.dropFirst() {
      channels.append(try RedisChannel(name, isPattern: isPattern, &scope.meter))
    }
    return channels
  }

  @Sendable private static func subscribe(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    try scope.transaction.requireNoWrites()
    let channels = try channels(of: command, &scope)
    var subscriptions = scope.session.subscriptions
    let newChannels = channels.filter { !subscriptions.contains($0) }
    try checkLimits(adding: Set(newChannels), to: subscriptions)
    for channel in newChannels where channel.sentinelWatchID == nil {
      try scope.transaction.prefetch(.subscribe(channel))
    }
    let kind = RedisReply.text(command.name.lowercased())
    var replies: [RedisReply] = []
    for channel in channels {
      if !subscriptions.contains(channel), let watchID = channel.sentinelWatchID {
        subscriptions.insert(channel, watchID: watchID)
      } else if !subscriptions.contains(channel),
        case .watchID(let watchID) = try scope.transaction.result(of: .subscribe(channel))
      {
        subscriptions.insert(channel, watchID: watchID)
      }
      replies.append(
        .push([kind, .bulk(channel.name.bytes), .integer(Int64(subscriptions.count))])
      )
    }
    scope.session.subscriptions = subscriptions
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
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var channels = try channels(of: command, &scope)
    if channels.isEmpty {
      try scope.meter.charge(keys: 3 * scope.session.subscriptions.count)
      let isPattern = command.name == "PUNSUBSCRIBE"
      channels = scope.session.subscriptions.channels.sorted { $0.key < $1.key }.map(\.value)
        .filter { ($0.pattern != nil) == isPattern }
    }
    let kind = RedisReply.text(command.name.lowercased())
    guard !channels.isEmpty else {
      return .push([kind, .null, .integer(Int64(scope.session.subscriptions.count))])
    }
    var replies: [RedisReply] = []
    for channel in channels {
      if let watchID = scope.session.subscriptions.remove(channel) {
        scope.endedWatches.append(watchID)
      }
      let count = Int64(scope.session.subscriptions.count)
      replies.append(.push([kind, .bulk(channel.name.bytes), .integer(count)]))
    }
    return .multiple(replies)
  }
}

import RoostBase
import RoostCodec

/// Generates Sentinel's `+switch-master` messages for one connection.
///
/// The server doesn't notify codecs of elections, so a subscribed connection polls the node's view.
struct LeaderAnnouncer: Sendable {
  static let channelName = Array("+switch-master".utf8)
  private static let pollInterval = Duration.milliseconds(100)
  /// The time between noticing a new leader and announcing it.
  ///
  /// The election also completes the queries for the master that waited for it. ioredis gives up
  /// for good if the message arrives while it is making such a query.
  private static let announcementDelay = Duration.seconds(1)

  /// The time of the next poll, or `distantFuture` if the connection isn't subscribed.
  private(set) var nextDeadline = Instant.distantFuture
  /// The leader that the client hasn't been told of, and the time to announce it.
  private var pendingChange: (leader: SentinelNode, deadline: Instant)?

  /// Starts or stops polling after the session's subscriptions may have changed.
  mutating func update(for session: inout RedisSession, _ context: CodecContext) {
    guard !session.subscriptions.leaderChannels.isEmpty else {
      nextDeadline = .distantFuture
      return
    }
    // Keep a leader that the client was told of earlier, so that it learns of an election between
    // its query and its subscription.
    if session.reportedLeader == nil {
      session.reportedLeader = SentinelNode(leaderOf: context.node)
    }
    nextDeadline = min(nextDeadline, context.now.advanced(by: Self.pollInterval))
  }

  /// Returns the messages to send if a poll is due and the leader has changed.
  ///
  /// Pass `false` for `canSend` while commands or replies are pending. A later poll catches up.
  mutating func poll(
    for session: inout RedisSession,
    canSend: Bool,
    _ context: CodecContext
  ) -> [RedisReply] {
    guard context.now >= nextDeadline else { return [] }
    nextDeadline = context.now.advanced(by: Self.pollInterval)
    guard let leader = SentinelNode(leaderOf: context.node), leader != session.reportedLeader else {
      pendingChange = nil
      return []
    }
    if pendingChange?.leader != leader {
      pendingChange = (leader, context.now.advanced(by: Self.announcementDelay))
    }
    guard canSend, let change = pendingChange, context.now >= change.deadline else { return [] }
    let old = session.reportedLeader ?? leader
    session.reportedLeader = leader
    let text = RedisReply.text(
      "\(SentinelCommands.serviceName) \(old.host) \(old.port) \(leader.host) \(leader.port)"
    )
    return session.subscriptions.leaderChannels.map { channel in
      channel.pattern == nil
        ? .push([.text("message"), .bulk(Self.channelName), text])
        : .push([.text("pmessage"), .bulk(channel.name.bytes), .bulk(Self.channelName), text])
    }
  }
}

extension RedisChannel {
  /// The channels that Sentinel clients subscribe to, of which only the first has messages.
  private static let sentinelNames = [
    LeaderAnnouncer.channelName, Array("+slave-reconf-done".utf8),
    Array("+replica-reconf-done".utf8),
  ]

  /// The placeholder watch ID of a Sentinel channel, or `nil` for other channels and patterns.
  ///
  /// These channels have no watch. They need no permission, and clients can't forge their messages.
  var sentinelWatchID: UInt64? {
    guard pattern == nil, let index = Self.sentinelNames.firstIndex(of: name.bytes) else {
      return nil
    }
    return .max - UInt64(index)
  }

  /// Whether the subscription receives `+switch-master` messages.
  var receivesLeaderChanges: Bool {
    // Lettuce subscribes to every Sentinel event with this pattern.
    name.bytes == (pattern == nil ? LeaderAnnouncer.channelName : [UInt8(ascii: "*")])
  }
}

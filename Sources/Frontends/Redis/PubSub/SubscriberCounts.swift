import RoostBase
import RoostCodec

/// The number of this node's connections that subscribe to each channel and pattern.
struct SubscriberCounts: Sendable {
  /// The work after which PUBLISH stops counting patterns, so that other clients can't fail it.
  private static let maxMatchingCost = WorkBudget.maxAtomicCost / 64

  private(set) var channels: [RedisChannel: Int] = [:]
  private(set) var patterns: [RedisChannel: Int] = [:]

  /// Records a change in one connection's subscriptions.
  static func update(from old: Subscriptions, to new: Subscriptions, _ context: inout CodecContext)
  {
    guard old.channels != new.channels else { return }
    context.budget.charge(steps: old.count + new.count)
    var counts = context.shared[Self.self] ?? SubscriberCounts()
    // Drop the shared reference so that the dictionaries are modified in place.
    context.shared[Self.self] = nil
    for (id, channel) in old.channels where new.channels[id] == nil { counts.add(-1, to: channel) }
    for (id, channel) in new.channels where old.channels[id] == nil { counts.add(1, to: channel) }
    context.shared[Self.self] = counts
  }

  private mutating func add(_ delta: Int, to channel: RedisChannel) {
    func update(_ count: inout Int?) { count = count == -delta ? nil : (count ?? 0) + delta }
    if channel.pattern == nil { update(&channels[channel]) } else { update(&patterns[channel]) }
  }

  /// Returns the number of subscriptions that match a message on `channel`.
  func receiverCount(
    of channel: RedisChannel,
    _ meter: inout WorkMeter
  ) throws(CommandInterruption) -> Int {
    var count = channels[channel] ?? 0
    var budget = WorkBudget(limit: Self.maxMatchingCost)
    for (subscription, subscriberCount) in patterns {
      guard !budget.isExhausted else { break }
      budget.charge(steps: 1)
      guard let pattern = subscription.pattern,
        pattern.maxCost(forNameOf: channel.name.bytes.count) <= budget.remaining
      else { continue }
      if pattern.matches(channel.name.bytes[...], &budget) { count += subscriberCount }
    }
    try meter.charge(bytes: budget.spent)
    return count
  }
}

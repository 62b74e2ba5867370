import RoostBase
import RoostWire

/// A channel name or pattern that a client subscribes to.
struct RedisChannel: Hashable, Sendable {
  /// The length of the zero byte and the random number that end a message's key.
  private static let suffixByteCount = 9

  let name: HashedBytes
  /// The pattern, or `nil` if only the channel called ``name`` matches.
  let pattern: Glob?

  init(_ name: [UInt8], isPattern: Bool, _ meter: inout WorkMeter) throws(CommandInterruption) {
    guard name.count <= RedisLimits.maxNameBytes else {
      throw .failure("ERR channel name exceeds \(RedisLimits.maxNameBytes) bytes")
    }
    self.name = try HashedBytes(name, &meter)
    pattern = isPattern ? try Glob(name, &meter) : nil
  }

  /// The key range to watch for messages.
  ///
  /// For a pattern, the range may also cover channels that don't match.
  var range: KeyRange {
    KeyRange(prefix: RedisKeys.channelPrefix + (pattern?.prefix ?? name.bytes + [0]))
  }

  /// Returns the key for a new message, whose random suffix keeps it from overwriting another.
  func messageKey(suffix: UInt64, _ meter: inout WorkMeter) throws(CommandInterruption) -> RedisKey
  {
    var key = name.bytes + [0]
    key.append(littleEndian: suffix)
    return try RedisKey(prefix: RedisKeys.channelPrefix, name: key, &meter)
  }

  /// Returns the push message for a published key, or `nil` if its channel doesn't match.
  func message(for entry: KeyValue, _ budget: inout WorkBudget) -> RedisReply? {
    let suffixedName = entry.key.dropFirst(RedisKeys.channelPrefix.count)
    guard suffixedName.count >= Self.suffixByteCount else { return nil }
    let channel = suffixedName.dropLast(Self.suffixByteCount)
    budget.charge(keys: 1)
    guard let pattern else {
      budget.charge(bytes: channel.count)
      guard channel.elementsEqual(name.bytes) else { return nil }
      return .push([.text("message"), .bytes(channel), .bulk(entry.value)])
    }
    guard pattern.matches(channel, &budget) else { return nil }
    return .push([.text("pmessage"), .bulk(name.bytes), .bytes(channel), .bulk(entry.value)])
  }
}

/// A connection's subscriptions, each of which is backed by a watch.
struct Subscriptions: Sendable {
  private var watchIDs: [RedisChannel: UInt64] = [:]
  /// The channels, keyed by watch ID.
  private(set) var channels: [UInt64: RedisChannel] = [:]
  private(set) var nameByteCount = 0
  /// The subscriptions that receive `+switch-master` messages.
  private(set) var leaderChannels: [RedisChannel] = []

  var count: Int { channels.count }
  var isEmpty: Bool { channels.isEmpty }
  /// The memory of the names and of their entries here and in ``SubscriberCounts``.
  var retainedByteCount: Int { nameByteCount + 384 * channels.capacity }

  func contains(_ channel: RedisChannel) -> Bool { watchIDs[channel] != nil }

  /// Adds a channel that the connection isn't subscribed to.
  mutating func insert(_ channel: RedisChannel, watchID: UInt64) {
    watchIDs[channel] = watchID
    channels[watchID] = channel
    nameByteCount += channel.name.bytes.count
    if channel.receivesLeaderChanges { leaderChannels.append(channel) }
  }

  /// Removes a channel and returns its watch ID, or `nil` if the connection wasn't subscribed.
  mutating func remove(_ channel: RedisChannel) -> UInt64? {
    guard let watchID = watchIDs.removeValue(forKey: channel) else { return nil }
    channels[watchID] = nil
    nameByteCount -= channel.name.bytes.count
    leaderChannels.removeAll { $0 == channel }
    return watchID
  }
}

/// A watch event that is being converted to one message per change and matching subscription.
struct ChannelEvent: Sendable {
  /// The size of the encoded event.
  let byteCount: Int
  private let changes: [WatchEvent.Change]
  private let channels: [RedisChannel]
  /// The number of change and channel pairs that have been examined.
  private var position = 0

  init(_ changes: [WatchEvent.Change], for channels: [RedisChannel], byteCount: Int) {
    self.changes = changes
    self.channels = channels
    self.byteCount = byteCount
  }

  var heldByteCount: Int { byteCount + 192 * changes.count + 64 * channels.count }
  var isComplete: Bool { position == changes.count * channels.count }

  /// Examines the next change and channel, and returns their message if they match.
  mutating func nextMessage(_ budget: inout WorkBudget) -> RedisReply? {
    let (changeIndex, channelIndex) = position.quotientAndRemainder(dividingBy: channels.count)
    position += 1
    guard !changes[changeIndex].isRemoval else { return nil }
    return channels[channelIndex].message(for: changes[changeIndex].entry, &budget)
  }
}

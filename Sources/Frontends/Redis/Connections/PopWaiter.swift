import RoostBase
import RoostCodec
import RoostWire

/// A BLPOP or BRPOP that found all of its lists empty.
struct BlockedPop: Sendable {
  var command: RedisCommand
  let keys: [RedisKey]
  /// The time to wait, or `nil` to wait indefinitely.
  let timeout: Duration?
}

/// Suspends a connection's blocking pop until one of its keys changes or it times out.
///
/// The waiter never removes an element itself. It watches the keys and has the codec rerun the
/// command as an ordinary batch. A timeout takes effect only between batches, so a committed pop is
/// always reported, and a client that disconnects while waiting leaves nothing behind. The watches
/// follow this node's copy of the log, so they see pushes through any node and under any leader.
///
/// Call ``didFinishBatch(blocking:_:_:)`` after every batch. While ``isWaiting``, start no other
/// batch, and call ``resume(_:_:)`` once ``isRunnable``.
struct PopWaiter: Sendable {
  enum Action {
    /// Run the command again, before the connection's other commands.
    case retry(RedisCommand)
    case reply(RedisReply)
    case keepWaiting
  }

  private static let watchRetryTimeout = Duration.seconds(10)
  private static let retryDelay = Duration.milliseconds(100)

  private var pop: BlockedPop?
  private(set) var isWaiting = false
  private var deadline = Instant.distantFuture
  private var hasTimedOut = false
  /// The time of a retry that was postponed because the node is unavailable.
  private var retryDeadline = Instant.distantFuture
  /// Whether a key may have changed since the command last started.
  private var needsRetry = false
  private var failure: RedisError?
  /// The IDs of the watches, which are also the correlation IDs of the requests that start them.
  private var watchIDs: Range<UInt64> = 0..<0
  private var unconfirmedWatchCount = 0
  /// Whether the node canceled a watch because of compaction or a lost permission.
  private var hasLostWatch = false
  /// The next correlation ID, from a range that batches don't use.
  private var nextCorrelationID: UInt64 = 3 << 61

  var nextDeadline: Instant { hasTimedOut ? .distantFuture : min(deadline, retryDeadline) }
  var heldByteCount: Int { pop?.command.byteCount ?? 0 }

  var isRunnable: Bool { unconfirmedWatchCount == 0 && (needsRetry || hasTimedOut) }

  /// Starts or continues waiting if the batch's last command blocked, and stops otherwise.
  mutating func didFinishBatch(
    blocking blocked: BlockedPop?,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    if blocked?.command.origin != .waiter { stop(&context, &output) }
    guard var blocked else { return }
    if pop == nil, let timeout = blocked.timeout { deadline = context.now.advanced(by: timeout) }
    if pop == nil || hasLostWatch { watch(blocked.keys, &context, &output) }
    blocked.command.origin = .waiter
    pop = blocked
    isWaiting = true
  }

  /// Returns what the codec must do next.
  mutating func resume(_ context: inout CodecContext, _ output: inout CodecOutput) -> Action {
    // The client may have disconnected unnoticed, in which case the element would be lost.
    if context.isInputBacklogged, !hasTimedOut { failure = failure ?? .blockedWithBacklog }
    if let pop, failure == nil, !hasTimedOut {
      needsRetry = false
      switch context.node.service {
      case .serving, .leaderless:
        isWaiting = false
        return .retry(pop.command)
      // The node is catching up, and would refuse the command until it has.
      case .unavailable:
        retryDeadline = context.now.advanced(by: Self.retryDelay)
        return .keepWaiting
      }
    }
    let reply = failure.map { RedisReply.failure($0) } ?? .nullArray
    stop(&context, &output)
    return .reply(reply)
  }

  mutating func handleReply(_ reply: borrowing Span<UInt8>, to correlationID: UInt64) {
    guard watchIDs.contains(correlationID) else { return }
    unconfirmedWatchCount -= 1
    switch try? Reply(decodingAll: reply) {
    case .watching?: break
    case .failure(let error)?: failure = RedisError(error)
    default: failure = .unexpectedReply
    }
  }

  mutating func handleEvent(_ event: WatchEvent) {
    guard event.watches.contains(where: watchIDs.contains) else { return }
    // If the user lost read permission, the retry reports the error.
    needsRetry = true
    if event.compactedBelow != nil { hasLostWatch = true }
  }

  mutating func tick(now: Instant) {
    if now >= deadline { hasTimedOut = true }
    guard now >= retryDeadline else { return }
    retryDeadline = .distantFuture
    needsRetry = true
  }

  private mutating func watch(
    _ keys: [RedisKey],
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    cancelWatches(&context, &output)
    watchIDs = nextCorrelationID..<(nextCorrelationID + UInt64(keys.count))
    nextCorrelationID = watchIDs.upperBound
    for (id, key) in zip(watchIDs, keys) {
      context.budget.charge(requests: 1)
      var watch = WatchRequest(watch: id, range: KeyRange(from: key.bytes, to: key.bytes + [0]))
      watch.excludesDeletes = true
      watch.newestOnly = true
      output.appendRequest(.watch, correlationID: id, retryTimeout: Self.watchRetryTimeout) {
        watch.encode(into: &$0)
      }
    }
    unconfirmedWatchCount = keys.count
    // The watches miss a push that follows the command's read but precedes their start.
    needsRetry = true
  }

  private mutating func cancelWatches(_ context: inout CodecContext, _ output: inout CodecOutput) {
    for id in watchIDs {
      context.budget.charge(requests: 1)
      output.appendCancelWatch(id, correlationID: nextCorrelationID)
      nextCorrelationID += 1
    }
    watchIDs = 0..<0
    hasLostWatch = false
  }

  private mutating func stop(_ context: inout CodecContext, _ output: inout CodecOutput) {
    guard pop.take() != nil else { return }
    cancelWatches(&context, &output)
    isWaiting = false
    needsRetry = false
    hasTimedOut = false
    deadline = .distantFuture
    retryDeadline = .distantFuture
    failure = nil
  }
}

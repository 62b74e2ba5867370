import RoostBase
import RoostWire

/// The per-connection state that persists between commands.
///
/// Each attempt at running a batch modifies a copy of the session.
struct RedisSession: Sendable {
  /// The state that CLIENT REPLY controls.
  enum ReplyMode: Sendable {
    case on, off
    /// The replies to the current command and the next one are omitted.
    case skipNext
    /// The reply to the current command is omitted.
    case skip
  }

  /// The number of commands per chunk of the MULTI queue.
  ///
  /// Appending to a copy of the session then copies one chunk instead of the whole queue.
  private static let queueChunkSize = 256

  /// The connection ID reported by CLIENT ID.
  var id: Int64 = 0
  /// The client's IP address, or `nil` if it has none.
  var host: String?
  /// The RESP version, either 2 or 3.
  var version = 2
  var database = 0
  var name: [UInt8] = []
  /// The credential set by AUTH, or `nil` to use the connection's own credential.
  var credential: Credential?
  private(set) var isInTransaction = false
  private var queueChunks: [[RedisCommand]] = []
  private(set) var queuedByteCount = 0
  private var queueMemoryByteCount = 0
  /// Whether a command was rejected while being queued, which makes EXEC fail.
  private(set) var hasQueueError = false
  var watches = WatchedKeys()
  var subscriptions = Subscriptions()
  /// The leader that Sentinel discovery last reported to the client.
  var reportedLeader: SentinelNode?
  /// The pop that ended the last batch by blocking, until the codec passes it to its waiter.
  var blockedPop: BlockedPop?
  var replyMode = ReplyMode.on
  /// Whether the connection closes after the current command, as it does after QUIT.
  var hasQuit = false

  init(id: Int64, host: String? = nil) {
    self.id = id
    self.host = host
  }

  /// Whether the client is limited to the commands that are allowed while subscribed.
  ///
  /// This applies only to RESP2, which can't distinguish published messages from replies.
  var isInSubscriberMode: Bool { version == 2 && !subscriptions.isEmpty }

  var retainedByteCount: Int {
    name.count + queueMemoryByteCount + watches.retainedByteCount + subscriptions.retainedByteCount
  }

  /// The commands queued since MULTI.
  var queue: some Sequence<RedisCommand> { queueChunks.joined() }

  /// Applies the reply mode to a command's reply, and must be called once for each command.
  mutating func filter(_ reply: RedisReply) -> RedisReply {
    guard replyMode != .on, blockedPop == nil else { return reply }
    if replyMode != .off { replyMode = replyMode == .skipNext ? .skip : .on }
    return switch reply {
    // Subscription confirmations are messages, and the codec counts failed logins by their replies.
    case .aggregate(.push, _, _), .aggregate(.multiple, _, _), .failure(.wrongPassword): reply
    default: .omitted
    }
  }

  mutating func beginTransaction() { isInTransaction = true }

  /// Queues a command, unless ``retainedByteCount`` would exceed `byteLimit`.
  mutating func enqueue(_ command: RedisCommand, byteLimit: Int) throws(CommandInterruption) {
    guard queuedByteCount + command.byteCount <= RedisLimits.maxQueuedBytes else {
      hasQueueError = true
      throw .failure("ERR queued commands exceed \(RedisLimits.maxQueuedBytes >> 20) MiB")
    }
    // Each allocation has a header and padding that the command's own estimate leaves out.
    let byteCount = command.byteCount + 32 * command.count + 128
    guard retainedByteCount + byteCount <= byteLimit else {
      hasQueueError = true
      throw .failure(.outOfConnectionMemory)
    }
    queueMemoryByteCount += byteCount
    if queueChunks.last?.count ?? .max >= Self.queueChunkSize { queueChunks.append([]) }
    var command = command
    command.origin = .transaction
    queueChunks[queueChunks.count - 1].append(command)
    queuedByteCount += command.byteCount
  }

  /// Dooms the open transaction, if any, because a command was rejected before it could be queued.
  mutating func didReject(_ command: RedisCommand) {
    guard isInTransaction else { return }
    if command.name == "EXEC" { endTransaction() } else { hasQueueError = true }
  }

  /// Discards the MULTI queue and unwatches all keys.
  mutating func endTransaction() {
    isInTransaction = false
    queueChunks = []
    queuedByteCount = 0
    queueMemoryByteCount = 0
    hasQueueError = false
    watches = WatchedKeys()
  }
}

/// The keys named by WATCH and their state at that time.
struct WatchedKeys: Sendable {
  private(set) var entries: [TransactionBuffer.Read] = []
  /// Whether a WATCH failed, so that the next transaction must be aborted.
  var isIncomplete = false
  private var keys: Set<RedisKey> = []
  private var nameByteCount = 0

  var retainedByteCount: Int { nameByteCount + 192 * entries.count }

  func contains(_ key: RedisKey) -> Bool { keys.contains(key) }

  /// Adds a key that isn't watched yet.
  mutating func insert(_ read: TransactionBuffer.Read) throws(CommandInterruption) {
    let key = read.key
    guard entries.count < RedisLimits.maxWatchedKeys else {
      throw .failure("ERR too many watched keys (limit is \(RedisLimits.maxWatchedKeys))")
    }
    guard nameByteCount + key.name.bytes.count <= RedisLimits.maxRetainedNameBytes else {
      throw .failure("ERR watched keys exceed \(RedisLimits.maxRetainedNameBytes >> 10) KiB")
    }
    entries.append(read)
    keys.insert(key)
    nameByteCount += key.name.bytes.count
  }
}

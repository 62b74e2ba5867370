import RoostBase
import RoostCodec
import RoostWire

/// The per-connection state that persists between commands.
struct RedisSession: Sendable {
  /// The connection ID reported by CLIENT ID.
  var id: Int64 = 0
  /// The RESP version, either 2 or 3.
  var version = 2
  var database = 0
  var name: [UInt8] = []
  /// The credential set by AUTH, or `nil` to use the connection's own credential.
  var credential: Credential?
  /// The commands queued since MULTI, or `nil` outside a transaction.
  private(set) var queue: [RedisCommand]?
  private(set) var queuedByteCount = 0
  /// Whether a command was rejected while being queued, which makes EXEC fail.
  var hasQueueError = false
  /// The watched keys and their modification revisions at the time of WATCH.
  var watches: [(key: [UInt8], modified: Revision)] = []
  /// The watch ID for each subscribed channel or pattern.
  var subscriptions: [RedisChannel: UInt64] = [:]
  /// Whether the connection is closing because of QUIT or a fatal error.
  var hasQuit = false

  init(id: Int64) { self.id = id }

  /// Whether the client is limited to the commands that are allowed while subscribed.
  ///
  /// This applies only to RESP2, which can't distinguish published messages from replies.
  var isInSubscriberMode: Bool { version == 2 && !subscriptions.isEmpty }

  mutating func beginTransaction() { queue = [] }

  mutating func enqueue(_ command: RedisCommand) throws(CommandInterruption) {
    guard queuedByteCount + command.byteCount <= RedisLimits.maxQueuedBytes else {
      hasQueueError = true
      throw .failure("ERR queued commands exceed \(RedisLimits.maxQueuedBytes >> 20) MiB")
    }
    queue?.append(command)
    queuedByteCount += command.byteCount
  }

  /// Discards the MULTI queue and unwatches all keys.
  mutating func endTransaction() {
    queue = nil
    queuedByteCount = 0
    hasQueueError = false
    watches = []
  }
}

/// The execution context for one attempt at running a batch of commands.
struct RedisTurn: Sendable {
  var session: RedisSession
  var transaction: TransactionBuffer
  var scripts: ScriptCache
  var random: SplitMix64
  let node: NodeInfo
  /// The node's Unix time in milliseconds, used only for TIME and absolute expiration times.
  let wallTime: Int64
  /// The total steps executed by all scripts in this turn.
  var scriptStepCount = 0
  /// The number of commands that ran before the current one.
  var commandCount = 0
  /// Whether the batch must end after the current command.
  var isComplete = false
  /// Whether a script is running, which disallows deferred replies and control commands.
  var isInScript = false
  var isInReadOnlyScript = false
  /// Whether to clear the script cache if the commit succeeds.
  var flushesScripts = false

  /// Validates a command and runs it, or queues it if a transaction is open.
  mutating func run(_ command: RedisCommand) throws(CommandInterruption) -> RedisReply {
    let name = command.name
    guard let spec = CommandSpec.all[name] else {
      if session.queue != nil { session.hasQueueError = true }
      throw .failure(CommandSpec.unknownCommandError(command))
    }
    let hasValidArity = spec.arity < 0 ? command.count >= -spec.arity : command.count == spec.arity
    guard hasValidArity else {
      if session.queue != nil { session.hasQueueError = true }
      throw .failure(.wrongNumberOfArguments(name))
    }
    guard !session.isInSubscriberMode || spec.isAllowedWhileSubscribed else {
      throw .failure(
        """
        ERR Can't execute '\(name.lowercased())': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT \
        / RESET are allowed in this context
        """
      )
    }
    if session.queue != nil, !spec.runsImmediately {
      try session.enqueue(command)
      return .status("QUEUED")
    }
    guard !isInScript || spec.isAllowedInScripts else {
      throw .failure("ERR This Redis command is not allowed from script")
    }
    guard !isInReadOnlyScript || spec.isReadOnly else {
      throw .failure("ERR Write commands are not allowed from read-only scripts.")
    }
    if spec.requiresOwnBatch {
      guard commandCount == 0 else { throw .needsOwnBatch }
      isComplete = true
    }
    let savepoint = transaction.savepoint
    do throws(CommandInterruption) {
      return try spec.body(command, &self)
    } catch {
      // Roll back commands that failed or will run again in the next batch.
      if error != .needsQuery { transaction.rollBack(to: savepoint) }
      throw error
    }
  }

  // MARK: Keys

  /// Returns the store key for `name` in the selected database.
  func key(_ name: [UInt8]) throws(CommandInterruption) -> [UInt8] {
    guard name.count <= RedisLimits.maxNameBytes else { throw .failure(.tooLarge) }
    return RedisKeys.prefix(forDatabase: session.database) + name
  }

  func keys(_ names: some Sequence<[UInt8]>) throws(CommandInterruption) -> [[UInt8]] {
    var keys: [[UInt8]] = []
    for name in names { keys.append(try key(name)) }
    return keys
  }

  /// The key range of the selected database.
  var databaseRange: KeyRange { KeyRange(prefix: RedisKeys.prefix(forDatabase: session.database)) }

  /// Returns the string stored at `key`, or `nil` if the key doesn't exist.
  mutating func string(at key: [UInt8]) throws(CommandInterruption) -> [UInt8]? {
    guard let entry = try transaction.entry(at: key) else { return nil }
    guard case .string(let text) = StoredValue(entry.value) else { throw .failure(.wrongType) }
    return text
  }

  /// Stores a string at `key`, keeping the current TTL if `lifetime` is `nil`.
  mutating func put(
    _ text: [UInt8],
    at key: [UInt8],
    _ lifetime: RedisEntry.Lifetime? = .unbounded
  ) throws(CommandInterruption) {
    try transaction.put(StoredValue.string(text).encoded, at: key, lifetime)
  }
}

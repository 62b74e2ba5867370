import RoostBase
import RoostCodec
import RoostWire

/// What a connection remembers from one command to the next.
struct RedisSession: Sendable {
  /// Names the connection for CLIENT ID.
  var id: Int64 = 0
  /// Of RESP: 2 or 3.
  var version = 2
  var database = 0
  var name: [UInt8] = []
  /// What the client has shown by AUTH; nil: the connection says for whom it asks.
  var credential: Credential?
  /// The commands since MULTI.
  private(set) var queue: [RedisCommand]?
  private(set) var queuedByteCount = 0
  /// A command was refused when it was to join the queue.
  var hasQueueError = false
  /// The keys of WATCH, and the revision that each had.
  var watches: [(key: [UInt8], modified: Revision)] = []
  /// The channels that the client listens to, each with the number of its watch.
  var subscriptions: [RedisChannel: UInt64] = [:]
  /// The client has taken leave.
  var hasQuit = false

  init(id: Int64) { self.id = id }

  /// Whether messages may come at any time, so that RESP2 could not tell them from answers.
  var isInSubscriberMode: Bool { version == 2 && !subscriptions.isEmpty }

  mutating func beginTransaction() { queue = [] }

  mutating func enqueue(_ command: RedisCommand) throws(CommandInterruption) {
    guard queuedByteCount + command.byteCount <= RedisLimits.queueByteCount else {
      hasQueueError = true
      throw .failure("ERR a transaction may have 4 MiB of commands")
    }
    queue?.append(command)
    queuedByteCount += command.byteCount
  }

  /// Ends MULTI and WATCH.
  mutating func endTransaction() {
    queue = nil
    queuedByteCount = 0
    hasQueueError = false
    watches = []
  }
}

/// All that a command can see and do.
struct RedisTurn: Sendable {
  var session: RedisSession
  var workspace: TransactionBuffer
  var scripts: ScriptCache
  var random: SplitMix64
  let node: NodeInfo
  /// Milliseconds since 1970 by this node's clock: for times of day alone, which clients name.
  let wallTime: Int64
  /// The total steps executed by all scripts in this turn.
  var scriptStepCount = 0
  /// How many commands have run before the one that runs.
  var commandCount = 0
  /// No other command may follow.
  var isComplete = false
  /// A script calls, so answers must be known and some commands make no sense.
  var isInScript = false
  var isInReadOnlyScript = false
  /// Whether to clear the script cache if the commit succeeds.
  var flushesScripts = false

  /// Runs one command.
  mutating func run(_ command: RedisCommand) throws(CommandInterruption) -> RedisReply {
    let name = command.name
    guard let rule = CommandSpec.all[name] else {
      if session.queue != nil { session.hasQueueError = true }
      throw .failure(CommandSpec.unknown(command))
    }
    let fits = rule.arity < 0 ? command.count >= -rule.arity : command.count == rule.arity
    guard fits else {
      if session.queue != nil { session.hasQueueError = true }
      throw .failure(.wrongNumberOfArguments(name))
    }
    guard !session.isInSubscriberMode || rule.isAllowedWhileSubscribed else {
      throw .failure(
        "ERR Can't execute '\(name.lowercased())': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
      )
    }
    if session.queue != nil, !rule.runsImmediately {
      try session.enqueue(command)
      return .status("QUEUED")
    }
    guard !isInScript || rule.isAllowedInScripts else {
      throw .failure("ERR This Redis command is not allowed from script")
    }
    guard !isInReadOnlyScript || rule.isReadOnly else {
      throw .failure("ERR Write commands are not allowed from read-only scripts.")
    }
    if rule.requiresOwnBatch {
      guard commandCount == 0 else { throw .needsOwnBatch }
      isComplete = true
    }
    let mark = workspace.savepoint
    do throws(CommandInterruption) {
      return try rule.body(command, &self)
    } catch {
      // Roll back commands that failed or will run again in the next batch.
      if error != .needsQuery { workspace.restore(to: mark) }
      throw error
    }
  }

  // MARK: Keys

  /// Where the cluster has the key that the client calls `name`.
  func key(_ name: [UInt8]) throws(CommandInterruption) -> [UInt8] {
    guard name.count <= RedisLimits.nameByteCount else { throw .failure(.tooLarge) }
    return RedisKeys.prefix(ofDatabase: session.database) + name
  }

  func keys(_ names: some Sequence<[UInt8]>) throws(CommandInterruption) -> [[UInt8]] {
    var keys: [[UInt8]] = []
    for name in names { keys.append(try key(name)) }
    return keys
  }

  /// All keys of the database.
  var databaseRange: KeyRange { KeyRange(prefix: RedisKeys.prefix(ofDatabase: session.database)) }

  /// The text at a key; nil if there is none.
  mutating func string(at key: [UInt8]) throws(CommandInterruption) -> [UInt8]? {
    guard let entry = try workspace.entry(at: key) else { return nil }
    guard case .string(let text) = StoredValue(entry.value) else { throw .failure(.wrongType) }
    return text
  }

  /// Gives a key a text; without a lifetime it keeps the one that it has.
  mutating func put(
    _ text: [UInt8],
    at key: [UInt8],
    _ lifetime: RedisEntry.Lifetime? = .unbounded
  ) throws(CommandInterruption) {
    try workspace.put(StoredValue.string(text).encoded, at: key, lifetime)
  }
}

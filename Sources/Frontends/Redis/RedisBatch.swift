import RoostBase
import RoostCodec
import RoostWire

/// The state of a group of pipelined commands that execute as one transaction.
struct RedisBatch: Sendable {
  /// The action to take after an attempt.
  enum NextStep {
    case reply
    case submit([PendingRedisQuery])
    case commit(Command)
    case reject(RedisError)
  }

  let commands: [RedisCommand]
  /// The time after which the commands fail instead of being retried.
  let deadline: Instant
  var canDefer = true
  /// Whether the pending commit is a SCRIPT FLUSH.
  var flushesScripts = false
  /// The operations of the pending commit.
  var pendingOperations: [Operation] = []
  private(set) var queryResults: [RedisQuery: RedisQueryResult] = [:]
  private(set) var failure: RedisError?
  /// The replies from the last attempt, each with the RESP version in effect for its command.
  private(set) var replies: [(RedisReply, version: Int)] = []
  /// The session state after the last attempt.
  private(set) var session: RedisSession?

  /// The queries awaiting a reply from the node, keyed by correlation ID.
  private var inFlightQueries: [UInt64: PendingRedisQuery] = [:]
  private var queuedQueries: [PendingRedisQuery] = []
  /// Whether a query result is stale, which requires restarting the batch.
  private(set) var isStale = false
  private var nextCorrelationID: UInt64 = 0
  private var retryTimeout = Duration.zero
  private var resultByteCount = 0

  init(commands: [RedisCommand], deadline: Instant) {
    self.commands = commands
    self.deadline = deadline
  }

  var heldByteCount: Int { resultByteCount }

  /// The IDs of the channel watches that this batch started.
  var startedWatches: [UInt64] {
    queryResults.compactMap {
      if case (.subscribe, .count(let watchID)) = $0 { watchID } else { nil }
    }
  }

  /// Discards the query results in preparation for another attempt.
  ///
  /// If `failure` isn't `nil`, commands that access the store fail with it in the next attempt.
  mutating func restart(_ failure: RedisError? = nil) {
    // Keep the watches that have already started.
    queryResults = queryResults.filter { if case .subscribe = $0.key { true } else { false } }
    resultByteCount = 0
    self.failure = failure
  }

  /// Returns the retry timeout for a request submitted at `now`.
  func retryTimeout(at now: Instant) -> Duration {
    .nanoseconds(Int64(max(deadline.nanoseconds(since: now), 1_000_000)))
  }

  // MARK: Execution

  /// Runs as many of the commands as can share one transaction.
  mutating func run(on turn: inout RedisTurn) {
    replies = []
    session = nil
    var replyByteCount = 0
    for command in commands {
      var reply: RedisReply
      do throws(CommandInterruption) {
        reply = try turn.run(command)
      } catch {
        switch error {
        case .failure(let failure): reply = .failure(failure)
        // Run the remaining commands to collect their queries into the same round trip.
        case .needsQuery: reply = .null
        case .needsOwnBatch:
          guard replies.isEmpty else { return session = turn.session }
          reply = .failure(TransactionCommands.notAllowedInTransaction(command))
        }
      }
      replies.append((reply, turn.session.version))
      turn.commandCount += 1
      if turn.isComplete || turn.session.hasQuit || turn.transaction.isFull { break }
      replyByteCount += reply.byteCount
      guard replyByteCount < RedisLimits.maxReadBytes,
        turn.scriptStepCount < RedisLimits.maxScriptSteps
      else { break }
    }
    session = turn.session
  }

  /// Returns the action to take after the attempt that produced `turn`.
  func nextStep(_ turn: RedisTurn) -> NextStep {
    let transaction = turn.transaction
    if !transaction.pendingQueries.isEmpty {
      return .submit(transaction.pendingQueries.map { PendingRedisQuery($0) })
    }
    if transaction.exceedsTransactionLimit { return .reject(.tooManyKeys) }
    if let command = transaction.commitCommand { return .commit(command) }
    guard let revision = transaction.rereadRevision else { return .reply }
    return .submit(
      transaction.readSet.filter { $0.revision < revision }
        .map { PendingRedisQuery(.key($0.key), at: revision) }
    )
  }

  /// Returns whether each pending operation has a result of the expected kind.
  ///
  /// A mismatch can occur if a native client already used the same request ID, because the store
  /// then returns the cached reply to that client's request.
  func matches(_ results: [Reply]) -> Bool {
    pendingOperations.elementsEqual(results) { operation, result in
      switch (operation, result) {
      case (.put, .written), (.update, .written), (.deleteRange, .deleted): true
      case (.delete, .deleted(let deleted)): deleted.count <= 1
      default: false
      }
    }
  }

  // MARK: Queries

  /// The maximum number of concurrent queries, which is low because replies can be large.
  private static let maxInFlightQueries = 32

  var isReading: Bool { !inFlightQueries.isEmpty }

  mutating func submit(
    _ queries: [PendingRedisQuery],
    as correlationID: UInt64,
    retryTimeout: Duration,
    _ output: inout CodecOutput
  ) {
    queuedQueries = queries.reversed()
    nextCorrelationID = correlationID
    self.retryTimeout = retryTimeout
    isStale = false
    submitQueuedQueries(&output)
  }

  private mutating func submitQueuedQueries(_ output: inout CodecOutput) {
    while inFlightQueries.count < Self.maxInFlightQueries, let pending = queuedQueries.popLast() {
      send(pending, &output)
    }
  }

  private mutating func send(_ pending: PendingRedisQuery, _ output: inout CodecOutput) {
    pending.submit(as: nextCorrelationID, retryTimeout: retryTimeout, &output)
    inFlightQueries[nextCorrelationID] = pending
    nextCorrelationID += 1
  }

  /// Handles the reply to a query.
  ///
  /// The batch can run again once ``isReading`` is `false`.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ output: inout CodecOutput
  ) {
    guard var pending = inFlightQueries.removeValue(forKey: correlationID) else { return }
    do throws(RedisError) {
      switch try pending.handleReply(reply, to: correlationID) {
      case .completed(let result):
        queryResults[pending.query] = result
        resultByteCount += result.byteCount
        guard resultByteCount <= RedisLimits.maxReadBytes else { throw .readLimitExceeded }
        checkExpiration(of: result, &output)
      case .needsNextPage: send(pending, &output)
      case .stale: isStale = true
      }
    } catch {
      failure = error
      queuedQueries = []
    }
    submitQueuedQueries(&output)
  }

  /// Checks the TTL of a fetched key so that clients never see an expired key.
  ///
  /// Expired keys are deleted through the Raft log, which takes as long as a write. The batch
  /// retries its reads until the deletion is applied.
  private mutating func checkExpiration(of result: RedisQueryResult, _ output: inout CodecOutput) {
    switch result {
    case .key(_, let entry?)
    where entry.lease != 0 && queryResults[.remainingTTL(lease: entry.lease)] == nil:
      send(PendingRedisQuery(.remainingTTL(lease: entry.lease)), &output)
    case .milliseconds(0): isStale = true
    default: break
    }
  }
}

extension RedisTurn {
  init(_ session: RedisSession, _ batch: RedisBatch, _ context: inout CodecContext) {
    self.session = session
    transaction = TransactionBuffer(
      queryResults: batch.queryResults,
      failure: batch.failure,
      canDefer: batch.canDefer
    )
    scripts = context.shared[ScriptCache.self] ?? ScriptCache()
    random = context.random.split()
    node = context.node
    wallTime = context.wallTime
  }
}

import RoostBase
import RoostCodec
import RoostWire

/// Commands that run together, from their first attempt to their replies.
struct RedisBatch: Sendable {
  /// What an attempt has come to.
  enum NextStep {
    case answer
    case submit([PendingRedisQuery])
    case commit(Command)
    case reject(RedisError)
  }

  let commands: [RedisCommand]
  /// After this moment they fail.
  let until: Instant
  var canDefer = true
  /// Whether the pending commit is a SCRIPT FLUSH.
  var flushesScripts = false
  /// The operations of the pending commit.
  var pendingOperations: [Operation] = []
  private(set) var queryResults: [RedisQuery: RedisQueryResult] = [:]
  private(set) var failure: RedisError?
  /// What the last attempt has answered, each with the version of RESP that was spoken then.
  private(set) var replies: [(RedisReply, version: Int)] = []
  /// The connection after the last attempt.
  private(set) var session: RedisSession?

  /// Questions that the node has, by their correlations, and those that have to wait.
  private var inFlightQueries: [UInt64: PendingRedisQuery] = [:]
  private var queuedQueries: [PendingRedisQuery] = []
  /// What was read is not so any more: the commands have to begin anew.
  private(set) var isOutdated = false
  private var nextCorrelationID: UInt64 = 0
  private var retryTimeout = Duration.zero
  private var resultByteCount = 0

  init(commands: [RedisCommand], until: Instant) {
    self.commands = commands
    self.until = until
  }

  var heldByteCount: Int { resultByteCount }

  /// The IDs of the channel watches that this batch started.
  var startedWatches: [UInt64] {
    queryResults.compactMap { if case (.messages, .count(let watch)) = $0 { watch } else { nil } }
  }

  /// Forgets what was read; with a failure, commands that need the node fail with it.
  mutating func restart(_ failure: RedisError? = nil) {
    // A watch that has begun goes on.
    queryResults = queryResults.filter { if case .messages = $0.key { true } else { false } }
    resultByteCount = 0
    self.failure = failure
  }

  /// Returns the retry timeout for a request submitted at `now`.
  func retryTimeout(at now: Instant) -> Duration {
    .nanoseconds(Int64(max(until.nanoseconds(since: now), 1_000_000)))
  }

  // MARK: An attempt

  /// Runs the commands, as far as they can go together.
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
        // Those behind it say what they need too, so that all of it is asked at once.
        case .needsQuery: reply = .null
        case .needsOwnBatch:
          guard replies.isEmpty else { return session = turn.session }
          reply = .failure(TransactionCommands.notAllowedInTransaction(command))
        }
      }
      replies.append((reply, turn.session.version))
      turn.commandCount += 1
      if turn.isComplete || turn.session.hasQuit || turn.workspace.isFull { break }
      replyByteCount += reply.byteCount
      guard replyByteCount < RedisLimits.readByteCount,
        turn.scriptStepCount < RedisLimits.scriptSteps
      else { break }
    }
    session = turn.session
  }

  /// What has to happen after an attempt.
  func next(_ turn: RedisTurn) -> NextStep {
    let workspace = turn.workspace
    if !workspace.pendingQueries.isEmpty {
      return .submit(workspace.pendingQueries.map { PendingRedisQuery($0) })
    }
    if workspace.exceedsTransactionLimit { return .reject(.tooManyKeys) }
    if let command = workspace.commit { return .commit(command) }
    guard let revision = workspace.revisionToReadAgain else { return .answer }
    return .submit(
      workspace.readSet.filter { $0.revision < revision }
        .map { PendingRedisQuery(.key($0.key), at: revision) }
    )
  }

  /// Returns whether the results fit the pending operations.
  ///
  /// They don't if a native client used the same request identity first.
  func matches(_ results: [Reply]) -> Bool {
    pendingOperations.elementsEqual(results) { operation, result in
      switch (operation, result) {
      case (.put, .written), (.update, .written), (.deleteRange, .deleted): true
      case (.delete, .deleted(let deleted)): deleted.count <= 1
      default: false
      }
    }
  }

  // MARK: Questions

  /// How many questions the node has at once: their answers may be long.
  private static let maxInFlightQueries = 32

  var isReading: Bool { !inFlightQueries.isEmpty }

  mutating func submit(
    _ questions: [PendingRedisQuery],
    as correlation: UInt64,
    retryTimeout: Duration,
    _ output: inout CodecOutput
  ) {
    queuedQueries = questions.reversed()
    nextCorrelationID = correlation
    self.retryTimeout = retryTimeout
    isOutdated = false
    submitQueuedQueries(&output)
  }

  private mutating func submitQueuedQueries(_ output: inout CodecOutput) {
    while inFlightQueries.count < Self.maxInFlightQueries, let question = queuedQueries.popLast() {
      send(question, &output)
    }
  }

  private mutating func send(_ question: PendingRedisQuery, _ output: inout CodecOutput) {
    question.submit(as: nextCorrelationID, retryTimeout: retryTimeout, &output)
    inFlightQueries[nextCorrelationID] = question
    nextCorrelationID += 1
  }

  /// Takes the reply to a question; the batch can run again once ``isReading`` is false.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    _ output: inout CodecOutput
  ) {
    guard var question = inFlightQueries.removeValue(forKey: correlation) else { return }
    do throws(RedisError) {
      switch try question.handleReply(reply, to: correlation) {
      case .answered(let answer):
        queryResults[question.question] = answer
        resultByteCount += answer.byteCount
        guard resultByteCount <= RedisLimits.readByteCount else { throw .readLimitExceeded }
        checkExpiration(of: answer, &output)
      case .unfinished: send(question, &output)
      case .outdated: isOutdated = true
      }
    } catch {
      failure = error
      queuedQueries = []
    }
    submitQueuedQueries(&output)
  }

  /// Sees to it that no key is shown whose time is over.
  ///
  /// The log removes such a key, which takes as long as a write. Until then it is read again.
  private mutating func checkExpiration(of answer: RedisQueryResult, _ output: inout CodecOutput) {
    switch answer {
    case .key(_, let entry?)
    where entry.lease != 0 && queryResults[.remaining(lease: entry.lease)] == nil:
      send(PendingRedisQuery(.remaining(lease: entry.lease)), &output)
    case .milliseconds(0): isOutdated = true
    default: break
    }
  }
}

extension RedisTurn {
  init(_ session: RedisSession, _ batch: RedisBatch, _ context: inout CodecContext) {
    self.session = session
    workspace = TransactionBuffer(
      answers: batch.queryResults,
      failure: batch.failure,
      canDefer: batch.canDefer
    )
    scripts = context.shared[ScriptCache.self] ?? ScriptCache()
    random = context.random.split()
    node = context.node
    wallTime = context.wallTime
  }
}

package import RoostBase
package import RoostCodec
import RoostWire

/// The Redis protocol codec for one connection.
///
/// Pipelined commands run as a batch and commit as one transaction. The next batch starts only
/// after the previous one completes, so a connection's commands take effect in order.
package struct RedisCodec: ConnectionCodec {
  /// The time limit for retrying a batch during a leader election or under write contention.
  private static let retryTimeout = Duration.seconds(10)
  /// The delay before retrying a batch that can't make progress.
  private static let retryDelay = Duration.milliseconds(10)
  /// The maximum number of commands per batch.
  private static let maxBatchCommands = 128
  private static let maxBatchBytes = 1 << 20
  /// The number of unsent output bytes above which no new batch starts.
  private static let maxUnreadBytes = 4 << 20
  /// The bit position of `round` in a correlation ID.
  ///
  /// The lower bits distinguish the requests that one attempt submits.
  private static let roundShift: UInt64 = 24

  private var parser = RedisParser()
  private var session = RedisSession(id: 0)
  /// The parsed commands that are awaiting a reply.
  private var pendingCommands: [RedisCommand] = []
  private var pendingByteCount = 0
  /// A parse error to report after the pending commands complete.
  private var protocolError: RedisError?
  private var batch: RedisBatch?
  /// A counter that identifies the current attempt in correlation IDs.
  private var round: UInt64 = 0
  /// The number of pending commands to run individually because their batch failed.
  private var unbatchedCount = 0
  /// The time to resume processing after backpressure or a stale read.
  private var resumeDeadline = Instant.distantFuture

  package init() {}

  package var nextDeadline: Instant { resumeDeadline }

  package var isPaused: Bool {
    batch != nil || !pendingCommands.isEmpty || session.hasQuit || protocolError != nil
  }

  package var heldByteCount: Int {
    pendingByteCount + session.queuedByteCount + (batch?.heldByteCount ?? 0)
  }

  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    switch reason {
    case .tooManyConnections: Array("-ERR max number of clients reached\r\n".utf8)
    case .tlsRequired: Array("-ERR TLS required: use rediss://\r\n".utf8)
    }
  }

  // MARK: Client input

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    guard !isPaused else { return 0 }
    output.credential = session.credential
    if session.id == 0 { session.id = Int64(context.random.next() >> 16) + 1 }
    var offset = 0
    do throws(RedisError) {
      while pendingCommands.count < Self.maxBatchCommands, pendingByteCount < Self.maxBatchBytes,
        let command = try parser.next(in: input, from: &offset)
      {
        guard !command.arguments.isEmpty else { continue }
        pendingCommands.append(command)
        pendingByteCount += command.byteCount
      }
    } catch {
      protocolError = error
      offset = input.count
    }
    processCommands(&context, &outbox, &output)
    return offset
  }

  // MARK: Running commands

  /// Runs pending commands until a batch has to wait for the node.
  private mutating func processCommands(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    while !session.hasQuit {
      if batch == nil {
        guard !pendingCommands.isEmpty else { break }
        guard outbox.pendingByteCount <= Self.maxUnreadBytes else {
          return resumeDeadline = context.now.advanced(by: Self.retryDelay)
        }
        let count = unbatchedCount > 0 ? 1 : pendingCommands.count
        batch = RedisBatch(
          commands: Array(pendingCommands.prefix(count)),
          deadline: context.now.advanced(by: Self.retryTimeout)
        )
      }
      guard attemptBatch(&context, &outbox, &output) else { return }
    }
    if let protocolError, !session.hasQuit {
      outbox.append { RedisReply.failure(protocolError).encode(into: &$0, version: 2) }
      session.hasQuit = true
    }
    if session.hasQuit { output.shouldClose = true }
  }

  /// Runs the batch once; returns `false` if it is waiting for the node.
  private mutating func attemptBatch(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) -> Bool {
    guard var current = batch.take() else { return true }
    var turn = RedisTurn(session, current, &context)
    current.run(on: &turn)
    // Save the script cache only if no queries are pending. Otherwise, the batch will run again,
    // and its earlier commands would see scripts that its later commands loaded.
    if turn.transaction.pendingQueries.isEmpty { context.shared[ScriptCache.self] = turn.scripts }
    current.flushesScripts = turn.flushesScripts
    round += 1
    switch current.nextStep(turn) {
    case .reply: sendReplies(current, [], &outbox, &output)
    case .submit(let queries):
      let retryTimeout = current.retryTimeout(at: context.now)
      current.submit(queries, as: round << Self.roundShift, retryTimeout: retryTimeout, &output)
      batch = current
    case .commit(let command):
      current.pendingOperations = turn.transaction.operations
      let retryTimeout = current.retryTimeout(at: context.now)
      let correlationID = round << Self.roundShift
      output.appendWrite(command, correlationID: correlationID, retryTimeout: retryTimeout)
      batch = current
    case .reject(let failure):
      if current.commands.count > 1 {
        split(current, &output)
      } else {
        current.restart(failure)
        batch = current
      }
      return true
    }
    return batch == nil
  }

  /// Discards an uncommitted batch and schedules its commands to run one at a time.
  private mutating func split(_ batch: RedisBatch, _ output: inout CodecOutput) {
    unbatchedCount = batch.commands.count
    cancelWatches(of: batch, keeping: session, &output)
  }

  /// Sends a batch's replies and removes the completed commands from the queue.
  private mutating func sendReplies(
    _ batch: RedisBatch,
    _ results: [Reply],
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    let newSession = batch.session ?? session
    outbox.append { bytes in
      for (reply, version) in batch.replies {
        reply.resolved(by: results).encode(into: &bytes, version: version)
      }
    }
    let count = batch.replies.count
    pendingByteCount -= pendingCommands.prefix(count).reduce(0) { $0 + $1.byteCount }
    pendingCommands.removeFirst(count)
    unbatchedCount = max(unbatchedCount - count, 0)
    cancelWatches(of: batch, keeping: newSession, &output)
    session = newSession
    output.credential = session.credential
  }

  /// Cancels the watches for channels that the client is no longer subscribed to.
  private func cancelWatches(
    of batch: RedisBatch,
    keeping newSession: RedisSession,
    _ output: inout CodecOutput
  ) {
    let activeWatches = batch.startedWatches + session.subscriptions.values
    guard !activeWatches.isEmpty else { return }
    for watchID in Set(activeWatches).subtracting(newSession.subscriptions.values).sorted() {
      output.appendRequest(.cancelWatch, correlationID: ((round + 1) << Self.roundShift) - 1) {
        $0.append(littleEndian: watchID)
      }
    }
  }

  // MARK: Node replies and events

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    guard correlationID >> Self.roundShift == round, var current = batch.take() else { return }
    output.credential = session.credential
    if current.isReading {
      current.handleReply(reply, to: correlationID, &output)
      if current.isReading { return batch = current }
      if current.failure?.isCommandSpecific == true, current.commands.count > 1 {
        split(current, &output)
      } else {
        let isStale = current.isStale && current.failure == nil
        if isStale { current.restart(context.now < current.deadline ? nil : .contentionTimeout) }
        batch = current
        // An expired key hasn't been deleted through the log yet. Back off, because retrying
        // immediately would starve the event loop.
        if isStale, current.failure == nil {
          return resumeDeadline = context.now.advanced(by: Self.retryDelay)
        }
      }
    } else {
      handleCommitReply(reply, for: current, &context, &outbox, &output)
    }
    processCommands(&context, &outbox, &output)
  }

  private mutating func handleCommitReply(
    _ reply: borrowing Span<UInt8>,
    for submittedBatch: RedisBatch,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    var current = submittedBatch
    switch try? Reply(decodingAll: reply) {
    case .transaction(let result)? where result.succeeded && current.matches(result.results):
      return sendReplies(current, result.results, &outbox, &output)
    case .transaction(let result)? where !result.succeeded:
      // Another client modified a key in the read set. Rerun the commands on the current values.
      current.restart(context.now < current.deadline ? nil : .contentionTimeout)
    case .failure(let failure)?:
      if current.canDefer, [.notANumber, .numberOverflow].contains(failure.code) {
        // Retry, reading each counter before incrementing it, to find out which command failed.
        current.canDefer = false
        current.restart()
      } else if current.commands.count > 1, failure.code.execution == .notExecuted,
        !failure.code.isClusterError
      {
        return split(current, &output)
      } else {
        current.restart(RedisError(failure))
      }
    case let result? where current.matches([result]):
      if current.flushesScripts { context.shared[ScriptCache.self] = ScriptCache() }
      return sendReplies(current, [result], &outbox, &output)
    default: current.restart(.unexpectedReply)
    }
    batch = current
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    defer { outbox.markEvent(event.count) }
    guard case .watch(let watchEvent)? = try? Event(decodingAll: event) else { return }
    let channels = self.session.subscriptions.filter { watchEvent.watches.contains($0.value) }
      .sorted { $0.value < $1.value }.map(\.key)
    guard watchEvent.compactedBelow == nil || channels.isEmpty else {
      // The subscriber missed messages because of compaction. Close the connection to signal the
      // gap.
      self.session.hasQuit = true
      output.shouldClose = true
      return
    }
    for change in watchEvent.changes where !change.isRemoval {
      for channel in channels {
        guard let message = channel.message(at: change.entry.key, change.entry.value) else {
          continue
        }
        outbox.append { message.encode(into: &$0, version: self.session.version) }
      }
    }
  }

  package mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    guard context.now >= resumeDeadline else { return }
    resumeDeadline = .distantFuture
    output.credential = session.credential
    processCommands(&context, &outbox, &output)
  }
}

extension ErrorCode {
  /// Whether the error is caused by the cluster's state rather than by a particular command.
  fileprivate var isClusterError: Bool {
    switch self {
    case .notLeader, .noQuorum, .shuttingDown, .diskFull, .busy, .overloaded, .notMember,
      .diverged, .windowExceeded:
      true
    default: false
    }
  }
}

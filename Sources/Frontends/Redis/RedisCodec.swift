package import RoostBase
package import RoostCodec
import RoostWire

/// Redis' protocol on one connection.
///
/// Commands that came together run together, and become one transaction. The next ones are taken when these are answered, so
/// the commands of a connection take effect in their order.
package struct RedisCodec: ConnectionCodec {
  /// How long commands are tried while there is no leader, or while others change the same keys.
  private static let retryTimeout = Duration.seconds(10)
  /// How long a batch rests that can't go on, before it is tried again.
  private static let retryDelay = Duration.milliseconds(10)
  /// Commands that run together at most.
  private static let maxBatchCommands = 128
  private static let maxBatchBytes = 1 << 20
  /// No command begins while more than this waits to be read by the client.
  private static let maxUnreadBytes = 4 << 20
  /// The number of low correlation bits that identify a request within its round.
  private static let roundShift: UInt64 = 24

  private var parser = RedisParser()
  private var session = RedisSession(id: 0)
  private var identities = WriteIdentities(label: "redis client")
  /// Commands that have not been answered.
  private var pendingCommands: [RedisCommand] = []
  private var pendingByteCount = 0
  /// What follows the waiting commands makes no sense.
  private var protocolError: RedisError?
  private var batch: RedisBatch?
  /// Names what is asked for one attempt of a batch.
  private var round: UInt64 = 0
  /// So many of the waiting commands run one by one, since they failed together.
  private var unbatchedCount = 0
  /// When commands go on that wait until the client has read more.
  private var resumesAt = Instant.distantFuture

  package init() {}

  package var nextDeadline: Instant { min(identities.renewsAt, resumesAt) }

  package var isPaused: Bool {
    batch != nil || !pendingCommands.isEmpty || session.hasQuit || protocolError != nil
  }

  package var heldByteCount: Int {
    pendingByteCount + session.queuedByteCount + (batch?.heldByteCount ?? 0)
  }

  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    switch reason {
    case .tooManyConnections: Array("-ERR max number of clients reached\r\n".utf8)
    case .tlsRequired: Array("-ERR this node takes TLS alone: use rediss://\r\n".utf8)
    }
  }

  // MARK: What the client does

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    guard !isPaused else { return 0 }
    output.credential = session.credential
    if session.id == 0 { session.id = Int64(context.random.next() >> 16) + 1 }
    var place = 0
    do throws(RedisError) {
      while pendingCommands.count < Self.maxBatchCommands, pendingByteCount < Self.maxBatchBytes,
        let command = try parser.next(in: input, from: &place)
      {
        guard !command.words.isEmpty else { continue }
        pendingCommands.append(command)
        pendingByteCount += command.byteCount
      }
    } catch {
      protocolError = error
      place = input.count
    }
    processCommands(&context, &outbox, &output)
    return place
  }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    identities.closeSession(&output)
  }

  // MARK: Running commands

  /// Runs what waits, up to where the node has to be asked.
  private mutating func processCommands(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    while !session.hasQuit {
      if batch == nil {
        guard !pendingCommands.isEmpty else { break }
        guard outbox.pendingByteCount <= Self.maxUnreadBytes else {
          return resumesAt = context.now.advanced(by: Self.retryDelay)
        }
        let count = unbatchedCount > 0 ? 1 : pendingCommands.count
        batch = RedisBatch(
          commands: Array(pendingCommands.prefix(count)),
          until: context.now.advanced(by: Self.retryTimeout)
        )
      }
      guard attempt(&context, &outbox, &output) else { return }
    }
    if let protocolError, !session.hasQuit {
      outbox.append { RedisReply.failure(protocolError).encode(into: &$0, version: 2) }
      session.hasQuit = true
    }
    if session.hasQuit { output.shouldClose = true }
  }

  /// Runs the batch once; returns `false` if it is waiting for the node.
  private mutating func attempt(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) -> Bool {
    guard var current = batch.take() else { return true }
    var turn = RedisTurn(session, current, &context)
    current.run(on: &turn)
    // An incomplete attempt runs again and must not see scripts that its later commands loaded.
    if turn.workspace.pendingQueries.isEmpty { context.shared[ScriptCache.self] = turn.scripts }
    current.flushesScripts = turn.flushesScripts
    round += 1
    switch current.next(turn) {
    case .answer: sendReplies(current, [], &outbox, &output)
    case .submit(var questions):
      let retryTimeout = current.retryTimeout(at: context.now)
      for index in questions.indices {
        guard case .storeScript = questions[index].question else { continue }
        questions[index].identity = identities.makeOneShot(retryTimeout: retryTimeout, &context)
      }
      current.submit(questions, as: round << Self.roundShift, retryTimeout: retryTimeout, &output)
      batch = current
    case .commit(let command):
      current.pendingOperations = turn.workspace.operations
      let retryTimeout = current.retryTimeout(at: context.now)
      let correlation = round << Self.roundShift
      let identity = identities.next(
        for: correlation,
        retryTimeout: retryTimeout,
        &context,
        &output
      )
      output.appendRequest(.request, correlationID: correlation, retryTimeout: retryTimeout) {
        bytes in
        Request(identity, command).encode(into: &bytes)
      }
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

  /// Sends the replies of a batch, and forgets its commands.
  private mutating func sendReplies(
    _ batch: RedisBatch,
    _ results: [Reply],
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    let after = batch.session ?? session
    outbox.append { bytes in
      for (reply, version) in batch.replies {
        reply.resolved(by: results).encode(into: &bytes, version: version)
      }
    }
    let count = batch.replies.count
    pendingByteCount -= pendingCommands.prefix(count).reduce(0) { $0 + $1.byteCount }
    pendingCommands.removeFirst(count)
    unbatchedCount = max(unbatchedCount - count, 0)
    cancelWatches(of: batch, keeping: after, &output)
    session = after
    output.credential = session.credential
  }

  /// Ends the watches of channels that the client does not listen to any more.
  private func cancelWatches(
    of batch: RedisBatch,
    keeping after: RedisSession,
    _ output: inout CodecOutput
  ) {
    let active = batch.startedWatches + session.subscriptions.values
    guard !active.isEmpty else { return }
    for watch in Set(active).subtracting(after.subscriptions.values).sorted() {
      output.appendRequest(.cancelWatch, correlationID: ((round + 1) << Self.roundShift) - 1) {
        $0.append(littleEndian: watch)
      }
    }
  }

  // MARK: What the node says

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    identities.didReply(to: correlation)
    guard correlation >> Self.roundShift != 0 else {
      return identities.handleReply(reply, to: correlation, now: context.now)
    }
    guard correlation >> Self.roundShift == round, var current = batch.take() else { return }
    output.credential = session.credential
    if current.isReading {
      current.handleReply(reply, to: correlation, &output)
      if current.isReading { return batch = current }
      if current.failure?.isCommandSpecific == true, current.commands.count > 1 {
        split(current, &output)
      } else {
        let isOutdated = current.isOutdated && current.failure == nil
        if isOutdated { current.restart(context.now < current.until ? nil : .contended) }
        batch = current
        // The log has yet to remove a key whose time is over. A node that is asked again at once would do nothing else.
        if isOutdated, current.failure == nil {
          return resumesAt = context.now.advanced(by: Self.retryDelay)
        }
      }
    } else {
      handleCommitReply(reply, toCommitOf: current, &context, &outbox, &output)
    }
    processCommands(&context, &outbox, &output)
  }

  private mutating func handleCommitReply(
    _ reply: borrowing Span<UInt8>,
    toCommitOf committed: RedisBatch,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    var current = committed
    switch try? Reply(decodingAll: reply) {
    case .transaction(let result)? where result.succeeded && current.matches(result.results):
      return sendReplies(current, result.results, &outbox, &output)
    case .transaction(let result)? where !result.succeeded:
      // Another client was faster. The commands run again on what is there now.
      current.restart(context.now < current.until ? nil : .contended)
    case .failure(let failure)?:
      if current.canDefer, [.notANumber, .numberOverflow].contains(failure.code) {
        // Which command it was shows when the numbers are read first.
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
    about session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    defer { outbox.markEvent(event.count) }
    guard case .watch(let news)? = try? Event(decodingAll: event) else { return }
    let listening = self.session.subscriptions.filter { news.watches.contains($0.value) }
      .sorted { $0.value < $1.value }.map(\.key)
    guard news.compactedBelow == nil || listening.isEmpty else {
      // It has missed messages. A closed connection says so.
      self.session.hasQuit = true
      output.shouldClose = true
      return
    }
    for change in news.changes where !change.isRemoval {
      for channel in listening {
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
    identities.renew(now: context.now, &output)
    guard context.now >= resumesAt else { return }
    resumesAt = .distantFuture
    output.credential = session.credential
    processCommands(&context, &outbox, &output)
  }
}

extension ErrorCode {
  /// Whether it says how the cluster is, and nothing about the commands.
  fileprivate var isClusterError: Bool {
    switch self {
    case .notLeader, .noQuorum, .shuttingDown, .diskFull, .busy, .overloaded, .notMember,
      .diverged, .windowExceeded:
      true
    default: false
    }
  }
}

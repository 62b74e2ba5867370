package import RoostBase
package import RoostCodec
package import RoostWire

/// The Redis protocol codec for one connection.
///
/// Each command is parsed, admitted by the authentication gate, run, and answered. Pipelined
/// commands run as a batch and commit as one transaction. The next batch starts only after the
/// previous one's replies are written, so a connection's commands take effect in order. The codec
/// can yield between any two of these steps.
package struct RedisCodec: ConnectionCodec {
  /// An action that the codec can take without waiting for the client or the node.
  private enum Step {
    case admit, startBatch, continueBatch, resumePop, reportProtocolError, write
  }

  /// The time limit for retrying a batch during a leader election or under write contention.
  private static let retryTimeout = Duration.seconds(10)
  private static let maxBatchCommands = 128
  private static let maxBatchBytes = 1 << 20

  private var parser = RedisParser()
  private var session = RedisSession(id: 0)
  /// The input that follows `pendingCommands` and hasn't passed the gate yet.
  private var unadmittedInput: RedisParser.Output?
  private var isAwaitingGate = false
  /// The admitted commands that are awaiting a reply.
  private var pendingCommands: [RedisCommand] = []
  private var pendingByteCount = 0
  /// A fatal error to report after the pending commands complete.
  private var protocolError: RedisError?
  private var batch: RedisBatch?
  private var lastDelegation: (command: String, key: RedisKey)?
  /// The number of commands for the next batch.
  ///
  /// This shrinks when a batch is cut short, so that the commands that didn't fit don't repeat
  /// their reads in every later batch.
  private var batchSize = maxBatchCommands
  /// The first correlation ID that no earlier batch has used.
  private var nextCorrelationID: UInt64 = 1
  private var stream = ReplyStream()
  private var popWaiter = PopWaiter()
  private var announcer = LeaderAnnouncer()
  /// Whether the connection closes once the queued replies are written.
  private var isClosing = false

  package init() {}

  package var nextDeadline: Instant {
    guard !isClosing else { return .distantFuture }
    return min(
      batch?.nextDeadline ?? .distantFuture,
      announcer.nextDeadline,
      popWaiter.nextDeadline
    )
  }
  package var hasPendingWork: Bool { nextStep != nil }

  package var isPaused: Bool {
    !pendingCommands.isEmpty || unadmittedInput != nil || protocolError != nil
      || stream.hasReplies || popWaiter.isWaiting || isClosing
  }

  package var heldByteCount: Int {
    parser.heldByteCount + (unadmittedInput?.byteCount ?? 0) + pendingByteCount
      + (batch?.heldByteCount ?? 0) + stream.heldByteCount + popWaiter.heldByteCount
  }

  package var retainedByteCount: Int {
    session.retainedByteCount + stream.retainedByteCount + (batch?.retainedByteCount ?? 0)
      + pendingCommands.capacity * MemoryLayout<RedisCommand>.stride
      + (lastDelegation?.key.name.bytes.count ?? 0)
  }

  package var isAwaitingWorker: Bool { batch?.worker != nil }
  package var unsentByteCount: Int { stream.heldByteCount }

  package func mustLeave(_ state: ServiceState) -> Bool {
    switch state {
    case .serving: false
    // Other clients leave when their next command fails.
    case .leaderless, .unavailable: popWaiter.isWaiting || !session.subscriptions.isEmpty
    }
  }

  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    switch reason {
    case .tooManyConnections: Array("-ERR max number of clients reached\r\n".utf8)
    case .tlsRequired: Array("-ERR TLS required: use rediss://\r\n".utf8)
    case .clientCertificateRequired: Array("-ERR client certificate required\r\n".utf8)
    // Some Sentinel clients try the next node only after a lost connection.
    case .unavailable: []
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
    if session.id == 0 {
      var random = OpaqueRandom(&context.random)
      session.id = Int64(random.next() >> 16) + 1
      session.host = context.clientHost
    }
    var offset = 0
    do throws(RedisError) {
      try parseCommands(in: input, from: &offset, &context)
    } catch {
      protocolError = error
    }
    advance(&context, &outbox, &output)
    return protocolError == nil ? offset : input.count
  }

  /// Parses and admits the commands for the next batch.
  ///
  /// The gate's decision on the first command also covers the ones after it, up to a command that
  /// can change the credential. Parsing stops there until that command has run.
  private mutating func parseCommands(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    _ context: inout CodecContext
  ) throws(RedisError) {
    var isAuthenticated = false
    while pendingCommands.count < Self.maxBatchCommands, pendingByteCount < Self.maxBatchBytes,
      let parsed = try parser.next(
        in: input,
        from: &offset,
        isAuthenticated: isAuthenticated,
        &context.budget
      )
    {
      if isAuthenticated, case .command(let command) = parsed, !command.isPublic {
        enqueue(command)
        continue
      }
      unadmittedInput = parsed
      guard pendingCommands.isEmpty, admit(&context) else { return }
      isAuthenticated = true
    }
  }

  private mutating func enqueue(_ command: RedisCommand) {
    pendingCommands.append(command)
    pendingByteCount += command.byteCount
  }

  // MARK: Authentication

  /// Passes the unadmitted input through the gate.
  ///
  /// - Returns: Whether the commands that follow are known to be authenticated.
  @discardableResult
  private mutating func admit(_ context: inout CodecContext) -> Bool {
    guard let parsed = unadmittedInput.take() else { return false }
    context.budget.charge(keys: 1)
    if case .command(let command) = parsed, command.isPublic {
      admit(publicCommand: command, &context)
      return false
    }
    switch (context.gate.authenticate(session.credential), parsed) {
    case (.accepted, .command(let command)):
      enqueue(command)
      return true
    case (.accepted, .largeCommand): return true
    case (.pending, _): awaitGate(parsed)
    case (.rejected(let failure), .command(let command)):
      if command.name == "PING" { context.gate.didServePublicRequest = true }
      session.didReject(command)
      reply(RedisError(failure))
    case (.rejected(let failure), .largeCommand(let error)):
      protocolError = failure.isUnknownCredential ? error : RedisError(failure)
    }
    return false
  }

  /// Admits AUTH, HELLO, QUIT, or RESET, presenting the credential to the gate if it logs in.
  private mutating func admit(publicCommand command: RedisCommand, _ context: inout CodecContext) {
    let login = Login(in: command)
    guard login != nil || command.name == "HELLO" else { return enqueue(command) }
    context.budget.charge(bytes: login?.cost ?? 0)
    var command = command
    let decision =
      login?.authenticate(&command, at: &context.gate)
      ?? context.gate.authenticate(session.credential)
    switch decision {
    case .accepted: enqueue(command)
    case .pending: awaitGate(.command(command))
    case .rejected(let failure) where failure.isUnknownCredential:
      reply(login == nil ? .helloRequiresAuthentication : .wrongPassword)
    case .rejected(let failure) where RedisError(failure).isClusterDown:
      // Only a lost connection makes every Sentinel client try a node that can check the login.
      isClosing = true
    case .rejected(let failure): reply(RedisError(failure))
    }
  }

  private mutating func awaitGate(_ parsed: RedisParser.Output) {
    unadmittedInput = parsed
    isAwaitingGate = true
  }

  private mutating func reply(_ error: RedisError) {
    stream.append([(.failure(error), session.version)])
  }

  // MARK: Running commands

  /// The next action, or `nil` if the codec is waiting.
  ///
  /// Commands come before output, so that a steady flow of messages can't starve UNSUBSCRIBE.
  private var nextStep: Step? {
    if !isClosing, !stream.hasReplies {
      if let isRunnable = batch?.isRunnable {
        if isRunnable { return .continueBatch }
      } else if popWaiter.isWaiting {
        if popWaiter.isRunnable { return .resumePop }
      } else if !pendingCommands.isEmpty {
        return .startBatch
      } else if protocolError != nil {
        return .reportProtocolError
      } else if unadmittedInput != nil, !isAwaitingGate {
        return .admit
      }
    }
    return stream.isEmpty ? nil : .write
  }

  /// Takes steps until the codec has to wait or yield.
  private mutating func advance(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    output.credential = session.credential
    while !context.budget.isExhausted, !outbox.isFull, let step = nextStep {
      switch step {
      case .admit: admit(&context)
      case .startBatch:
        let timeout = context.node.service.remainder(of: Self.retryTimeout, now: context.now)
        batch = RedisBatch(
          commands: Array(pendingCommands.prefix(batchSize)),
          deadline: context.now.advanced(by: timeout),
          firstCorrelationID: nextCorrelationID
        )
        batch?.delegation = lastDelegation
      case .continueBatch:
        if let outcome = batch?.advance(from: session, &context, &output) {
          finishBatch(outcome, &context, &output)
        }
      case .resumePop: resumePop(&context, &output)
      case .reportProtocolError:
        if let protocolError { reply(protocolError) }
        isClosing = true
      case .write: stream.write(to: &outbox, &context.budget)
      }
    }
    if isClosing, stream.isEmpty { output.shouldClose = true }
  }

  private mutating func resumePop(_ context: inout CodecContext, _ output: inout CodecOutput) {
    switch popWaiter.resume(&context, &output) {
    case .retry(let command):
      pendingCommands.insert(command, at: 0)
      pendingByteCount += command.byteCount
    case .reply(let reply): stream.append([(session.filter(reply), session.version)])
    case .keepWaiting: break
    }
  }

  /// Queues a batch's replies and removes the completed commands.
  private mutating func finishBatch(
    _ outcome: RedisBatch.Outcome,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    guard let finished = batch.take() else { return }
    nextCorrelationID = finished.nextCorrelationID
    lastDelegation = finished.delegation
    for watchID in outcome.unusedWatches {
      context.budget.charge(requests: 1)
      output.appendCancelWatch(watchID, correlationID: nextCorrelationID)
      nextCorrelationID += 1
    }
    // The gate accepted these logins' tokens, but their user names didn't match.
    for case (.failure(.wrongPassword), _) in outcome.replies {
      context.gate.rejectedCredentials.append(Credential(token: ""))
    }
    for case (.failure(let error), _) in outcome.replies
    where Self.endsConnection(error, in: context.node.service) {
      isClosing = true
      // A stopping Redis only closes the connection, after which a client may resend its commands.
      if error.code == .shuttingDown { return }
    }
    // Sentinel clients try the next node after a lost connection, but not after a failed login.
    if isClosing, pendingCommands.first?.isPublic == true { return }
    let count = outcome.replies.count
    let commandByteCount = pendingCommands.prefix(count).reduce(0) { $0 + $1.byteCount }
    pendingByteCount -= commandByteCount
    pendingCommands.removeFirst(count)
    // Charge for deallocating the commands, the query results, and a finished MULTI queue.
    let queueByteCount = max(session.queuedByteCount - outcome.session.queuedByteCount, 0)
    context.budget.charge(bytes: (commandByteCount + finished.heldByteCount + queueByteCount) / 2)
    stream.append(outcome.replies, results: outcome.results, byteCount: finished.heldByteCount)
    batchSize =
      if pendingCommands.isEmpty {
        Self.maxBatchCommands
      } else {
        finished.wasCutShort ? count : min(2 * batchSize, Self.maxBatchCommands)
      }
    SubscriberCounts.update(
      from: session.subscriptions,
      to: outcome.session.subscriptions,
      &context
    )
    session = outcome.session
    announcer.update(for: &session, context)
    output.credential = session.credential
    popWaiter.didFinishBatch(blocking: session.blockedPop.take(), &context, &output)
    if session.hasQuit { isClosing = true }
  }

  /// Returns whether an error means that the client is better off on another node.
  ///
  /// Many Sentinel clients ask for the master only on connecting, so the error alone would leave
  /// them here.
  private static func endsConnection(_ error: RedisError, in state: ServiceState) -> Bool {
    switch state {
    case .serving: error.isClusterDown
    case .leaderless, .unavailable: error.isClusterDown || error.code?.execution == .unknown
    }
  }

  package mutating func resume(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    if isAwaitingGate {
      isAwaitingGate = false
      admit(&context)
    }
    advance(&context, &outbox, &output)
  }

  // MARK: Node replies and events

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    output.credential = session.credential
    popWaiter.handleReply(reply, to: correlationID)
    batch?.handleReply(reply, to: correlationID, &context, &output)
    advance(&context, &outbox, &output)
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession _: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    guard !isClosing, case .watch(let watchEvent)? = try? Event(decodingAll: event) else {
      return outbox.markEvent(event.count)
    }
    context.budget.charge(keys: watchEvent.watches.count + watchEvent.changes.count)
    context.budget.charge(bytes: event.count)
    popWaiter.handleEvent(watchEvent)
    let channels = watchEvent.watches.sorted().compactMap { session.subscriptions.channels[$0] }
    stream.append(
      ChannelEvent(watchEvent.changes, for: channels, byteCount: event.count),
      version: session.version
    )
    // If the subscriber missed messages because of compaction, close the connection to signal the
    // gap.
    if watchEvent.compactedBelow != nil, !channels.isEmpty { isClosing = true }
    advance(&context, &outbox, &output)
  }

  package mutating func handleMessage(_ payload: any Sendable) {
    guard let response = payload as? RedisWorker.Response else {
      preconditionFailure("unexpected message for a Redis client")
    }
    batch?.handleResponse(response)
  }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    SubscriberCounts.update(from: session.subscriptions, to: Subscriptions(), &context)
    if let name = batch?.worker {
      let request = RedisWorker.Request.cancel(address: context.address)
      output.messages.append(CodecMessage(request, to: .worker(name)))
    }
  }

  package mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    batch?.tick(now: context.now)
    popWaiter.tick(now: context.now)
    let messages = announcer.poll(for: &session, canSend: !isPaused, context)
    if !messages.isEmpty { stream.append([(.multiple(messages), session.version)]) }
    advance(&context, &outbox, &output)
  }
}

extension Failure {
  /// Whether the gate rejected a credential only because it doesn't belong to a user.
  fileprivate var isUnknownCredential: Bool { code == .notAuthenticated && bytes.isEmpty }
}

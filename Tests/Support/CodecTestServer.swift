package import RoostBase
package import RoostCodec
package import RoostStore
package import RoostWire

/// An in-memory, single-connection server that runs a codec's requests against a local state
/// machine.
///
/// Tests send raw bytes and inspect the response. Time advances only when the test advances it.
package struct CodecTestServer {
  package var codec: any ConnectionCodec
  package var state = ReplicatedState()
  package var now = Instant(nanoseconds: 1_000_000_000)
  /// The status returned for node and cluster status requests.
  package var cluster = ClusterStatus(responder: .zero, nodes: [])
  /// If set, every command, query, and watch request fails with this error.
  package var failure: ErrorCode?
  /// The error of the next read that confirms the user table for the gate.
  package var nextGateFailure: ErrorCode?
  /// The error of the next watch request.
  package var nextWatchFailure: ErrorCode?
  /// The error for each kind of command that fails without being applied.
  package var failures: [CommandKind: ErrorCode] = [:]
  /// Whether to drop all requests without replying.
  package var dropsRequests = false
  /// A write that another client performs just before this connection's next command.
  package var concurrentWrite: (key: String, value: String)?
  /// A command that runs with the next request's ID, so that the request receives this command's
  /// reply instead of its own.
  package var nextCommandOverride: Command?
  /// A command that another client applies right after the next read.
  package var commandAfterNextRead: Command?
  /// Whether to simulate a node that hasn't yet applied a revision that clients have already seen.
  package var isLagging = false
  /// The state that local reads see until a linearizable read makes the node catch up.
  package var staleState: ReplicatedState?
  package var spareByteCount = 1 << 30
  package var isInputBacklogged = false
  package var maxWatches = Int.max
  package var freeStateByteCount = Int.max
  package var isEncrypted = false
  /// The amount by which the codec's estimate of the cluster time is too low.
  package var clusterTimeLag = Duration.zero
  /// The consistency level of each read received so far.
  package private(set) var readLevels: [ReadLevel] = []
  package private(set) var backgroundRenewalCount = 0
  package private(set) var isClosed = false
  /// The number of commands applied for this connection, including unsuccessful ones.
  package private(set) var requestCount = 0

  /// The most work that a codec has charged for in a single call.
  package private(set) var maxWorkPerCall = 0
  /// The most bytes that a codec has held after a call.
  package private(set) var maxHeldByteCount = 0

  private var outbox = Outbox()
  private var gate = AuthenticationGate.ConnectionState()
  private var watches: WatchTable
  private var input: [UInt8] = []
  private var index: UInt64 = 0
  private var random = SplitMix64(seed: 5)
  private var shared = SharedCodecState()
  private var callStatistics = CallStatistics()
  private var reportedRevision = Revision.zero

  package init(codec: any ConnectionCodec) {
    self.codec = codec
    watches = WatchTable(state: state)
  }

  /// The Unix time in milliseconds.
  package var wallTime: Int64 { 1_800_000_000_000 + Int64(now.nanoseconds / 1_000_000) }

  // MARK: Client actions

  /// Sends `text` with LF converted to CRLF, and returns the response.
  package mutating func send(_ text: String) -> String {
    send(
      Array(
        text.split(separator: "\n", omittingEmptySubsequences: false).joined(separator: "\r\n").utf8
      )
    )
  }

  package mutating func send(_ bytes: [UInt8]) -> String {
    String(decoding: exchange(bytes), as: UTF8.self)
  }

  /// Sends raw bytes and returns the response.
  package mutating func exchange(_ bytes: [UInt8]) -> [UInt8] {
    input += bytes
    gate.rejection = nil
    parse()
    return takeOutputBytes()
  }

  /// Notifies the codec that its connection was reset.
  package mutating func resetConnection() {
    var output = CodecOutput()
    var context = context
    codec.handleDisconnect(context: &context, into: &output)
    saveContext(context)
    perform(output)
  }

  /// Replaces the connection, preserving the state machine.
  package mutating func reconnect(codec: any ConnectionCodec) {
    self.codec = codec
    outbox = Outbox()
    gate = AuthenticationGate.ConnectionState()
    watches = WatchTable(state: state)
    input = []
    isClosed = false
  }

  /// Writes a key on behalf of another client.
  package mutating func put(_ key: String, _ value: String) {
    run(.operation(.put(Put(key: Array(key.utf8), value: Array(value.utf8)))))
  }

  /// Applies a command with the owner's unrestricted permissions.
  package mutating func run(_ command: Command) {
    let id = OneShotID(high: 9, low: index)
    let expiry = ClusterTime(now.nanoseconds + 1_000_000_000)
    apply(Request(.oneShot(id, expiry: expiry), command).encoded(), of: .owner)
  }

  /// Advances the clock and returns any pending output.
  package mutating func wait(_ duration: Duration) -> String {
    advanceTime(duration)
    return takeOutputText()
  }

  /// Advances the clock, leaving any output buffered until the next exchange.
  package mutating func advanceTime(_ duration: Duration) {
    let end = now.advanced(by: duration)
    while now < end {
      now = min(end, max(now.advanced(by: .milliseconds(1)), min(codec.nextDeadline, end)))
      var output = CodecOutput()
      var context = context
      codec.tick(context: &context, outbox: &outbox, into: &output)
      saveContext(context)
      perform(output)
      _ = apply([])
    }
    parse()
  }

  // MARK: Request processing

  private var context: CodecContext {
    var context = CodecContext(
      now: now,
      clusterTime: ClusterTime(now.nanoseconds - clusterTimeLag.wholeNanoseconds),
      random: random
    )
    context.shared = shared
    context.freeStateByteCount = freeStateByteCount
    context.callStatistics = callStatistics
    context.budget = WorkBudget(limit: 1 << 18)
    context.gate.connection = gate
    context.gate.isValid = state.credentialValidator
    context.wallTime = wallTime
    context.spareByteCount = spareByteCount
    context.isInputBacklogged = isInputBacklogged
    context.isEncrypted = isEncrypted
    context.node.revision = isLagging ? .initial : state.revision
    context.node.reportedRevision = reportedRevision
    context.node.alarms = state.alarms
    context.node.members = cluster.members.map {
      NodeInfo.Member(id: $0.id, address: $0.address, isVoter: $0.isVoter)
    }
    return context
  }

  private mutating func saveContext(_ context: CodecContext) {
    random = context.random
    shared = context.shared
    callStatistics = context.callStatistics
    gate = context.gate.connection
    maxWorkPerCall = max(maxWorkPerCall, context.budget.spent)
    maxHeldByteCount = max(maxHeldByteCount, codec.heldByteCount)
    reportedRevision = context.node.reportedRevision
  }

  private mutating func parse() {
    resume()
    while !isClosed, !codec.isPaused {
      var output = CodecOutput()
      var context = context
      let buffered = input
      let count = codec.parse(buffered.span, context: &context, outbox: &outbox, into: &output)
      saveContext(context)
      input.removeFirst(count)
      perform(output)
      if !resume(), count == 0 { break }
    }
  }

  /// Runs the codec's deferred work until the outbox is full, and returns whether there was any.
  @discardableResult
  private mutating func resume() -> Bool {
    var didResume = false
    while !isClosed, gate.isPending || codec.hasPendingWork && !outbox.isFull {
      if gate.isPending {
        gate.rejection = Failure(nextGateFailure.take() ?? .notAuthenticated)
        gate.endWait()
      }
      var output = CodecOutput()
      var context = context
      codec.resume(context: &context, outbox: &outbox, into: &output)
      saveContext(context)
      perform(output)
      didResume = true
    }
    return didResume
  }

  private mutating func perform(_ output: CodecOutput) {
    // Use a stack instead of recursion, because each reply can trigger another request.
    var pending: [(CodecRequest, [UInt8])] = []
    func push(_ output: CodecOutput) {
      if output.shouldClose { isClosed = true }
      pending += output.requests.reversed().map { ($0, Array(output.requestBodies[$0.body])) }
    }
    push(output)
    while let (request, body) = pending.popLast() {
      guard !dropsRequests, let reply = makeReply(request, body) else { continue }
      var next = CodecOutput()
      var context = context
      codec.handleReply(
        reply.span,
        to: request.correlationID,
        context: &context,
        outbox: &outbox,
        into: &next
      )
      saveContext(context)
      push(next)
    }
  }

  private mutating func execute(_ request: CodecRequest, _ body: [UInt8]) -> [UInt8]? {
    if let offset = RequestLayout.commandOffset(in: body.span),
      let code = CommandKind(rawValue: body[offset]).flatMap({ failures[$0] })
    {
      return Failure(code).encoded()
    }
    requestCount += 1
    let body = assigningIdentity(to: body)
    if let write = concurrentWrite.take() { put(write.key, write.value) }
    if let command = nextCommandOverride.take(), let original = try? Request(decodingAll: body) {
      apply(Request(original.identity, command).encoded(), of: request.credential ?? .none)
    }
    let credential = request.credential ?? .none
    return apply(body, of: request.isDelegated ? credential.delegated : credential)
  }

  private mutating func makeReply(_ request: CodecRequest, _ body: [UInt8]) -> [UInt8]? {
    switch request.kind {
    case .status:
      var status = cluster.nodes[0]
      status.alarms = state.alarms
      return status.encoded()
    case .clusterStatus: return cluster.encoded()
    case .progress:
      guard let delivered = watches.deliveredRevision(of: 1, on: state) else {
        return Reply.failure(Failure(.busy)).encoded()
      }
      return Reply.watching(from: Revision(delivered.rawValue + 1)).encoded()
    case .cancelWatch:
      var input = body.span.extracting(...)
      guard let watch = try? input.read(UInt64.self) else { return nil }
      watches.cancel(WatcherID(connection: 1, watch: watch))
      return Reply.done.encoded()
    case .request, .query, .watch:
      if let failure { return Reply.failure(Failure(failure)).encoded() }
    default: return Reply.failure(Failure(.unsupported)).encoded()
    }
    switch request.kind {
    case .request: return execute(request, body)
    case .query:
      readLevels += [ReadLevel(rawValue: body[0])].compactMap(\.self)
      var reply: [UInt8] = []
      state.estimatedTime = ClusterTime(now.nanoseconds)
      let query = body.span.extracting(droppingFirst: 1)
      if readLevels.last == .linearizable { staleState = nil }
      (staleState ?? state).read(query, by: request.credential ?? .none, into: &reply)
      if let command = commandAfterNextRead.take() { run(command) }
      // Like a real leader, serve the read first and then commit the entry that processes any
      // expired deadline.
      if let deadline = state.nextDeadline, deadline <= state.estimatedTime { apply([]) }
      return reply
    default:
      guard let watch = try? WatchRequest(decodingAll: body) else { return nil }
      do throws(Failure) {
        if let code = nextWatchFailure.take() { throw Failure(code) }
        if watches.count == 0 { watches.skip(to: state) }
        let id = WatcherID(connection: 1, watch: watch.watch)
        let credential = request.credential ?? .none
        let startRevision = try watches.start(watch, as: id, by: credential, on: state)
        guard watches.count <= maxWatches else {
          watches.cancel(id)
          throw Failure(.limitReached)
        }
        return Reply.watching(from: startRevision).encoded()
      } catch {
        return Reply.failure(error).encoded()
      }
    }
  }

  /// Replaces the placeholder ID of a frontend's write with a unique one.
  private mutating func assigningIdentity(to body: [UInt8]) -> [UInt8] {
    if (try? Request(decodingAll: body))?.identity.backgroundSession != nil {
      backgroundRenewalCount += 1
    }
    let placeholder = RequestIdentity.node.encoded()
    guard body.starts(with: placeholder) else { return body }
    let expiry = ClusterTime(now.nanoseconds + 1_000_000_000)
    let identity = RequestIdentity.oneShot(OneShotID(random: &random), expiry: expiry)
    return identity.encoded() + body.dropFirst(placeholder.count)
  }

  /// Applies a log entry containing `request` and returns the reply.
  ///
  /// An empty request only advances cluster time and delivers pending events.
  @discardableResult
  private mutating func apply(_ request: [UInt8], of credential: Credential = .none) -> [UInt8] {
    var payload: [UInt8] = []
    if !request.isEmpty { RequestBatch.append(request.span, of: credential, to: &payload) }
    index = state.appliedIndex.rawValue + 1
    var applied = AppliedOutput()
    state.apply(
      payload,
      at: LogIndex(index),
      time: ClusterTime(now.nanoseconds),
      into: &applied
    )
    for event in applied.events {
      deliverEvent(Array(applied.eventBytes[event.bytes]), forSession: event.session.rawValue)
    }
    if request.isEmpty { deliverWatchEvents() }
    return request.isEmpty ? [] : Array(applied.replyBytes[applied.replyRange(0)])
  }

  private mutating func deliverWatchEvents() {
    var output = WatchOutput()
    repeat { watches.advance(on: state, into: &output) } while watches.hasWork
    for event in output.events { deliverEvent(Array(output.bytes[event.bytes]), forSession: 0) }
  }

  private mutating func deliverEvent(_ event: [UInt8], forSession session: UInt64) {
    var output = CodecOutput()
    var context = context
    codec.handleEvent(
      event.span,
      forSession: session,
      context: &context,
      outbox: &outbox,
      into: &output
    )
    saveContext(context)
    perform(output)
  }

  private mutating func takeOutputText() -> String {
    String(decoding: takeOutputBytes(), as: UTF8.self)
  }

  private mutating func takeOutputBytes() -> [UInt8] {
    var bytes: [UInt8] = []
    repeat {
      let events = outbox.send { buffered, offset in
        bytes += buffered[offset...]
        return buffered.count - offset
      }
      watches.didSend(events, on: 1)
      parse()
    } while outbox.pendingByteCount > 0
    return bytes
  }
}

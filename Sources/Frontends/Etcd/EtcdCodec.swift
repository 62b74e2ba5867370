package import RoostBase
package import RoostCodec
package import RoostWire

/// A codec that serves the etcd v3 gRPC API on a single connection.
package struct EtcdCodec: ConnectionCodec {
  /// The memory of unsent responses at which all calls wait for the client to read.
  private static let maxPendingBytes = 8 << 20
  /// The number of calls that a connection may have even if there is no memory for more state.
  private static let guaranteedCallCount = 16

  /// A request's headers with the values derived from them.
  private struct ParsedHeaders: Sendable {
    var fields: [HeaderField]
    let head: GRPCHead
    let method: EtcdMethod?
    let credential: Credential?
    let byteCount: Int

    init(_ fields: [HeaderField]) {
      self.fields = fields
      byteCount = fields.reduce(0) { $0 + HeaderField.memoryFactor * $1.byteCount }
      head = GRPCHead(fields)
      method = head.path.utf8.count < 64 ? EtcdMethod(rawValue: head.path) : nil
      credential = head.token.map { Credential(token: $0.span) }
    }
  }

  private var connection: HTTP2Connection
  private var calls = EtcdCalls()
  /// The most recent request's headers, cached because clients usually repeat them.
  private var headers = ParsedHeaders([])
  /// The request that ``headers`` belongs to, if it is waiting for an authentication decision.
  private var requestAwaitingGate: (stream: UInt32, endStream: Bool)?
  private var buffers: RequestBuffers
  /// The streams whose buffered message may be deliverable now.
  private var readyStreams = WaitQueue()
  /// The streams whose buffered message is waiting for the connection to have room.
  private var waitingStreams = WaitQueue()
  /// The streams whose response headers have been sent.
  private var startedStreams: Set<UInt32> = []

  package init(_ limits: HTTP2Limits = HTTP2Limits()) {
    connection = HTTP2Connection(limits)
    buffers = RequestBuffers(initialWindow: limits.streamWindow)
  }

  package var nextDeadline: Instant { calls.nextDeadline }
  package var isPaused: Bool { requestAwaitingGate != nil || calls.isAwaitingGate }
  package var isSpare: Bool { connection.isIdle }

  package func mustLeave(_ state: ServiceState) -> Bool { EtcdCalls.mustLeave(state) }

  package var heldByteCount: Int {
    connection.heldByteCount + buffers.byteCount + calls.heldByteCount
  }

  package var retainedByteCount: Int {
    connection.retainedByteCount + headers.byteCount + calls.retainedByteCount
  }

  /// Returns the frames to send before closing a rejected connection.
  ///
  /// At the connection limit, the GOAWAY frame carries `NO_ERROR` so that the client can
  /// immediately try another node.
  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    switch reason {
    case .tooManyConnections: HTTP2Connection.goAway(.none)
    case .tlsRequired, .clientCertificateRequired: HTTP2Connection.goAway(.inadequateSecurity)
    case .unavailable: []
    }
  }

  package var hasPendingWork: Bool {
    connection.hasSendableData || !connection.drainedStreams.isEmpty || calls.hasRunnableCall
      || calls.hasAbandonedWatches || !readyStreams.isEmpty
      || !waitingStreams.isEmpty && calls.canStartRequest
  }

  package var unsentByteCount: Int { connection.bufferByteCount }

  package mutating func resume(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    if let (stream, endStream) = requestAwaitingGate.take() {
      beginCall(stream, endStream: endStream, &context, &outbox, &output)
    }
    if calls.isAwaitingGate { calls.retryAuthentication(&context, &output) }
    // Run the calls first, so that a large response can't keep the others from being produced.
    runDeferredWork(&context, &outbox, &output)
    context.budget.charge(keys: connection.flush(into: &outbox))
    flushResponses(&outbox)
  }

  /// Delivers waiting messages and resumes calls until the budget or the outbox runs out.
  private mutating func runDeferredWork(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    flushResponses(&outbox)
    var didWork = true
    while didWork, !context.budget.isExhausted, !outbox.isFull {
      while !context.budget.isExhausted, let id = connection.drainedStreams.popFirst() {
        context.budget.charge(keys: 1)
        calls.wake(id)
        retryMessage(of: id)
      }
      didWork = calls.hasAbandonedWatches
      calls.cancelAbandonedWatches(&context.budget, &output)
      if let id = readyStreams.popFirst() {
        deliverBuffered(UInt32(id), isFirstInLine: false, &context, &outbox, &output)
        didWork = true
      }
      if calls.canStartRequest, let id = waitingStreams.popFirst() {
        deliverBuffered(UInt32(id), isFirstInLine: true, &context, &outbox, &output)
        didWork = true
      }
      if let id = calls.popRunnableCall() {
        // A call whose output is still buffered is woken when its stream drains.
        if connection.pendingByteCount(on: UInt32(id)) == 0 {
          calls.resume(id, &context, &output)
          retryMessage(of: id)
        }
        context.budget.charge(steps: 1)
        didWork = true
      }
      flushResponses(&outbox)
    }
  }

  /// Schedules the delivery of a call's buffered message, if it has one.
  private mutating func retryMessage(of callID: UInt64) {
    if buffers.hasMessage(on: UInt32(truncatingIfNeeded: callID)) { readyStreams.insert(callID) }
  }

  package mutating func beginGracefulShutdown(_ outbox: inout Outbox) {
    connection.beginGracefulShutdown(into: &outbox)
  }

  package var isAwaitingShutdownAcknowledgment: Bool { connection.isAwaitingPingAcknowledgment }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    calls.cancelAll(&context, &output)
  }

  // MARK: Client input

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    if context.node.isStopping || mustLeave(context.node.service) {
      // Clients spread their calls over every node that completes the handshake.
      connection.beginGracefulShutdown(into: &outbox)
      guard connection.isShuttingDown else {
        output.shouldClose = true
        return input.count
      }
    }
    var offset = 0
    while !isPaused,
      let event = connection.nextEvent(in: input, from: &offset, context: &context, outbox: &outbox)
    {
      switch event {
      case .request(let stream, let fields, let endStream):
        // HPACK can expand a few bytes to many kilobytes, all of which are compared or parsed.
        let byteCount = fields.reduce(0) { $0 + $1.byteCount }
        context.budget.charge(requests: 1)
        context.budget.charge(bytes: byteCount)
        if fields != headers.fields {
          headers = ParsedHeaders(fields)
          context.budget.charge(bytes: 8 * byteCount)
        }
        // Share the decoder's cached array, which makes the next comparison trivial.
        headers.fields = fields
        beginCall(stream, endStream: endStream, &context, &outbox, &output)
      case .data(let stream, let range, let endStream):
        let arrival = Arrival(stream: stream, endStream: endStream)
        receive(input.extracting(range), arrival, &context, &outbox, &output)
      case .cancelled(let stream):
        discardBuffer(stream)
        startedStreams.remove(stream)
        calls.cancel(UInt64(stream), &context, &output)
      }
      flushResponses(&outbox)
    }
    calls.hasRoom = connection.bufferByteCount < Self.maxPendingBytes
    guard connection.failure != nil else { return offset }
    output.shouldClose = true
    return input.count
  }

  /// Passes the request with the current ``headers`` through the gate and starts its call.
  private mutating func beginCall(
    _ stream: UInt32,
    endStream: Bool,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    if connection.isShuttingDown, turnAway(stream, in: context.node.service, &outbox) { return }
    guard headers.head.isGRPC else {
      return connection.end(stream, with: GRPCHead.unsupportedMediaType, into: &outbox)
    }
    if headers.method?.isPublic != true {
      switch context.gate.authenticate(headers.credential) {
      case .accepted: break
      case .pending:
        requestAwaitingGate = (stream, endStream)
        return
      case .rejected(let failure):
        context.budget.charge(requests: 2)
        var error = EtcdError(failure)
        // The Go client would retry forever, although it has no token to renew.
        if error == .invalidToken, headers.method == .snapshot, headers.credential == nil {
          error = EtcdError(Failure(.permissionDenied))
        }
        if let index = headers.method?.statisticsIndex {
          context.callStatistics.recordStart(ofMethodAt: index)
          context.callStatistics.recordEnd(ofMethodAt: index, error.code, nanoseconds: 0)
        }
        return fail(stream, error, &outbox)
      }
    }
    guard let method = headers.method else {
      context.budget.charge(requests: 4)
      return fail(stream, .unknownMethod(headers.head.path), &outbox)
    }
    guard context.freeStateByteCount > 0 || calls.count < Self.guaranteedCallCount else {
      return fail(stream, .tooManyRequests, &outbox)
    }
    if let error = EtcdCalls.refusal(of: method, needsLeader: headers.head.needsLeader, context) {
      return fail(stream, error, &outbox)
    }
    calls.begin(
      UInt64(stream),
      method,
      for: headers.credential,
      timeout: headers.head.timeout,
      needsLeader: headers.head.needsLeader,
      now: context.now
    )
    // Send the headers now so that the client sees the stream open before the first message.
    if method.isServerStreaming { sendResponseHeaders(stream, &outbox) }
    if endStream { calls.finish(UInt64(stream), &context, &output) }
  }

  /// Ends a call that the client started before it received GOAWAY, or returns `false` to serve it.
  ///
  /// The Go client resends a refused call, but doesn't retry a failed write. A streaming call fails
  /// instead, because grpcio can hang while it resends one, and etcd's clients open it again.
  private mutating func turnAway(
    _ stream: UInt32,
    in state: ServiceState,
    _ outbox: inout Outbox
  ) -> Bool {
    if headers.method?.isServerStreaming == true {
      fail(stream, .connectionClosing, &outbox)
      return true
    }
    guard mustLeave(state) else { return false }
    connection.refuse(stream, into: &outbox)
    return true
  }

  /// The circumstances in which a stream's messages are offered to its call.
  private struct Arrival {
    let stream: UInt32
    var endStream = false
    /// Whether the stream has reached the front of ``EtcdCodec/waitingStreams``.
    var isFirstInLine = false
  }

  private mutating func deliverBuffered(
    _ stream: UInt32,
    isFirstInLine: Bool,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    let noData: [UInt8] = []
    let arrival = Arrival(stream: stream, isFirstInLine: isFirstInLine)
    context.budget.charge(keys: 1)
    receive(noData.span, arrival, &context, &outbox, &output)
  }

  /// Adds data to a stream's buffer and delivers as many messages as the call can take.
  private mutating func receive(
    _ data: borrowing Span<UInt8>,
    _ arrival: Arrival,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    let id = arrival.stream
    let callID = UInt64(arrival.stream)
    guard let method = calls.methodExpectingMessage(callID) else { return }
    var stream =
      buffers.take(id)
      ?? RequestBuffers.Stream(buffer: MessageBuffer(maxMessageSize: method.maxMessageSize))
    var deliveredCount = 0
    var failure: EtcdError?
    do throws(MessageBuffer.FramingError) {
      try stream.buffer.receive(data) { message in
        guard deliveredCount == 0 || method.isClientStreaming else { return false }
        guard deliveredCount == 0 || !context.budget.isExhausted else {
          readyStreams.insert(callID)
          return false
        }
        guard admitMessage(arrival, method) else { return false }
        deliveredCount += 1
        calls.handle(message: message, for: callID, &context, &output)
        return true
      }
    } catch {
      failure = EtcdError(error, limit: method.maxMessageSize)
    }
    if deliveredCount > 0 {
      guard method.isClientStreaming, calls.methodExpectingMessage(callID) != nil else { return }
      stream.reservedByteCount = 0
    }
    stream.isEnded = stream.isEnded || arrival.endStream
    if buffers.isOverLimit, stream.buffer.byteCount > 0, stream.reservedByteCount == 0 {
      failure = failure ?? .tooManyRequests
    }
    if let failure {
      flushResponses(&outbox)
      calls.cancel(callID, because: failure, &context, &output)
      discardBuffer(id)
      fail(id, failure, &outbox)
    } else if stream.isEnded, !stream.buffer.hasMessage {
      calls.finish(callID, &context, &output)
    } else {
      buffers.store(stream, for: id, &connection, &outbox)
    }
  }

  /// Returns whether a call can take a message now, and otherwise arranges for another attempt.
  private mutating func admitMessage(_ arrival: Arrival, _ method: EtcdMethod) -> Bool {
    // A client that doesn't read a stream's responses can't add to them.
    guard connection.pendingByteCount(on: arrival.stream) == 0 else { return false }
    let callID = UInt64(arrival.stream)
    let isBehindOthers = !arrival.isFirstInLine && !waitingStreams.isEmpty
    let state = calls.inputState(of: callID, method, isBehindOthers: isBehindOthers)
    if state == .connectionIsBusy { waitingStreams.insert(callID) }
    return state == .ready
  }

  private mutating func discardBuffer(_ stream: UInt32) {
    buffers.discard(stream)
    readyStreams.remove(UInt64(stream))
    waitingStreams.remove(UInt64(stream))
  }

  // MARK: Replies, events, and timers

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.handleReply(reply, to: correlationID, &context, &output)
    retryMessage(of: correlationID >> 16)
    flushResponses(&outbox)
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.handleEvent(event, &context)
    runDeferredWork(&context, &outbox, &output)
  }

  package mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    calls.tick(&context, &output)
    flushResponses(&outbox)
  }

  /// Writes the calls' queued responses to their HTTP/2 streams and updates flow control.
  private mutating func flushResponses(_ outbox: inout Outbox) {
    if !calls.responses.isEmpty { writeResponses(&outbox) }
    calls.hasRoom = connection.bufferByteCount < Self.maxPendingBytes
    buffers.grantReservations(&connection, &outbox)
    connection.withholdReceiveWindow(buffers.shouldWithholdWindow, into: &outbox)
  }

  private mutating func writeResponses(_ outbox: inout Outbox) {
    for response in calls.responses {
      switch response {
      case .data(let call, let message):
        let stream = UInt32(truncatingIfNeeded: call)
        if !startedStreams.contains(stream) { sendResponseHeaders(stream, &outbox) }
        connection.send(message, on: stream, into: &outbox)
      case .response(let call, let message):
        let stream = UInt32(truncatingIfNeeded: call)
        discardBuffer(stream)
        if startedStreams.contains(stream) {
          connection.send(message, on: stream, into: &outbox)
          succeed(stream, &outbox)
        } else {
          let block = GRPCHead.responseHeaders
          let trailers = GRPCHead.successTrailers
          connection.respond(stream, with: block, message, trailers, into: &outbox)
        }
      case .end(let call, let failure):
        let stream = UInt32(truncatingIfNeeded: call)
        discardBuffer(stream)
        if let failure { fail(stream, failure, &outbox) } else { succeed(stream, &outbox) }
      case .nextMessage: break
      case .eventsSent(let byteCount): outbox.markEvent(byteCount)
      }
    }
    calls.removeResponses()
  }

  private mutating func sendResponseHeaders(_ stream: UInt32, _ outbox: inout Outbox) {
    startedStreams.insert(stream)
    connection.begin(stream, with: GRPCHead.responseHeaders, into: &outbox)
  }

  private mutating func succeed(_ stream: UInt32, _ outbox: inout Outbox) {
    if startedStreams.remove(stream) == nil {
      connection.begin(stream, with: GRPCHead.responseHeaders, into: &outbox)
    }
    connection.end(stream, with: GRPCHead.successTrailers, into: &outbox)
  }

  private mutating func fail(_ stream: UInt32, _ failure: EtcdError, _ outbox: inout Outbox) {
    let hasSentHeaders = startedStreams.remove(stream) != nil
    // A call throws this error only if it is safe to resend.
    if failure == .stopped, !hasSentHeaders { return connection.refuse(stream, into: &outbox) }
    let block = GRPCHead.failureTrailers(
      failure.code.rawValue,
      failure.message,
      hasSentHeaders: hasSentHeaders
    )
    connection.end(stream, with: block, into: &outbox)
  }
}

extension EtcdError {
  fileprivate init(_ error: MessageBuffer.FramingError, limit: Int) {
    switch error {
    case .compressed:
      self.init(.unimplemented, "grpc: compressed messages are not supported")
    case .tooLong(let byteCount):
      self.init(
        .resourceExhausted,
        "grpc: received message larger than max (\(byteCount) vs. \(limit))"
      )
    }
  }
}

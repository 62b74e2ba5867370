import RoostBase
import RoostCodec
import RoostWire

/// Connections whose clients speak another protocol than Roost's.
///
/// A codec translates their requests. Such clients do not send a request again under the same identity while the cluster
/// elects a leader, so the server does.
extension Server {
  /// Whether what goes out on a connection is in the words of another protocol.
  package func isTranslated(_ id: ConnectionID) -> Bool {
    hasConnection(id) && connections[id].codec.isTranslated
  }

  /// A client has begun to speak such a protocol; where there is no room it is told so.
  mutating func admitTranslatedClient(_ id: ConnectionID) {
    connections.openFrontendClient(id)
    if isMissingRequiredTLS(id) {
      metrics.increment(\.rejectedHandshakes)
      reject(id, .tlsRequired)
    } else if !reserveClientCapacity() {
      metrics.increment(\.rejectedAtConnectionLimit)
      reject(id, .tooManyConnections)
    }
  }

  private mutating func reject(_ id: ConnectionID, _ reason: RejectionReason) {
    connections[id].isClosing = true
    let refusal = connections[id].codec.rejectionResponse(reason)
    append(to: id) { $0 += refusal }
  }

  /// Does what a codec wants after it was told something.
  mutating func processCodecOutput(_ output: CodecOutput, from id: ConnectionID) {
    for request in output.requests {
      guard hasConnection(id) else { return }
      submit(request, output.requestBodies.span.extracting(request.body), from: id)
    }
    guard hasConnection(id) else { return }
    if output.shouldClose { connections[id].isClosing = true }
    timers.scheduleCodecs(noLaterThan: connections[id].codec.nextDeadline)
    connections.scheduleFlush(id)
    // What the client has sent meanwhile is read now.
    let isWaiting = !connections[id].inputBuffer.isEmpty || connections[id].isReadPaused
    if isWaiting, !connections[id].codec.isPaused { reads.resume(id) }
  }

  /// Lets the codec of a connection that ends ask for what must end with it, such as a place in a queue.
  mutating func submitCleanupRequests(_ id: ConnectionID) {
    var output = CodecOutput()
    connections[id].handleDisconnect(&context, &output)
    for request in output.requests {
      dispatch(
        request,
        output.requestBodies.span.extracting(request.body),
        from: id,
        arrivedAt: now
      )
    }
  }

  private mutating func submit(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID
  ) {
    retries.track(request, body, on: id, now: now)
    dispatch(request, body, from: id, arrivedAt: now)
  }

  private mutating func dispatch(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID,
    arrivedAt: Instant
  ) {
    do throws(WireError) {
      try handle(request, body, from: id, arrivedAt: arrivedAt)
    } catch {
      preconditionFailure("a codec translates into well-formed requests: \(error)")
    }
  }

  /// Hands a reply to the codec of a connection, unless the request is to be sent again.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    on id: ConnectionID
  ) {
    switch retries.handleReply(ErrorCode(in: reply), to: correlationID, on: id, now: now) {
    case .deliver: deliverReply(reply, to: correlationID, on: id)
    case .outcomeUnknown:
      deliverReply(Failure(.leadershipLost).encoded().span, to: correlationID, on: id)
    case .retryScheduled: break
    }
  }

  private mutating func deliverReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id].handleReply(reply, to: correlationID, &context, &output)
    processCodecOutput(output, from: id)
  }

  /// Hands an event to the codec of a connection; one of a watch has session 0.
  mutating func deliverEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id].handleEvent(event, about: session, &context, &output)
    processCodecOutput(output, from: id)
  }

  // MARK: Time

  /// When something is due for connections of other protocols.
  var nextTranslationDeadline: Instant {
    min(timers.nextCodecDeadline, retries.nextDeadline)
  }

  /// Sends requests again whose time has come, and tells codecs that time has passed.
  mutating func runTranslationTimers() {
    while let (id, retry) = retries.popDue(now: now) {
      dispatch(retry.request, retry.body.span, from: id, arrivedAt: retry.arrivedAt)
    }
    guard timers.fireCodecs(now: now) else { return }
    for id in connections.frontendClients() {
      guard hasConnection(id), !connections[id].isClosing else { continue }
      if connections[id].codec.nextDeadline <= now {
        var output = CodecOutput()
        connections[id].tick(&context, &output)
        processCodecOutput(output, from: id)
      } else {
        timers.scheduleCodecs(noLaterThan: connections[id].codec.nextDeadline)
      }
    }
  }
}

import RoostBase
import RoostCodec
import RoostWire

/// Request handling for HTTP, etcd, and Redis connections.
///
/// A codec translates each request into the native protocol. Native clients retry with the same
/// request ID during a leader election. Clients of the other protocols don't, so the server retries
/// on their behalf.
extension Server {
  /// Returns whether the connection exists and uses a non-native protocol.
  package func isTranslated(_ id: ConnectionID) -> Bool {
    hasConnection(id) && connections[id].codec.isTranslated
  }

  /// Admits a frontend client, or rejects it if it lacks required TLS or the server is full.
  mutating func admitFrontendClient(_ id: ConnectionID) {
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
    let response = connections[id].codec.rejectionResponse(reason)
    append(to: id) { $0 += response }
  }

  /// Submits the requests that a codec produced, records its next deadline, and schedules a flush.
  mutating func processCodecOutput(_ output: CodecOutput, from id: ConnectionID) {
    for request in output.requests {
      guard hasConnection(id) else { return }
      submit(request, output.requestBodies.span.extracting(request.body), from: id)
    }
    guard hasConnection(id) else { return }
    if output.shouldClose { connections[id].isClosing = true }
    timers.scheduleCodecTimer(noLaterThan: connections[id].codec.nextDeadline)
    connections.scheduleFlush(id)
    // Resume reading any input that arrived while the codec was paused or under backpressure.
    let hasPendingInput = !connections[id].inputBuffer.isEmpty || connections[id].isReadPaused
    if hasPendingInput, !connections[id].codec.isPaused { reads.resume(id) }
  }

  /// Submits the codec's cleanup requests for a closing connection, such as leaving a lock queue.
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
    var bytes = body.copied()
    let placeholder = RequestIdentity.node.encoded()
    if request.kind == .request, bytes.starts(with: placeholder) {
      let expiry = ClusterTime(context.clusterTime.rawValue &+ 45_000_000_000)
      let identity = RequestIdentity.oneShot(OneShotID(random: &context.random), expiry: expiry)
      bytes = identity.encoded() + bytes.dropFirst(placeholder.count)
    }
    retries.track(request, bytes.span, on: id, now: now)
    dispatch(request, bytes.span, from: id, arrivedAt: now)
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
      preconditionFailure("codec produced a malformed request: \(error)")
    }
  }

  /// Delivers a reply to the connection's codec, unless the request will be retried.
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

  /// Delivers a lock or watch event to the connection's codec.
  ///
  /// For watch events, `session` is 0.
  mutating func deliverEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id].handleEvent(event, forSession: session, &context, &output)
    processCodecOutput(output, from: id)
  }

  // MARK: Timers

  /// The time of the next retry or codec timeout, or `distantFuture` if there is none.
  var nextFrontendDeadline: Instant {
    min(timers.nextCodecDeadline, retries.nextDeadline)
  }

  /// Resubmits the requests that are due for a retry and fires expired codec timers.
  mutating func runFrontendTimers() {
    while let (id, retry) = retries.popDue(now: now) {
      dispatch(retry.request, retry.body.span, from: id, arrivedAt: retry.arrivedAt)
    }
    guard timers.fireCodecTimer(now: now) else { return }
    for id in connections.frontendClients() {
      guard hasConnection(id), !connections[id].isClosing else { continue }
      if connections[id].codec.nextDeadline <= now {
        var output = CodecOutput()
        connections[id].tick(&context, &output)
        processCodecOutput(output, from: id)
      } else {
        timers.scheduleCodecTimer(noLaterThan: connections[id].codec.nextDeadline)
      }
    }
  }
}

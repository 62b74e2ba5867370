import RoostBase
import RoostCodec
import RoostReplica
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
    // A probe without a certificate stays subject to the handshake's timeout and eviction, so it
    // can't keep a slot from an authorized client.
    let isMissingCertificate = isMissingCertificate(id)
    handle(isMissingCertificate ? .didIdentifyProbe : .didIdentifyClient, on: id)
    if isMissingRequiredTLS(id) {
      metrics.increment(\.rejectedHandshakes)
      reject(id, .tlsRequired)
    } else if isMissingCertificate, !connections[id].codec.servesProbes {
      metrics.increment(\.rejectedHandshakes)
      reportClosure(of: id, because: Self.missingCertificateMessage)
      reject(id, .missingCertificate(in: context.node.service))
    } else if !reserveClientCapacity(for: id) {
      metrics.increment(\.rejectedAtConnectionLimit)
      reject(id, .tooManyConnections)
    }
  }

  mutating func reject(_ id: ConnectionID, _ reason: RejectionReason) {
    beginClosing(id)
    // A rejection tells the client that nothing was executed. Omit it if a write may be in flight,
    // or the client could repeat that write.
    guard !connections[id].activity.mayHaveWritten else { return }
    let response = connections[id].codec.rejectionResponse(reason)
    append(to: id) { $0 += response }
  }

  // MARK: Calling a codec

  /// A call to a connection's codec that is in progress.
  struct CodecCall {
    var output = CodecOutput()
    /// The size of the connection's outbox before the call.
    fileprivate let pendingByteCount: Int
  }

  /// Prepares the context for a call to a connection's codec.
  ///
  /// Every such call must be followed by ``endCodecCall(_:on:)``, which meters it.
  mutating func beginCodecCall(on id: ConnectionID) -> CodecCall {
    context.gate.connection = connections[id].gate
    context.gate.isMissingCertificate = isMissingCertificate(id)
    context.isEncrypted = connections[id].isEncrypted
    context.gate.needsAdmission = connections[id].admission.credential == nil
    context.address = id.token
    context.clientHost = connections[id].address
    refreshMirroredKeys()
    // A small budget keeps an unauthenticated client from filling its outbox in one call.
    let limit =
      connections[id].admission.isStranger ? AuthenticationGate.maxUnauthenticatedBytes : .max
    context.budget = WorkBudget(limit: min(remainingWork(of: id), limit))
    context.isInputBacklogged = connections[id].flow.bufferedByteCount >= settings.readAheadLimit
    context.spareByteCount = memory.limits.optionalBuffers - memory.ledger.bufferByteCount
    context.freeStateByteCount = memory.stateRoom(of: connections[id].charge.account)
    connections[id].flow.didUnblockParser()
    var call = CodecCall(pendingByteCount: connections[id].outbox.pendingByteCount)
    swap(&call.output, &scratchOutput)
    call.output.removeAll()
    return call
  }

  /// Charges for a codec call, submits its requests, records its deadline, and schedules a flush.
  mutating func endCodecCall(_ call: inout CodecCall, on id: ConnectionID) {
    defer {
      if call.output.requestBodies.capacity <= 1 << 16 { swap(&call.output, &scratchOutput) }
    }
    context.budget.charge(requests: 1 + call.output.requests.count + call.output.messages.count)
    context.budget.charge(
      bytes: connections[id].outbox.pendingByteCount - call.pendingByteCount
        + call.output.requestBodies.count
    )
    charge(context.budget.spent, to: id)
    didUseGate(on: id)
    if !call.output.messages.isEmpty { connections[id].activity.mayHaveWritten = true }
    for request in call.output.requests {
      if request.kind == .request || request.kind == .admin {
        connections[id].activity.mayHaveWritten = true
      }
      let body = call.output.requestBodies.span.extracting(request.body)
      retries.track(request, body, on: id, now: now)
      dispatch(request, body, from: id)
    }
    for message in call.output.messages { route(message, from: id) }
    if call.output.shouldClose { beginClosing(id) }
    scheduleTimer(of: id)
    updateMemoryUsage(of: id)
    connections.scheduleFlush(id)
  }

  mutating func resumeCodec(of id: ConnectionID) {
    connections[id].flow.didResumeCodec()
    var call = beginCodecCall(on: id)
    connections[id].resume(&context, &call.output)
    endCodecCall(&call, on: id)
  }

  /// Submits the codec's cleanup requests for a closing connection, such as leaving a lock queue.
  mutating func submitCleanupRequests(_ id: ConnectionID) {
    var call = beginCodecCall(on: id)
    connections[id].handleDisconnect(&context, &call.output)
    endCodecCall(&call, on: id)
  }

  private mutating func dispatch(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID,
    retrying retry: (arrivedAt: Instant, nodeSequence: NodeSequence?)? = nil
  ) {
    do throws(WireError) {
      try handle(request, body, from: id, retrying: retry)
    } catch {
      preconditionFailure("a frontend connection isn't a client: \(error)")
    }
  }

  // MARK: Replies and events

  /// Delivers a reply to the connection's codec, unless the request will be retried.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to ticket: ClientTicket,
    canRunCodec: Bool
  ) {
    let id = ConnectionID(token: ticket.connection)
    let error = ErrorCode(in: reply)
    if let error, case let code = replacement(for: error, of: ticket), code != error {
      return handleReply(Failure(code).encoded().span, to: ticket, canRunCodec: canRunCodec)
    }
    var sequence = ticket.nodeSequence
    if error == .sessionExpired, let sequence { nodeSessions.discard(sequence.session) }
    let disposition = retries.handleReply(
      error,
      to: ticket.correlationID,
      on: id,
      sequence: &sequence,
      now: now
    )
    if let sequence { nodeSessions.release(sequence) }
    let delivery = FlowControl.Delivery.reply(correlationID: ticket.correlationID)
    switch disposition {
    case .deliver:
      guard error?.reported != error, let failure = try? Failure(decodingAll: reply) else {
        return deliver(delivery, reply, on: id, canRunCodec: canRunCodec)
      }
      deliver(delivery, failure.reported.encoded().span, on: id, canRunCodec: canRunCodec)
    case .outcomeUnknown:
      deliver(delivery, Failure(.leadershipLost).encoded().span, on: id, canRunCodec: canRunCodec)
    case .retryScheduled: break
    }
  }

  /// Passes a reply or event to the connection's codec, or queues it for a later turn.
  mutating func deliver(
    _ delivery: FlowControl.Delivery,
    _ bytes: borrowing Span<UInt8>,
    on id: ConnectionID,
    canRunCodec: Bool = true
  ) {
    if canRunCodec, !connections[id].flow.hasDeliveries, remainingWork(of: id) > 0 {
      return callCodec(with: delivery, bytes, on: id)
    }
    scheduler.charge(WorkBudget.stepCost)
    connections[id].flow.postpone(delivery, bytes.copied())
    reschedule(id)
  }

  mutating func drainInbox(of id: ConnectionID) {
    while remainingWork(of: id) > 0, let (delivery, bytes) = connections[id].flow.nextDelivery() {
      callCodec(with: delivery, bytes.span, on: id)
    }
    connections[id].flow.releaseHandledDeliveries()
  }

  private mutating func callCodec(
    with delivery: FlowControl.Delivery,
    _ bytes: borrowing Span<UInt8>,
    on id: ConnectionID
  ) {
    var call = beginCodecCall(on: id)
    // The codec only stores the reply, until the connection gets a loan.
    if isMemoryExhausted(for: id) { context.budget = WorkBudget(limit: 0) }
    switch delivery {
    case .reply(let correlationID):
      connections[id].handleReply(bytes, to: correlationID, &context, &call.output)
    case .event(let session):
      connections[id].handleEvent(bytes, forSession: session, &context, &call.output)
    }
    context.budget.charge(bytes: bytes.count)
    endCodecCall(&call, on: id)
  }

  // MARK: Timers

  /// The time of the next retry or codec timeout, or `distantFuture` if there is none.
  var nextFrontendDeadline: Instant {
    min(timers.nextCodecDeadline, retries.nextDeadline)
  }

  /// Queues the codec's deadline, unless an earlier timer will look at it again.
  private mutating func scheduleTimer(of id: ConnectionID) {
    let deadline = connections[id].codecStatus.nextDeadline
    guard deadline < connections[id].timerDeadline else { return }
    connections[id].timerDeadline = deadline
    timers.scheduleCodecTimer(for: id, at: deadline)
  }

  /// Resubmits the requests that are due for a retry and fires expired codec timers.
  ///
  /// Each kind gets one slice of work, and the rest waits for the next turn.
  mutating func runFrontendTimers() {
    var limit = scheduler.spent + scheduler.slice
    while scheduler.spent < limit, let (id, retry) = retries.popDue(now: now) {
      charge(WorkBudget.requestCost + retry.body.count, to: id)
      let origin = (retry.arrivedAt, retry.nodeSequence)
      dispatch(retry.request, retry.body.span, from: id, retrying: origin)
      updateMemoryUsage(of: id)
    }
    limit = scheduler.spent + scheduler.slice
    while scheduler.spent < limit, let timer = timers.popDueCodecTimer(now: now) {
      let id = timer.connection
      scheduler.charge(WorkBudget.keyCost)
      guard hasConnection(id), connections[id].timerDeadline == timer.deadline,
        !connections[id].admission.isClosing
      else { continue }
      connections[id].timerDeadline = .distantFuture
      guard connections[id].codecStatus.nextDeadline <= now else {
        scheduleTimer(of: id)
        continue
      }
      var call = beginCodecCall(on: id)
      if isMemoryExhausted(for: id) { context.budget = WorkBudget(limit: 0) }
      connections[id].tick(&context, &call.output)
      endCodecCall(&call, on: id)
    }
  }
}

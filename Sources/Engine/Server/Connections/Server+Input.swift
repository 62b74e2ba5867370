import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// Parsing of the bytes that connections receive.
extension Server {
  /// Queues a connection for reading.
  ///
  /// The server tracks readiness itself, so the driver can use edge-triggered notifications and
  /// paused connections cause no wakeups.
  package mutating func markReadable(_ id: ConnectionID) {
    guard hasConnection(id) else { return }
    inspectIfAnonymous(id)
    guard !connections[id].flow.isReadable else { return }
    connections[id].flow.didBecomeReadable()
    if connections[id].admission.isMember || connections[id].admission.isDialing {
      scheduler.enqueue(member: id)
    } else {
      reschedule(id)
    }
  }

  /// Processes the bytes from one read.
  ///
  /// The bytes are borrowed from the driver's buffer, which the next read overwrites.
  package mutating func didReceive(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) {
    guard hasConnection(id), !connections[id].admission.isClosing else { return }
    if connections[id].admission.isMember {
      scheduler.didReadFromMember(byteCount: bytes.count)
    } else {
      charge(bytes.count / 4, to: id)
      connections[id].gate.rejection = nil
      connections[id].activity.hasRecentInput = true
      if connections[id].outbox.pendingByteCount == 0 {
        connections[id].flow.didMakeProgress(now: now)
      }
    }
    connections[id].flow.didUnblockParser()
    if connections[id].flow.hasBufferedInput {
      connections[id].flow.appendInput(bytes, now: now)
      processBufferedInput(of: id)
    } else {
      // Fast path: handle requests in place and copy only the unconsumed remainder.
      let bytesConsumed = processInput(bytes, on: id)
      if bytesConsumed < bytes.count, hasConnection(id) {
        connections[id].flow.appendInput(bytes.extracting(droppingFirst: bytesConsumed), now: now)
      }
    }
    if hasConnection(id), connections[id].flow.hasBufferedInput { didReceivePartialFrame(on: id) }
    if hasConnection(id) { enforceUnauthenticatedLimit(on: id) }
    if hasConnection(id) { reschedule(id) }
  }

  mutating func processBufferedInput(of id: ConnectionID) {
    let bytesConsumed = processBuffer(connections[id].flow.input, of: id)
    guard hasConnection(id) else { return }
    if bytesConsumed > 0 { connections[id].flow.didConsumeInput(bytesConsumed, now: now) }
    enforceUnauthenticatedLimit(on: id)
  }

  private mutating func processBuffer(_ buffer: [UInt8], of id: ConnectionID) -> Int {
    processInput(buffer.span.extracting(droppingFirst: connections[id].flow.inputOffset), on: id)
  }

  /// Returns whether the connection's next request may be handled in this turn.
  private func mayHandleRequest(on id: ConnectionID) -> Bool {
    guard hasConnection(id), !connections[id].admission.isClosing else { return false }
    return !connections[id].admission.isClient || remainingWork(of: id) > 0 && acceptsRequests(id)
  }

  /// Handles the complete requests in `bytes` and returns the number of bytes consumed.
  private mutating func processInput(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) -> Int {
    var offset = 0
    while offset < bytes.count, mayHandleRequest(on: id), !connections[id].codecStatus.isPaused {
      let input = bytes.extracting(droppingFirst: offset)
      if case .undecided = connections[id].codec, !detectProtocol(id, from: input) { break }
      let count =
        connections[id].codec.isTranslated
        ? parseTranslated(input, on: id) : parseNative(input, on: id)
      guard count > 0 else { break }
      offset += count
    }
    return offset
  }

  /// Detects a new connection's protocol and returns `false` if the connection was rejected.
  private mutating func detectProtocol(
    _ id: ConnectionID,
    from bytes: borrowing Span<UInt8>
  ) -> Bool {
    do throws(WireError) {
      try connections[id].codec.detect(bytes, settings.frontends)
    } catch {
      closeMalformed(id, error)
      return false
    }
    if connections[id].codec.isTranslated { admitFrontendClient(id) }
    return !connections[id].admission.isClosing
  }

  private mutating func parseTranslated(_ input: borrowing Span<UInt8>, on id: ConnectionID) -> Int
  {
    var call = beginCodecCall(on: id)
    let count = connections[id].parse(input, &context, &call.output)
    let didYield = context.budget.isExhausted
    context.budget.charge(bytes: count)
    endCodecCall(&call, on: id)
    guard count == 0, !didYield, hasConnection(id) else { return count }
    if acceptsRequests(id), !connections[id].codecStatus.isPaused {
      connections[id].flow.didFindIncompleteRequest()
    }
    return 0
  }

  /// Handles a handshake or some frames, and returns the number of bytes consumed.
  private mutating func parseNative(_ input: borrowing Span<UInt8>, on id: ConnectionID) -> Int {
    if let count = connections[id].flow.discard(upTo: input.count) { return count }
    // Move the scratch buffer out of `self`, which is mutated while handling requests.
    var output = CodecOutput()
    swap(&output, &scratchOutput)
    defer { swap(&output, &scratchOutput) }
    output.removeAll()
    let count = connections[id].parse(input, &context, &output)
    if let handshake = output.handshake { handleHandshake(handshake, on: id) }
    for request in output.requests {
      let body = input.extracting(request.body)
      guard mayHandleRequest(on: id), handleFrame(request, body, on: id) else {
        return request.body.lowerBound - FrameHeader.byteCount
      }
    }
    if let failure = output.failure { closeMalformed(id, failure) }
    guard count == 0, hasConnection(id), !connections[id].admission.isClosing else { return count }
    return handleIncompleteFrame(input, on: id)
  }

  /// Handles a native frame, or returns `false` if it must stay in the input for now.
  private mutating func handleFrame(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    on id: ConnectionID
  ) -> Bool {
    do throws(WireError) {
      guard connections[id].admission.isClient, request.kind.isClientRequest else {
        try handle(request, body, from: id)
        return true
      }
      charge(WorkBudget.requestCost + body.count, to: id)
      if request.kind == .authenticate { try setToken(body, on: id) }
      if Self.isPublic(request, body), request.kind != .authenticate {
        if request.kind == .status { didServePublicRequest(on: id) }
      } else {
        switch passGate(on: id) {
        case .pending: return false
        // An `authenticate` frame only sets the token. If that is unknown, the next requests fail.
        case .rejected(let failure) where request.kind != .authenticate:
          rejectFrame(request.correlationID, failure, on: id)
          return true
        case .accepted, .rejected: break
        }
      }
      if connections[id].admission.isClosing {
        rejectFrame(request.correlationID, Failure(.connectionQuotaExceeded), on: id)
      } else {
        try handle(request, body, from: id)
      }
    } catch {
      closeMalformed(id, error)
    }
    return true
  }

  /// Waits for the rest of a frame, or rejects a large one from an unauthenticated client.
  ///
  /// - Returns: The number of bytes consumed.
  private mutating func handleIncompleteFrame(
    _ input: borrowing Span<UInt8>,
    on id: ConnectionID
  ) -> Int {
    if connections[id].admission.isClient, input.count >= FrameHeader.byteCount,
      let byteCount = FrameHeader.totalByteCount(of: input),
      byteCount > AuthenticationGate.maxUnauthenticatedBytes
    {
      switch passGate(on: id) {
      case .accepted: break
      case .pending: return 0
      case .rejected(let failure):
        var field = input.extracting(droppingFirst: FrameHeader.byteCount - 8)
        rejectFrame((try? field.read(UInt64.self)) ?? 0, failure, on: id)
        connections[id].flow.didRejectFrame(remainingByteCount: byteCount - input.count)
        return input.count
      }
    }
    connections[id].flow.didFindIncompleteRequest()
    return 0
  }

  private mutating func rejectFrame(
    _ correlationID: UInt64,
    _ failure: Failure,
    on id: ConnectionID
  ) {
    let ticket = ClientTicket(connection: id.token, correlationID: correlationID, arrivedAt: now)
    metrics.recordReply(to: ticket, error: failure.code, now: now)
    append(to: id) { output in
      output.appendFrame(.reply, correlationID: correlationID) { failure.encode(into: &$0) }
    }
  }

  /// Closes a connection after a protocol error, because the remaining input can't be trusted.
  private mutating func closeMalformed(_ id: ConnectionID, _ error: WireError) {
    guard hasConnection(id) else { return }
    if case .tooLarge = error {
      metrics.increment(\.oversizedFrames)
    } else {
      metrics.increment(\.malformedFrames)
    }
    guard connections[id].admission.isClient || peers.isLink(id) == false else {
      return close(id, because: "\(error)")
    }
    reportClosure(of: id, because: "\(error)")
    // Flush the replies to earlier requests before closing.
    beginClosing(id)
  }
}

extension FrameKind {
  /// Whether a client may send this kind of frame.
  ///
  /// Any other kind is a protocol error.
  fileprivate var isClientRequest: Bool {
    rawValue < Self.consensus.rawValue && self != .reply && self != .event
  }
}

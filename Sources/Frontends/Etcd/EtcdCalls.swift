package import RoostBase
package import RoostCodec
package import RoostWire

/// Output from a call for the transport to send to the client.
package enum EtcdResponse: Equatable, Sendable {
  /// One message of a streaming response, including the gRPC length prefix.
  case message(call: UInt64, [UInt8])
  /// A unary response message, which also completes the call successfully.
  case response(call: UInt64, [UInt8])
  /// The end of the call, with a `nil` error on success.
  case end(call: UInt64, EtcdError?)
  /// A flow-control marker that follows the messages generated from a watch event.
  ///
  /// `byteCount` is the size of the event in Roost's native encoding.
  case eventsSent(byteCount: Int)
}

/// The in-flight etcd calls of a gRPC connection or JSON gateway request.
package struct EtcdCalls: Sendable {
  /// The retry timeout for calls that don't specify their own timeout.
  private static let retryTimeout = Duration.seconds(10)
  private static let maxRetryTimeout = Duration.seconds(30)
  /// The time that the node can be without a leader before it fails calls that set `needsLeader`.
  ///
  /// This is three election timeouts.
  private static let leaderlessTimeout = Duration.milliseconds(1800)
  /// The interval between leader checks while any call requires a leader.
  private static let leaderCheckInterval = Duration.milliseconds(500)

  private struct ActiveCall: Sendable {
    var call: any EtcdCall
    let retryTimeout: Duration
    let needsLeader: Bool
    /// The per-call credential, or `nil` to use the connection's credential.
    let credential: Credential?
    /// Whether the client may send more than one message.
    let isClientStreaming: Bool
    var hasMessage = false
    var heldByteCount = 0

    var isRequestComplete: Bool { hasMessage && !isClientStreaming }
  }

  private var activeCalls: [UInt64: ActiveCall] = [:]
  private var responses: [EtcdResponse] = []
  private var leaderlessSince: Instant?
  package private(set) var nextDeadline = Instant.distantFuture
  package private(set) var heldByteCount = 0

  package init() {}

  package var count: Int { activeCalls.count }

  package func contains(_ callID: UInt64) -> Bool { activeCalls[callID] != nil }

  /// Removes and returns the queued responses in the order they must be sent.
  package mutating func takeResponses() -> [EtcdResponse] {
    guard !responses.isEmpty else { return [] }
    defer { responses = [] }
    return responses
  }

  // MARK: Client input

  /// Starts a call.
  ///
  /// - Parameters:
  ///   - callID: An ID that no other call on this connection has used.
  ///   - method: The RPC method.
  ///   - credential: The per-call credential, or `nil` to use the connection's credential.
  ///   - timeout: The client's timeout, if it specified one.
  ///   - needsLeader: Whether to fail the call after `leaderlessTimeout` without a leader.
  ///   - now: The current time.
  package mutating func begin(
    _ callID: UInt64,
    _ method: EtcdMethod,
    for credential: Credential?,
    timeout: Duration? = nil,
    needsLeader: Bool = false,
    now: Instant
  ) {
    let retryTimeout = min(timeout ?? Self.retryTimeout, Self.maxRetryTimeout)
    activeCalls[callID] = ActiveCall(
      call: method.call,
      retryTimeout: retryTimeout,
      needsLeader: needsLeader,
      credential: credential,
      isClientStreaming: method == .watch || method == .keepLeaseAlive
    )
    if needsLeader { nextDeadline = min(nextDeadline, now.advanced(by: Self.leaderCheckInterval)) }
  }

  /// Delivers a request message to a call.
  ///
  /// Unless the call is client-streaming, messages after the first are ignored.
  package mutating func handle(
    message: borrowing Span<UInt8>,
    for callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCall(callID, &context, &output) { (activeCall, turn) throws(EtcdError) in
      guard activeCall.isClientStreaming || !activeCall.hasMessage else { return }
      activeCall.hasMessage = true
      try activeCall.call.handle(message: message, &turn)
    }
  }

  /// Handles the end of a call's request stream.
  package mutating func finish(
    _ callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    // There is nothing to do if the call has already received its only message.
    guard activeCalls[callID]?.isRequestComplete == false,
      var (activeCall, turn) = beginTurn(callID, context, &output)
    else { return }
    activeCall.call.handleEndOfStream(&turn)
    // Fail a call that never received a message, or it would stay open forever.
    let failure =
      activeCall.hasMessage ? nil : EtcdError(.internalError, "grpc: missing request message")
    endTurn(callID, &activeCall, &turn, &context, &output, failure)
  }

  /// Cancels a call without sending a final status.
  package mutating func cancel(
    _ callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    guard var (activeCall, turn) = beginTurn(callID, context, &output) else { return }
    turn.end()
    activeCall.call.cancel(&turn)
    endTurn(callID, &activeCall, &turn, &context, &output)
    // Drop the final status, because the client is no longer reading this call's response.
    responses.removeAll { if case .end(callID, _) = $0 { true } else { false } }
  }

  /// Cancels all calls after the client disconnects.
  package mutating func cancelAll(_ context: inout CodecContext, _ output: inout CodecOutput) {
    for callID in activeCalls.keys.sorted() { cancel(callID, &context, &output) }
  }

  // MARK: Replies, events, and timers

  /// Routes a native reply to the call that submitted the request.
  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    let callID = correlationID >> 16
    withCall(callID, &context, &output) { (activeCall, turn) throws(EtcdError) in
      try activeCall.call.handleReply(reply, to: Int(correlationID & 0xFFFF), &turn)
    }
  }

  /// Delivers a watch event to each call that owns one of the event's watches.
  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    if case .watch(let watchEvent)? = try? Event(decodingAll: event) {
      let encodedEvent = EncodedWatchEvent(watchEvent)
      for watch in encodedEvent.event.watches {
        withCall(watch >> 32, &context, &output) { (activeCall, turn) throws(EtcdError) in
          try activeCall.call.handleEvent(
            encodedEvent,
            for: UInt32(truncatingIfNeeded: watch),
            &turn
          )
        }
      }
    }
    responses.append(.eventsSent(byteCount: event.count))
  }

  /// Fires expired timers and checks for leader loss.
  package mutating func tick(_ context: inout CodecContext, _ output: inout CodecOutput) {
    let now = context.now
    leaderlessSince = context.node.hasLeader ? nil : leaderlessSince ?? now
    let isLeaderless =
      leaderlessSince.map { now >= $0.advanced(by: Self.leaderlessTimeout) } ?? false
    nextDeadline = .distantFuture
    for callID in activeCalls.keys.sorted() {
      guard let activeCall = activeCalls[callID] else { continue }
      if activeCall.needsLeader, isLeaderless {
        guard var (activeCall, turn) = beginTurn(callID, context, &output) else { continue }
        endTurn(callID, &activeCall, &turn, &context, &output, .noLeader)
      } else if activeCall.call.timerDeadline <= now {
        withCall(callID, &context, &output) { (activeCall, turn) throws(EtcdError) in
          activeCall.call.handleTimer(&turn)
        }
      } else {
        nextDeadline = min(nextDeadline, activeCall.call.timerDeadline)
      }
      if activeCall.needsLeader {
        nextDeadline = min(nextDeadline, now.advanced(by: Self.leaderCheckInterval))
      }
    }
  }

  // MARK: Running calls

  /// Runs `body` on the given call and fails the call if `body` throws.
  private mutating func withCall(
    _ callID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput,
    _ body: (inout ActiveCall, inout EtcdTurn) throws(EtcdError) -> Void
  ) {
    guard var (activeCall, turn) = beginTurn(callID, context, &output) else { return }
    do throws(EtcdError) {
      try body(&activeCall, &turn)
      endTurn(callID, &activeCall, &turn, &context, &output)
    } catch {
      endTurn(callID, &activeCall, &turn, &context, &output, error)
    }
  }

  /// Removes a call from `activeCalls` and returns it with a new turn.
  ///
  /// The connection's buffers are moved into the turn to avoid copying them. `endTurn` moves them
  /// back.
  private mutating func beginTurn(
    _ callID: UInt64,
    _ context: CodecContext,
    _ output: inout CodecOutput
  ) -> (ActiveCall, EtcdTurn)? {
    guard let activeCall = activeCalls.removeValue(forKey: callID) else { return nil }
    var turn = EtcdTurn(context, callID: callID, retryTimeout: activeCall.retryTimeout)
    swap(&turn.output, &output)
    swap(&turn.responses, &responses)
    turn.output.credential = activeCall.credential
    return (activeCall, turn)
  }

  private mutating func endTurn(
    _ callID: UInt64,
    _ activeCall: inout ActiveCall,
    _ turn: inout EtcdTurn,
    _ context: inout CodecContext,
    _ output: inout CodecOutput,
    _ failure: EtcdError? = nil
  ) {
    if failure != nil { activeCall.call.cancel(&turn) }
    swap(&turn.output, &output)
    swap(&turn.responses, &responses)
    context = turn.context
    let isFinished = turn.isFinished || failure != nil
    let newByteCount = isFinished ? 0 : activeCall.call.heldByteCount
    heldByteCount += newByteCount - activeCall.heldByteCount
    activeCall.heldByteCount = newByteCount
    if isFinished {
      if !turn.hasResponded { responses.append(.end(call: callID, failure)) }
    } else {
      nextDeadline = min(nextDeadline, activeCall.call.timerDeadline)
      activeCalls[callID] = activeCall
    }
  }
}

package import RoostBase
package import RoostCodec
package import RoostWire

/// What a call says to its client.
package enum EtcdResponse: Equatable, Sendable {
  /// A message behind gRPC's prefix.
  case message(call: UInt64, [UInt8])
  /// The one message of a call that has ended well with it.
  case response(call: UInt64, [UInt8])
  /// Nothing more comes; without a failure all went well.
  case end(call: UInt64, EtcdError?)
  /// So many bytes of events of watches have been told by what stands before.
  case eventsSent(byteCount: Int)
}

/// The calls of one connection that are under way, whatever protocol they came by.
package struct EtcdCalls: Sendable {
  /// How long a request without a deadline is repeated while there is no leader, and the longest that any is.
  private static let retryTimeout = Duration.seconds(10)
  private static let maxRetryTimeout = Duration.seconds(30)
  /// How long the cluster may be without a leader before calls end that want one: three election timeouts.
  private static let leaderlessTimeout = Duration.milliseconds(1800)
  /// How often calls that want a leader are looked at.
  private static let leaderCheckInterval = Duration.milliseconds(500)

  private struct ActiveCall: Sendable {
    var call: any EtcdCall
    let retryTimeout: Duration
    let needsLeader: Bool
    /// For whom it asks; nil: for whom the connection itself has shown.
    let credential: Credential?
    /// The client may send more than one message.
    let isClientStreaming: Bool
    var hasMessage = false
    var heldByteCount = 0

    var isComplete: Bool { hasMessage && !isClientStreaming }
  }

  private var running: [UInt64: ActiveCall] = [:]
  private var responses: [EtcdResponse] = []
  private var identities = WriteIdentities(label: "etcd client")
  private var leaderlessSince: Instant?
  package private(set) var nextDeadline = Instant.distantFuture
  package private(set) var heldByteCount = 0

  package init() {}

  package var count: Int { running.count }

  package func has(_ number: UInt64) -> Bool { running[number] != nil }

  /// Takes what is to be said, in its order.
  package mutating func takeResponses() -> [EtcdResponse] {
    guard !responses.isEmpty else { return [] }
    defer { responses = [] }
    return responses
  }

  // MARK: What clients do

  /// Begins a call.
  ///
  /// - Parameters:
  ///   - number: Names the call; no other of the connection had it.
  ///   - method: What is called.
  ///   - credential: What the call has shown, if the client did not leave that to the connection.
  ///   - timeout: How long the client will wait, if it said so.
  ///   - needsLeader: The call ends when the cluster has had no leader for a while.
  ///   - now: The moment of the turn.
  package mutating func begin(
    _ number: UInt64,
    _ method: EtcdMethod,
    for credential: Credential?,
    timeout: Duration? = nil,
    needsLeader: Bool = false,
    now: Instant
  ) {
    let retryTimeout = min(timeout ?? Self.retryTimeout, Self.maxRetryTimeout)
    running[number] = ActiveCall(
      call: method.call,
      retryTimeout: retryTimeout,
      needsLeader: needsLeader,
      credential: credential,
      isClientStreaming: method == .watch || method == .keepLeaseAlive
    )
    if needsLeader { nextDeadline = min(nextDeadline, now.advanced(by: Self.leaderCheckInterval)) }
  }

  /// Takes a message of the client.
  package mutating func handle(
    message: borrowing Span<UInt8>,
    of number: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    withCall(on: number, &context, &output) { (current, turn) throws(EtcdError) in
      guard current.isClientStreaming || !current.hasMessage else { return }
      current.hasMessage = true
      try current.call.handle(message: message, &turn)
    }
  }

  /// The client has said everything.
  package mutating func finish(
    _ number: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    // Of a call of one message nothing more is expected.
    guard running[number]?.isComplete == false,
      var (current, turn) = beginTurn(number, context, &output)
    else { return }
    current.call.finish(&turn)
    // A call that never says what it wants would be open for ever.
    let failure =
      current.hasMessage ? nil : EtcdError(.internalError, "grpc: the request has no message")
    endTurn(number, &current, &turn, &context, &output, failure)
  }

  /// The client wants no answer any more.
  package mutating func cancel(
    _ number: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    guard var (current, turn) = beginTurn(number, context, &output) else { return }
    turn.end()
    current.call.abandon(&turn)
    endTurn(number, &current, &turn, &context, &output)
    // Nobody is left to hear that it is over.
    responses.removeAll { if case .end(number, _) = $0 { true } else { false } }
  }

  /// The client is gone, and no call has anybody to answer to.
  package mutating func cancelAll(_ context: inout CodecContext, _ output: inout CodecOutput) {
    for number in running.keys.sorted() { cancel(number, &context, &output) }
    identities.closeSession(&output)
  }

  // MARK: What the node says

  /// Takes the reply to a request of one of the calls.
  package mutating func reply(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    identities.didReply(to: correlation)
    let number = correlation >> 16
    guard number != 0 else {
      identities.handleReply(reply, to: correlation, now: context.now)
      return nextDeadline = min(nextDeadline, identities.renewsAt)
    }
    withCall(on: number, &context, &output) { (current, turn) throws(EtcdError) in
      try current.call.handleReply(reply, to: Int(correlation & 0xFFFF), &turn)
    }
  }

  /// Takes news of watches, which may belong to several calls.
  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    if case .watch(let news)? = try? Event(decodingAll: event) {
      let news = EncodedWatchEvent(news)
      for watch in news.event.watches {
        withCall(on: watch >> 32, &context, &output) { (current, turn) throws(EtcdError) in
          try current.call.handleEvent(news, of: UInt32(truncatingIfNeeded: watch), &turn)
        }
      }
    }
    responses.append(.eventsSent(byteCount: event.count))
  }

  /// Takes note that ``nextDeadline`` has come.
  package mutating func tick(_ context: inout CodecContext, _ output: inout CodecOutput) {
    let now = context.now
    leaderlessSince = context.node.hasLeader ? nil : leaderlessSince ?? now
    let isLeaderless =
      leaderlessSince.map { now >= $0.advanced(by: Self.leaderlessTimeout) } ?? false
    identities.renew(now: now, &output)
    nextDeadline = identities.renewsAt
    for number in running.keys.sorted() {
      guard let current = running[number] else { continue }
      if current.needsLeader, isLeaderless {
        guard var (current, turn) = beginTurn(number, context, &output) else { continue }
        endTurn(number, &current, &turn, &context, &output, .noLeader)
      } else if current.call.wakesAt <= now {
        withCall(on: number, &context, &output) { (current, turn) throws(EtcdError) in
          current.call.wake(&turn)
        }
      } else {
        nextDeadline = min(nextDeadline, current.call.wakesAt)
      }
      if current.needsLeader {
        nextDeadline = min(nextDeadline, now.advanced(by: Self.leaderCheckInterval))
      }
    }
  }

  // MARK: A call at work

  /// Lets a call work; what it throws ends it.
  private mutating func withCall(
    on number: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput,
    _ body: (inout ActiveCall, inout EtcdTurn) throws(EtcdError) -> Void
  ) {
    guard var (current, turn) = beginTurn(number, context, &output) else { return }
    do throws(EtcdError) {
      try body(&current, &turn)
      endTurn(number, &current, &turn, &context, &output)
    } catch {
      endTurn(number, &current, &turn, &context, &output, error)
    }
  }

  /// Takes out a call, with what it works with; nothing is copied.
  private mutating func beginTurn(
    _ number: UInt64,
    _ context: CodecContext,
    _ output: inout CodecOutput
  ) -> (ActiveCall, EtcdTurn)? {
    guard let current = running.removeValue(forKey: number) else { return nil }
    var turn = EtcdTurn(context, call: number, retryTimeout: current.retryTimeout)
    swap(&turn.output, &output)
    swap(&turn.identities, &identities)
    swap(&turn.responses, &responses)
    turn.output.credential = current.credential
    return (current, turn)
  }

  private mutating func endTurn(
    _ number: UInt64,
    _ current: inout ActiveCall,
    _ turn: inout EtcdTurn,
    _ context: inout CodecContext,
    _ output: inout CodecOutput,
    _ failure: EtcdError? = nil
  ) {
    if failure != nil { current.call.abandon(&turn) }
    swap(&turn.output, &output)
    swap(&turn.identities, &identities)
    swap(&turn.responses, &responses)
    context = turn.context
    let isOver = turn.isFinished || failure != nil
    let held = isOver ? 0 : current.call.heldByteCount
    heldByteCount += held - current.heldByteCount
    current.heldByteCount = held
    if isOver {
      if !turn.hasResponded { responses.append(.end(call: number, failure)) }
    } else {
      nextDeadline = min(nextDeadline, current.call.wakesAt)
      running[number] = current
    }
  }
}

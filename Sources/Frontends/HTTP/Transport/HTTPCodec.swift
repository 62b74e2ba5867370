package import RoostBase
package import RoostCodec
import RoostWire

/// The codec for an HTTP/1.1 connection.
///
/// The next request isn't parsed until the current response is complete, so pipelined requests
/// execute in order.
package struct HTTPCodec: ConnectionCodec {
  private let configuration: HTTPConfiguration
  private var parser: HTTPParser
  private var exchange: (any HTTPExchange)?
  private var head = HTTPHead()
  /// The current request's credential, or `nil` to use the connection's credential.
  private var credential: Credential?
  private var responseState = HTTPTurn.ResponseState.complete
  /// The number of requests received, which is also the ID of the current exchange.
  private var requestCount: UInt64 = 0
  /// Whether the codec has stopped reading requests.
  private var isClosed = false
  /// Whether input is being discarded because a partially read request was rejected.
  ///
  /// Closing immediately would reset the connection, and the client could lose the error response
  /// before reading it.
  private var isDraining = false
  package private(set) var nextDeadline = Instant.distantFuture

  package init(_ configuration: HTTPConfiguration) {
    self.configuration = configuration
    parser = HTTPParser(configuration)
  }

  package var heldByteCount: Int { parser.heldByteCount + (exchange?.heldByteCount ?? 0) }

  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    let (head, text) =
      switch reason {
      case .tooManyConnections: ("503 Service Unavailable\r\nRetry-After: 1", "")
      case .tlsRequired: ("400 Bad Request", "this node requires TLS: use https://\n")
      }
    let length = text.utf8.count
    return Array(
      "HTTP/1.1 \(head)\r\nContent-Length: \(length)\r\nConnection: close\r\n\r\n\(text)".utf8
    )
  }

  package var isPaused: Bool { exchange != nil || isClosed }

  // MARK: Requests

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    if isDraining { return input.count }
    var offset = 0
    while exchange == nil, !isClosed, !isDraining {
      do throws(HTTPError) {
        guard let request = try parser.next(in: input, from: &offset) else { break }
        begin(request, &context, &outbox, &output)
      } catch {
        reject(error, &outbox, now: context.now)
        return input.count
      }
    }
    guard exchange == nil, !isClosed else { return offset }
    if parser.needsContinue {
      parser.markContinueSent()
      outbox.append { $0 += "HTTP/1.1 100 Continue\r\n\r\n".utf8 }
    }
    let hasPartialRequest = parser.hasPartialRequest || offset < input.count
    updateReadDeadline(hasPartialRequest: hasPartialRequest, now: context.now)
    return offset
  }

  /// Starts the read timeout if a request is partially received, or the idle timeout otherwise.
  private mutating func updateReadDeadline(hasPartialRequest: Bool, now: Instant) {
    if hasPartialRequest != isReceivingRequest || nextDeadline == .distantFuture {
      nextDeadline = now.advanced(
        by: hasPartialRequest ? configuration.requestReadTimeout : configuration.idleTimeout
      )
    }
    isReceivingRequest = hasPartialRequest
  }

  private var isReceivingRequest = false

  /// Rejects a partially read request and discards further input, which can't be framed reliably.
  private mutating func reject(
    _ error: HTTPError,
    _ outbox: inout Outbox,
    now: Instant
  ) {
    outbox.append { HTTPResponse(error).encode(into: &$0, isPersistent: false) }
    isDraining = true
    nextDeadline = now.advanced(by: .seconds(1))
  }

  private mutating func closeConnection(_ output: inout CodecOutput) {
    isClosed = true
    exchange = nil
    nextDeadline = .distantFuture
    output.shouldClose = true
  }

  // MARK: Exchanges

  private mutating func begin(
    _ request: HTTPRequest,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    head = request.head
    credential = head.token.map { Credential(token: $0) }
    responseState = .waiting
    requestCount += 1
    do throws(HTTPError) {
      exchange = try HTTPRouter.exchange(for: request, routes: configuration.routes)
    } catch {
      exchange = StaticResponse(response: HTTPResponse(error))
    }
    nextDeadline = context.now.advanced(by: configuration.retryTimeout).advanced(by: .seconds(5))
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.begin(&turn)
    }
  }

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    // Ignore late replies to earlier exchanges.
    guard correlationID >> 16 == requestCount else { return }
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.handleReply(reply, to: Int(correlationID & 0xFFFF), &turn)
    }
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.handle(event: event, forSession: session, &turn)
    }
  }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    guard exchange != nil else { return }
    var outbox = Outbox()
    var turn = beginTurn(context, &outbox, &output)
    exchange?.cancel(&turn)
    exchange = nil
    swap(&turn.output, &output)
    context = turn.context
  }

  package mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    guard context.now >= nextDeadline, !isClosed else { return }
    guard exchange != nil else {
      if isReceivingRequest, !isDraining {
        let error = HTTPError(.requestTimeout, "timed out reading the request")
        reject(error, &outbox, now: context.now)
      } else {
        closeConnection(&output)
      }
      return
    }
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.handleTimer(&turn)
    }
  }

  /// Calls `body` with the current exchange, if any, and converts a thrown error to a response.
  private mutating func withExchange(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput,
    _ body: (inout any HTTPExchange, inout HTTPTurn) throws(HTTPError) -> Void
  ) {
    guard var current = exchange.take() else { return }
    var turn = beginTurn(context, &outbox, &output)
    do throws(HTTPError) {
      try body(&current, &turn)
    } catch {
      fail(error, &turn)
    }
    exchange = current
    endTurn(&turn, &context, &outbox, &output)
  }

  /// Creates a turn, moving the output buffers into it to avoid copying them.
  private func beginTurn(
    _ context: CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) -> HTTPTurn {
    var turn = HTTPTurn(
      context,
      configuration,
      head,
      exchangeID: requestCount,
      responseState: responseState
    )
    turn.timerDeadline = nextDeadline
    swap(&turn.outbox, &outbox)
    swap(&turn.output, &output)
    turn.output.credential = credential
    return turn
  }

  private mutating func endTurn(
    _ turn: inout HTTPTurn,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    swap(&turn.outbox, &outbox)
    swap(&turn.output, &output)
    context = turn.context
    let wasStreaming = responseState == .streaming
    responseState = turn.responseState
    nextDeadline = turn.timerDeadline
    guard responseState == .complete else { return }
    exchange = nil
    isReceivingRequest = false
    nextDeadline = context.now.advanced(by: configuration.idleTimeout)
    if wasStreaming || !head.isPersistent { closeConnection(&output) }
  }

  private func fail(_ error: HTTPError, _ turn: inout HTTPTurn) {
    switch turn.responseState {
    case .waiting: turn.respond(HTTPResponse(error))
    // The 200 status has already been sent, so the only way to signal an error is to end the
    // stream.
    case .streaming: turn.endEventStream()
    case .chunking: turn.endJSONStream()
    case .complete: break
    }
  }
}

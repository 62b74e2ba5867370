package import RoostBase
package import RoostCodec
import RoostWire

/// HTTP/1.1 on one connection.
///
/// Requests are answered one after another: the next one is parsed when the response to the one before is complete, so
/// that a client which sends several at once finds them done in their order.
package struct HTTPCodec: ConnectionCodec {
  private let settings: HTTPConfiguration
  private var parser: HTTPParser
  private var exchange: (any HTTPExchange)?
  private var head = HTTPHead()
  /// For whom the exchange asks; nil: for whom the connection itself has shown.
  private var credential: Credential?
  private var progress = HTTPTurn.Progress.complete
  /// How many requests have come.
  private var count: UInt64 = 0
  /// No request is read any more.
  private var isClosed = false
  /// A request was refused before it was read to its end; what still comes is passed over.
  ///
  /// To close at once would make the client's system throw away the response before the client has seen it.
  private var isDraining = false
  package private(set) var nextDeadline = Instant.distantFuture

  package init(_ settings: HTTPConfiguration) {
    self.settings = settings
    parser = HTTPParser(settings)
  }

  package var heldByteCount: Int { parser.heldByteCount + (exchange?.heldByteCount ?? 0) }

  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    let (head, text) =
      switch reason {
      case .tooManyConnections: ("503 Service Unavailable\r\nRetry-After: 1", "")
      case .tlsRequired: ("400 Bad Request", "this node takes TLS alone: use https://\n")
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
    var place = 0
    while exchange == nil, !isClosed, !isDraining {
      do throws(HTTPError) {
        guard let request = try parser.next(in: input, from: &place) else { break }
        begin(request, &context, &outbox, &output)
      } catch {
        reject(error, &outbox, now: context.now)
        return input.count
      }
    }
    guard exchange == nil, !isClosed else { return place }
    if parser.needsContinue {
      parser.didContinue()
      outbox.append { $0 += "HTTP/1.1 100 Continue\r\n\r\n".utf8 }
    }
    let isInside = parser.hasPartialRequest || place < input.count
    updateReadDeadline(isInside: isInside, now: context.now)
    return place
  }

  /// Sets the deadline by which a request must be complete, or by which another one must begin.
  private mutating func updateReadDeadline(isInside: Bool, now: Instant) {
    if isInside != isReceivingRequest || nextDeadline == .distantFuture {
      nextDeadline = now.advanced(by: isInside ? settings.requestReadTimeout : settings.idleTimeout)
    }
    isReceivingRequest = isInside
  }

  /// Whether a part of a request has come.
  private var isReceivingRequest = false

  /// Answers a request that was not read to its end; nothing behind it can be trusted.
  private mutating func reject(
    _ refusal: HTTPError,
    _ outbox: inout Outbox,
    now: Instant
  ) {
    outbox.append { HTTPResponse(refusal).encode(into: &$0, isPersistent: false) }
    isDraining = true
    nextDeadline = now.advanced(by: .seconds(1))
  }

  private mutating func end(_ output: inout CodecOutput) {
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
    progress = .waiting
    count += 1
    do throws(HTTPError) {
      exchange = try HTTPRouter.exchange(for: request, routes: settings.routes)
    } catch {
      exchange = StaticResponse(response: HTTPResponse(error))
    }
    nextDeadline = context.now.advanced(by: settings.retryTimeout).advanced(by: .seconds(5))
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.begin(&turn)
    }
  }

  package mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    // A reply that comes after its exchange has ended is nobody's.
    guard correlation >> 16 == count else { return }
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.handleReply(reply, to: Int(correlation & 0xFFFF), &turn)
    }
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    about session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.handle(event: event, about: session, &turn)
    }
  }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    guard exchange != nil else { return }
    var outbox = Outbox()
    var turn = beginTurn(context, &outbox, &output)
    exchange?.abandon(&turn)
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
        let refusal = HTTPError(.requestTimeout, "the request did not arrive in time")
        reject(refusal, &outbox, now: context.now)
      } else {
        end(&output)
      }
      return
    }
    withExchange(&context, &outbox, &output) { (exchange, turn) throws(HTTPError) in
      try exchange.wake(&turn)
    }
  }

  /// Lets the exchange work, if there is one; what it throws becomes its response.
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

  /// Moves what an exchange works with into one value; nothing is copied.
  private func beginTurn(
    _ context: CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) -> HTTPTurn {
    var turn = HTTPTurn(context, settings, head, number: count, progress: progress)
    turn.wakeAt = nextDeadline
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
    let wasStreaming = progress == .streaming
    progress = turn.progress
    nextDeadline = turn.wakeAt
    guard progress == .complete else { return }
    exchange = nil
    isReceivingRequest = false
    nextDeadline = context.now.advanced(by: settings.idleTimeout)
    if wasStreaming || !head.isPersistent { end(&output) }
  }

  private func fail(_ refusal: HTTPError, _ turn: inout HTTPTurn) {
    switch turn.progress {
    case .waiting: turn.respond(HTTPResponse(refusal))
    // The head has said that all is well; that the stream ends is all that can still be said.
    case .streaming: turn.endEvents()
    case .chunking: turn.endValues()
    case .complete: break
    }
  }
}

package import RoostBase
package import RoostCodec
package import RoostWire

/// The codec for an HTTP/1.1 connection.
///
/// The next request isn't parsed until the current response is complete, so pipelined requests
/// execute in order.
package struct HTTPCodec: ConnectionCodec {
  private let configuration: HTTPConfiguration
  private let hostValidator: HostValidator
  private var parser: HTTPParser
  private var exchange: (any HTTPExchange)?
  /// The memory of the decoded request body, which the exchange may keep.
  private var decodedBodyByteCount = 0
  private var head = HTTPHead()
  /// The current request's credential, or `nil` to use the connection's credential.
  private var credential: Credential?
  private var responseState = HTTPScope.ResponseState.complete
  /// The number of requests received, which is also the ID of the current exchange.
  private var requestCount: UInt64 = 0
  private var unsentBody = HTTPBodyQueue()
  /// Whether the current request's head is waiting for an authentication decision.
  private var isAwaitingGate = false
  /// Whether the codec has stopped reading requests.
  private var isClosed = false
  /// The latest time until which input is discarded after a partially read request was rejected.
  ///
  /// Closing immediately would reset the connection, and the client could lose the error response
  /// before reading it.
  private var drainDeadline: Instant?
  package private(set) var nextDeadline = Instant.distantFuture

  package init(_ configuration: HTTPConfiguration) {
    self.configuration = configuration
    hostValidator = HostValidator(configuration)
    parser = HTTPParser(configuration)
  }

  package var heldByteCount: Int {
    parser.heldByteCount + unsentBody.heldByteCount
      + (exchange.map { $0.heldByteCount + decodedBodyByteCount } ?? 0)
  }

  /// The memory of the last head, and of the keys and ranges that its exchange derives from it.
  package var retainedByteCount: Int { 4 * parser.headByteCount }

  package var hasPendingWork: Bool { !unsentBody.isEmpty || exchange?.hasPendingWork == true }

  package func mustLeave(_ state: ServiceState) -> Bool { exchange?.mustLeave(state) == true }

  package static var servesProbes: Bool { true }

  package static func rejectionResponse(_ reason: RejectionReason) -> [UInt8] {
    let response = HTTPResponse(HTTPError(reason))
    var bytes: [UInt8] = []
    response.encodeFixedLength(into: &bytes, isPersistent: false)
    // The body is too short to have fragments that still need escaping.
    return bytes + response.body.fragments.flatMap(\.bytes)
  }

  package var isPaused: Bool {
    exchange != nil || isClosed || isAwaitingGate || !unsentBody.isEmpty
  }

  // MARK: Requests

  package mutating func parse(
    _ input: borrowing Span<UInt8>,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) -> Int {
    var offset = 0
    while !isPaused, drainDeadline == nil {
      // A request that has passed the gate may complete, because its input is already consumed.
      guard parser.hasPartialRequest || !context.budget.isExhausted && !outbox.isFull else {
        return offset
      }
      do throws(HTTPError) {
        guard let event = try parser.next(in: input, from: &offset, budget: &context.budget) else {
          break
        }
        switch event {
        case .head(let parsedHead):
          head = parsedHead
          if context.gate.isMissingCertificate { try restrictToProbe(on: context.node) }
          try hostValidator.validate(head, on: context.node, isEncrypted: context.isEncrypted)
          credential = head.token.map { Credential(token: $0) }
          admit(&context, &outbox, &output)
        case .request(let request): begin(request, &context, &outbox, &output)
        }
      } catch {
        reject(HTTPResponse(error), &context, &outbox)
      }
    }
    if let drainDeadline {
      nextDeadline = min(drainDeadline, context.now.advanced(by: .seconds(1)))
      return input.count
    }
    guard !isPaused else { return offset }
    if parser.needsContinue {
      parser.markContinueSent()
      outbox.append { $0 += "HTTP/1.1 100 Continue\r\n\r\n".utf8 }
    }
    let hasPartialRequest = parser.hasPartialRequest || offset < input.count
    updateReadDeadline(hasPartialRequest: hasPartialRequest, now: context.now)
    return offset
  }

  /// Limits a client that lacks a required certificate to one liveness or readiness probe.
  private mutating func restrictToProbe(on node: NodeInfo) throws(HTTPError) {
    guard HTTPRouter.isServedWithoutCertificate(head) else {
      // A member that has never been current may have yet to load the users from its leader.
      if node.service == .serving, node.lagNanoseconds == .max { throw HTTPError(Failure(.busy)) }
      throw HTTPError(RejectionReason.missingCertificate(in: node.service))
    }
    head.isPersistent = false
  }

  /// Passes the current request's head through the authentication gate.
  private mutating func admit(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    isAwaitingGate = false
    var bodyByteLimit = configuration.publicBodyByteLimit
    switch HTTPRouter.access(for: head, routes: configuration.routes) {
    case .anonymous: context.gate.didServePublicRequest = true
    case .login: break
    case .authenticated(let makeRejection):
      switch context.gate.authenticate(credential) {
      case .accepted: bodyByteLimit = configuration.bodyByteLimit
      case .pending:
        isAwaitingGate = true
        return updateReadDeadline(hasPartialRequest: true, now: context.now)
      case .rejected(let failure):
        guard !head.hasBody else {
          reject(makeRejection(failure), &context, &outbox)
          // Many clients send the entire body before they read the response.
          drainDeadline = context.now.advanced(by: configuration.requestReadTimeout)
          return
        }
        parser.discardRequest()
        return begin(StaticResponse(response: makeRejection(failure)), &context, &outbox, &output)
      }
    }
    do throws(HTTPError) {
      try parser.acceptBody(limit: bodyByteLimit)
    } catch {
      reject(HTTPResponse(error), &context, &outbox)
    }
  }

  package mutating func resume(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    if isAwaitingGate {
      admit(&context, &outbox, &output)
      // A request without a body is complete, so no more input will arrive to start it.
      let noInput: [UInt8] = []
      _ = parse(noInput.span, context: &context, outbox: &outbox, into: &output)
      return
    }
    unsentBody.flush(into: &outbox, &context.budget)
    guard exchange != nil else {
      if isClosed { return closeConnection(&output) }
      // A client that is still reading its response isn't idle.
      if drainDeadline == nil, !isReceivingRequest {
        nextDeadline = context.now.advanced(by: configuration.idleTimeout)
      }
      return
    }
    withExchange(&context, &outbox, &output) { (exchange, scope) throws(HTTPError) in
      try exchange.resume(&scope)
    }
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
    _ response: HTTPResponse,
    _ context: inout CodecContext,
    _ outbox: inout Outbox
  ) {
    outbox.append { response.encodeFixedLength(into: &$0, isPersistent: false) }
    unsentBody.append(response.body, &outbox, &context.budget)
    parser.discardRequest()
    isAwaitingGate = false
    nextDeadline = context.now.advanced(by: .seconds(1))
    drainDeadline = nextDeadline
  }

  /// Stops reading requests, and closes the connection once the last body has been written.
  private mutating func closeConnection(_ output: inout CodecOutput) {
    isClosed = true
    exchange = nil
    nextDeadline = .distantFuture
    if unsentBody.isEmpty { output.shouldClose = true }
  }

  // MARK: Exchanges

  private mutating func begin(
    _ request: HTTPRequest,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    var handler: any HTTPExchange
    do throws(HTTPError) {
      handler = try HTTPRouter.exchange(for: request, routes: configuration.routes)
      try requireService(context.node.service)
    } catch {
      handler = StaticResponse(response: HTTPResponse(error))
    }
    if head.idempotencyKey != nil {
      head.fingerprint = request.fingerprint
      context.budget.charge(bytes: request.body.count)
    }
    // Only POST bodies are parsed.
    let byteCount = head.method == .post ? request.body.count : 0
    context.budget.charge(jsonBytes: byteCount)
    // Small operations take several times their JSON, but their number is limited.
    decodedBodyByteCount = request.body.count + 4 * min(byteCount, 512 << 10)
    begin(handler, &context, &outbox, &output)
  }

  /// Refuses a change on an unavailable node.
  ///
  /// The replica refuses reads that it can't serve, and another system's API has its own errors.
  private func requireService(_ state: ServiceState) throws(HTTPError) {
    switch state {
    case .serving, .leaderless: break
    case .unavailable(let code, _, _):
      let isChange = [.put, .post, .delete].contains(head.method)
      if isChange, head.target.path(after: "/v1/") != nil { throw HTTPError(Failure(code)) }
    }
  }

  private mutating func begin(
    _ handler: any HTTPExchange,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    exchange = handler
    responseState = .waiting
    requestCount += 1
    nextDeadline = context.now.advanced(by: configuration.retryTimeout).advanced(by: .seconds(5))
    withExchange(&context, &outbox, &output) { (exchange, scope) throws(HTTPError) in
      scope.retryTimeout = Self.limit(scope.retryTimeout, ofNewRequestIn: scope.context)
      try exchange.begin(&scope)
    }
  }

  /// Returns the part of the retry timeout for which a new request waits for a leader.
  private static func limit(
    _ timeout: Duration,
    ofNewRequestIn context: borrowing CodecContext
  ) -> Duration {
    switch context.node.service {
    case .serving, .unavailable: timeout
    // A client that gives up on this node first learns neither the reason nor the outcome.
    case .leaderless:
      min(context.node.service.remainder(of: timeout, now: context.now), timeout / 2)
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
    context.budget.charge(jsonBytes: reply.count)
    withExchange(&context, &outbox, &output) { (exchange, scope) throws(HTTPError) in
      try exchange.handleReply(reply, to: Int(correlationID & 0xFFFF), &scope)
    }
  }

  package mutating func handleEvent(
    _ event: borrowing Span<UInt8>,
    forSession session: UInt64,
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    withExchange(&context, &outbox, &output) { (exchange, scope) throws(HTTPError) in
      try exchange.handle(event: event, forSession: session, &scope)
    }
  }

  package mutating func handleDisconnect(
    context: inout CodecContext,
    into output: inout CodecOutput
  ) {
    guard exchange != nil else { return }
    var outbox = Outbox()
    var scope = beginScope(context, &outbox, &output)
    exchange?.cancel(&scope)
    exchange = nil
    swap(&scope.output, &output)
    context = scope.context
  }

  package mutating func tick(
    context: inout CodecContext,
    outbox: inout Outbox,
    into output: inout CodecOutput
  ) {
    guard context.now >= nextDeadline, !isClosed else { return }
    guard exchange != nil else {
      if isReceivingRequest, drainDeadline == nil {
        let error = HTTPError(.requestTimeout, "timed out reading the request")
        reject(HTTPResponse(error), &context, &outbox)
      } else {
        closeConnection(&output)
      }
      return
    }
    withExchange(&context, &outbox, &output) { (exchange, scope) throws(HTTPError) in
      try exchange.handleTimer(&scope)
    }
  }

  /// Calls `body` with the current exchange, if any, and converts a thrown error to a response.
  private mutating func withExchange(
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput,
    _ body: (inout any HTTPExchange, inout HTTPScope) throws(HTTPError) -> Void
  ) {
    guard var current = exchange.take() else { return }
    var scope = beginScope(context, &outbox, &output)
    do throws(HTTPError) {
      try body(&current, &scope)
    } catch {
      fail(error, &scope)
    }
    exchange = current
    endScope(&scope, &context, &outbox, &output)
  }

  /// Creates a scope, moving the output buffers into it to avoid copying them.
  private mutating func beginScope(
    _ context: CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) -> HTTPScope {
    var scope = HTTPScope(
      context: context,
      configuration: configuration,
      retryTimeout: configuration.retryTimeout,
      head: head,
      exchangeID: requestCount,
      responseState: responseState
    )
    scope.timerDeadline = nextDeadline
    swap(&scope.outbox, &outbox)
    swap(&scope.output, &output)
    swap(&scope.unsentBody, &unsentBody)
    scope.output.credential = credential
    return scope
  }

  private mutating func endScope(
    _ scope: inout HTTPScope,
    _ context: inout CodecContext,
    _ outbox: inout Outbox,
    _ output: inout CodecOutput
  ) {
    swap(&scope.outbox, &outbox)
    swap(&scope.output, &output)
    swap(&scope.unsentBody, &unsentBody)
    context = scope.context
    let wasStreaming = responseState == .streaming
    responseState = scope.responseState
    nextDeadline = scope.timerDeadline
    guard responseState == .complete else { return }
    exchange = nil
    decodedBodyByteCount = 0
    isReceivingRequest = false
    nextDeadline = context.now.advanced(by: configuration.idleTimeout)
    if wasStreaming || scope.isAborted || !head.isPersistent { closeConnection(&output) }
  }

  private func fail(_ error: HTTPError, _ scope: inout HTTPScope) {
    switch scope.responseState {
    case .waiting: scope.respond(HTTPResponse(error))
    // The 200 status has already been sent, so the only way to signal an error is to end the
    // stream.
    case .streaming: scope.endEventStream()
    case .chunking: scope.endJSONStream()
    case .complete: break
    }
  }
}

extension HTTPError {
  fileprivate init(_ reason: RejectionReason) {
    switch reason {
    case .tooManyConnections:
      self.init(.tooManyConnections, "too many connections", hint: "retry on another node")
    case .unavailable(let code): self.init(Failure(code))
    case .tlsRequired: self.init(.tlsRequired, "this node requires TLS: use https://")
    case .clientCertificateRequired:
      self.init(
        .clientCertificateRequired,
        "client certificate required",
        hint: "only /livez and /readyz are served without one"
      )
    }
  }
}

extension WorkBudget {
  /// Charges for converting bytes to or from JSON.
  ///
  /// Short tokens cost far more per byte than long strings, but their number is limited.
  package mutating func charge(jsonBytes count: Int) {
    charge(bytes: 2 * count + 24 * min(count, 64 << 10))
  }
}

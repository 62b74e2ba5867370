package import RoostBase
package import RoostCodec
package import RoostWire

/// A handler for one HTTP request, which exists until the response is complete.
///
/// An exchange submits requests to the node in Roost's native protocol and handles the replies. It
/// tags each request with a step number so that it can recognize the reply. A thrown error becomes
/// the response.
package protocol HTTPExchange: Sendable {
  mutating func begin(_ scope: inout HTTPScope) throws(HTTPError)

  /// Handles the reply to the request that was submitted with `step`.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError)

  /// Handles a watch or lock event.
  mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ scope: inout HTTPScope
  ) throws(HTTPError)

  /// Handles the expiration of ``HTTPScope/timerDeadline``.
  mutating func handleTimer(_ scope: inout HTTPScope) throws(HTTPError)

  /// Whether ``resume(_:)`` would make progress, given budget and outbox space.
  var hasPendingWork: Bool { get }

  /// Continues the work that was deferred because of the budget, a full outbox, or a pending
  /// authentication decision.
  mutating func resume(_ scope: inout HTTPScope) throws(HTTPError)

  /// Cancels outstanding work after the client disconnects.
  mutating func cancel(_ scope: inout HTTPScope)

  var heldByteCount: Int { get }

  /// See ``ConnectionCodec/mustLeave(_:)``.
  func mustLeave(_ state: ServiceState) -> Bool
}

extension HTTPExchange {
  package mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {}

  package mutating func handleTimer(_ scope: inout HTTPScope) throws(HTTPError) {
    throw .responseTimedOut
  }

  package var hasPendingWork: Bool { false }

  package mutating func resume(_ scope: inout HTTPScope) throws(HTTPError) {}

  package mutating func cancel(_ scope: inout HTTPScope) {}

  package var heldByteCount: Int { 0 }

  package func mustLeave(_ state: ServiceState) -> Bool { false }
}

/// The context that an exchange uses during a callback to submit requests and write its response.
package struct HTTPScope: Sendable {
  package enum ResponseState: Equatable, Sendable {
    case waiting
    /// The head has been sent, and the body ends when the connection closes.
    case streaming
    /// The head has been sent, and the body is chunked, so the connection can be reused.
    case chunking
    case complete
  }

  package var context: CodecContext
  package var output = CodecOutput()
  package var outbox = Outbox()
  var unsentBody = HTTPBodyQueue()
  let configuration: HTTPConfiguration
  /// The time for which the server retries the requests that are submitted in this scope.
  var retryTimeout: Duration
  let head: HTTPHead
  /// The exchange's ID within the connection, used to detect late replies to earlier exchanges.
  package let exchangeID: UInt64

  package private(set) var responseState: ResponseState
  /// Whether the response ended without its final chunk, so that the connection must close.
  private(set) var isAborted = false
  /// The time at which the codec calls the exchange's `handleTimer(_:)` method.
  package var timerDeadline = Instant.distantFuture

  // MARK: Submitting requests

  private func correlationID(_ step: Int) -> UInt64 { exchangeID << 16 | UInt64(step) }

  /// Submits a request without a body, such as a node or cluster status request.
  mutating func submit(_ kind: FrameKind, step: Int = 0) {
    output.appendRequest(kind, correlationID: correlationID(step)) { _ in }
  }

  mutating func submit(
    _ query: Query,
    _ level: ReadLevel = .linearizable,
    step: Int = 0,
    retryTimeout: Duration? = nil
  ) {
    let timeout = retryTimeout ?? self.retryTimeout
    output.appendQuery(query, level, correlationID: correlationID(step), retryTimeout: timeout)
  }

  /// Submits a command, using `identity` to ensure that it applies at most once across retries.
  mutating func submit(_ command: Command, as identity: RequestIdentity, step: Int = 0) {
    output.appendRequest(
      .request,
      correlationID: correlationID(step),
      retryTimeout: retryTimeout
    ) {
      bytes in
      Request(identity, command).encode(into: &bytes)
    }
  }

  mutating func submit(_ watch: WatchRequest, step: Int = 0) {
    output.appendRequest(
      .watch,
      correlationID: correlationID(step),
      retryTimeout: retryTimeout
    ) {
      bytes in
      watch.encode(into: &bytes)
    }
  }

  // MARK: Writing responses

  /// Whether an exchange may produce more of a large response in this call.
  package var canProduce: Bool {
    unsentBody.isEmpty && !outbox.isFull && !context.budget.isExhausted
  }

  /// Whether the node is so far behind that its clients should look for a better one.
  var isNodeStale: Bool { context.node.lagNanoseconds > ServiceState.maxLagNanoseconds }

  package mutating func respond(_ response: HTTPResponse) {
    precondition(responseState == .waiting, "response has already started")
    responseState = .complete
    var response = response
    if isNodeStale { response.headers.append(.init("Roost-Stale", "true")) }
    outbox.append { [head] bytes in
      response.encodeFixedLength(into: &bytes, isPersistent: head.isPersistent)
    }
    if head.method != .head { unsentBody.append(response.body, &outbox, &context.budget) }
  }

  /// Starts a stream of server-sent events.
  mutating func beginEventStream() {
    precondition(responseState == .waiting, "response has already started")
    responseState = .streaming
    outbox.append { HTTPResponse(type: "text/event-stream").encodeStream(into: &$0) }
  }

  /// Appends bytes to the body of a streaming response.
  mutating func send(_ body: HTTPBody) {
    precondition(responseState == .streaming, "no streaming response is in progress")
    unsentBody.append(body, &outbox, &context.budget)
  }

  /// Starts a stream of newline-delimited JSON values.
  package mutating func beginJSONStream() {
    precondition(responseState == .waiting, "response has already started")
    responseState = head.isHTTP10 ? .streaming : .chunking
    outbox.append { [head] bytes in
      let response = HTTPResponse(type: "application/json")
      if head.isHTTP10 {
        response.encodeStream(into: &bytes)
      } else {
        response.encodeChunked(into: &bytes, isPersistent: head.isPersistent)
      }
    }
  }

  /// Appends encoded JSON to a stream started by `beginJSONStream()`.
  package mutating func send(encodedJSON bytes: [UInt8]) {
    guard !bytes.isEmpty else { return }
    beginChunk(byteCount: bytes.count)
    continueChunk(with: bytes, isLast: true)
  }

  /// Starts a chunk of a JSON stream, whose bytes must follow before anything else is sent.
  package mutating func beginChunk(byteCount: Int) {
    guard responseState == .chunking else { return }
    outbox.append { $0 += "\(String(byteCount, radix: 16))\r\n".utf8 }
  }

  /// Appends encoded JSON to the chunk that ``beginChunk(byteCount:)`` started.
  package mutating func continueChunk(with bytes: [UInt8], isLast: Bool) {
    guard responseState == .chunking else { return send(HTTPBody(bytes)) }
    outbox.append { output in
      output += bytes
      if isLast { output += "\r\n".utf8 }
    }
  }

  /// Appends JSON of any size to a stream started by `beginJSONStream()`.
  ///
  /// The body is queued, so wait for ``canProduce`` before writing to the stream in any other way.
  mutating func send(json body: HTTPBody) {
    guard responseState == .chunking else { return send(body) }
    let size = HTTPBody(Array("\(String(body.byteCount, radix: 16))\r\n".utf8))
    for part in [size, body, HTTPBody(Array("\r\n".utf8))] {
      unsentBody.append(part, &outbox, &context.budget)
    }
  }

  /// Closes the connection in the middle of a response, so that the client sees it as truncated.
  package mutating func abort() {
    responseState = .complete
    isAborted = true
  }

  /// Ends a stream started by `beginJSONStream()`.
  package mutating func endJSONStream() {
    guard responseState == .chunking else { return endEventStream() }
    responseState = .complete
    outbox.append { $0 += "0\r\n\r\n".utf8 }
  }

  /// Ends a streaming response, which closes the connection.
  mutating func endEventStream() {
    precondition(responseState == .streaming, "no streaming response is in progress")
    responseState = .complete
  }
}

extension Reply {
  /// Decodes a reply, throwing an `HTTPError` if it is malformed or reports a failure.
  init(_ bytes: borrowing Span<UInt8>) throws(HTTPError) {
    guard let reply = try? Reply(decodingAll: bytes) else {
      throw HTTPError(.internalError, "failed to decode the node's reply")
    }
    if case .failure(let failure) = reply { throw HTTPError(failure) }
    self = reply
  }
}

extension HTTPError {
  package static var responseTimedOut: HTTPError {
    HTTPError(sharing: .timedOut, "request timed out but may still take effect")
  }

  /// The error for a reply whose type doesn't match the request.
  static var unexpectedReply: HTTPError {
    HTTPError(.internalError, "unexpected reply type from the node")
  }
}

/// An exchange that immediately sends a fixed response.
package struct StaticResponse: HTTPExchange {
  private let response: HTTPResponse

  package init(response: HTTPResponse) { self.response = response }

  package func begin(_ scope: inout HTTPScope) { scope.respond(response) }

  package func handleReply(_ reply: borrowing Span<UInt8>, to step: Int, _ scope: inout HTTPScope) {
  }
}

/// An exchange that submits one request and converts its reply to a response.
struct UnaryExchange: HTTPExchange {
  let submitRequest: @Sendable (inout HTTPScope) throws(HTTPError) -> Void
  let makeResponse: @Sendable (Reply) throws(HTTPError) -> HTTPResponse

  func begin(_ scope: inout HTTPScope) throws(HTTPError) { try submitRequest(&scope) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    scope.respond(try makeResponse(try Reply(reply)))
  }
}

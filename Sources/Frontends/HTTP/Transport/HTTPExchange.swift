package import RoostBase
package import RoostCodec
import RoostWire

/// A request of a client from its arrival until its response is complete.
///
/// It asks the node what it must know and hears the replies; it may ask again because of a reply. What it throws
/// becomes the response.
package protocol HTTPExchange: Sendable {
  mutating func begin(_ turn: inout HTTPTurn) throws(HTTPError)

  /// Takes the reply to the question that was asked as `step`.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError)

  /// Takes news of a watch, or of the locks of a session.
  mutating func handle(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError)

  /// Takes note that ``HTTPTurn/wakeAt`` has come.
  mutating func wake(_ turn: inout HTTPTurn) throws(HTTPError)

  /// The client is gone: what was begun for it ends.
  mutating func abandon(_ turn: inout HTTPTurn)

  var heldByteCount: Int { get }
}

extension HTTPExchange {
  package mutating func handle(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {}

  package mutating func wake(_ turn: inout HTTPTurn) throws(HTTPError) { throw .responseTimedOut }

  package mutating func abandon(_ turn: inout HTTPTurn) {}

  package var heldByteCount: Int { 0 }
}

/// What an exchange can see and do while it is called.
package struct HTTPTurn: Sendable {
  /// How the response goes on.
  package enum Progress: Equatable, Sendable {
    case waiting
    /// Its head was sent, and its body ends with the connection.
    case streaming
    /// Its head was sent, and its body comes in chunks, after which the connection may go on.
    case chunking
    case complete
  }

  package var context: CodecContext
  package var output: CodecOutput
  package var outbox: Outbox
  let settings: HTTPConfiguration
  let head: HTTPHead
  /// Names the exchange among those of the connection, so that a late reply is not taken for another's.
  package let number: UInt64

  package private(set) var progress: Progress
  /// When the exchange wants to be called though nothing has come.
  package var wakeAt = Instant.distantFuture

  init(
    _ context: CodecContext,
    _ settings: HTTPConfiguration,
    _ head: HTTPHead,
    number: UInt64,
    progress: Progress
  ) {
    self.context = context
    self.settings = settings
    self.head = head
    self.number = number
    self.progress = progress
    output = CodecOutput()
    outbox = Outbox()
  }

  // MARK: Questions

  private func correlationID(_ step: Int) -> UInt64 { number << 16 | UInt64(step) }

  /// Asks the node for its status, or for that of the cluster.
  mutating func submit(_ kind: FrameKind, step: Int = 0) {
    output.appendRequest(kind, correlationID: correlationID(step)) { _ in }
  }

  mutating func submit(
    _ query: Query,
    _ level: ReadLevel = .linearizable,
    step: Int = 0,
    retryTimeout: Duration? = nil
  ) {
    output.appendRequest(
      .query,
      correlationID: correlationID(step),
      retryTimeout: retryTimeout ?? settings.retryTimeout
    ) { bytes in
      bytes.append(level.rawValue)
      query.encode(into: &bytes)
    }
  }

  /// Asks for a change under an identity, so that it takes effect at most once however often it is sent.
  mutating func submit(_ command: Command, as identity: RequestIdentity, step: Int = 0) {
    output.appendRequest(
      .request,
      correlationID: correlationID(step),
      retryTimeout: settings.retryTimeout
    ) {
      bytes in
      Request(identity, command).encode(into: &bytes)
    }
  }

  mutating func submit(_ watch: WatchRequest, step: Int = 0) {
    output.appendRequest(
      .watch,
      correlationID: correlationID(step),
      retryTimeout: settings.retryTimeout
    ) {
      bytes in
      watch.encode(into: &bytes)
    }
  }

  // MARK: Answers

  package mutating func respond(_ response: HTTPResponse) {
    precondition(progress == .waiting, "a request has one response")
    progress = .complete
    outbox.append { [head] bytes in
      response.encode(
        into: &bytes,
        isPersistent: head.isPersistent,
        withoutBody: head.method == .head
      )
    }
  }

  /// Begins a response of events, as browsers read them with `EventSource`.
  mutating func beginEvents() {
    precondition(progress == .waiting, "a request has one response")
    progress = .streaming
    outbox.append { HTTPResponse(type: "text/event-stream").encodeStream(into: &$0) }
  }

  /// Appends to the body of a response that has begun.
  mutating func send(_ body: (inout [UInt8]) -> Void) {
    precondition(progress == .streaming, "the response has begun")
    outbox.append(body)
  }

  /// Begins a response of JSON values that come one by one, each on a line.
  package mutating func beginValues() {
    precondition(progress == .waiting, "a request has one response")
    progress = head.isHTTP10 ? .streaming : .chunking
    outbox.append { [head] bytes in
      let response = HTTPResponse(type: "application/json")
      if head.isHTTP10 {
        response.encodeStream(into: &bytes)
      } else {
        response.encodeChunked(into: &bytes, isPersistent: head.isPersistent)
      }
    }
  }

  /// Sends one value of a response that has begun so.
  package mutating func send(_ json: JSON) {
    let line = json.encoded() + [10]
    guard progress == .chunking else { return send { $0 += line } }
    outbox.append { $0 += "\(String(line.count, radix: 16))\r\n".utf8 + line + "\r\n".utf8 }
  }

  /// Ends a response of values.
  package mutating func endValues() {
    guard progress == .chunking else { return endEvents() }
    progress = .complete
    outbox.append { $0 += "0\r\n\r\n".utf8 }
  }

  /// Ends a response that has begun, and the connection with it.
  mutating func endEvents() {
    precondition(progress == .streaming, "the response has begun")
    progress = .complete
  }
}

extension Reply {
  /// Reads a reply; a failure is thrown as the client shall see it.
  init(_ bytes: borrowing Span<UInt8>) throws(HTTPError) {
    guard let reply = try? Reply(decodingAll: bytes) else {
      var refusal = HTTPError(.internalError, "the node's answer can't be read")
      refusal.isOutcomeUnknown = true
      throw refusal
    }
    if case .failure(let failure) = reply { throw HTTPError(failure) }
    self = reply
  }
}

extension HTTPError {
  package static var responseTimedOut: HTTPError {
    var refusal = HTTPError(.timedOut, "no answer in time; the request may still take effect")
    refusal.isOutcomeUnknown = true
    return refusal
  }

  /// The node answered something else than was asked.
  static var unexpectedReply: HTTPError {
    var refusal = HTTPError(.internalError, "the node answered something else than was asked")
    refusal.isOutcomeUnknown = true
    return refusal
  }
}

/// An exchange whose response is known at once.
package struct StaticResponse: HTTPExchange {
  private let response: HTTPResponse

  package init(response: HTTPResponse) { self.response = response }

  package func begin(_ turn: inout HTTPTurn) { turn.respond(response) }

  package func handleReply(_ reply: borrowing Span<UInt8>, to step: Int, _ turn: inout HTTPTurn) {}
}

/// An exchange of one question and its reply; most paths need no more.
struct UnaryExchange: HTTPExchange {
  let ask: @Sendable (inout HTTPTurn) throws(HTTPError) -> Void
  let answer: @Sendable (Reply) throws(HTTPError) -> HTTPResponse

  func begin(_ turn: inout HTTPTurn) throws(HTTPError) { try ask(&turn) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    turn.respond(try answer(try Reply(reply)))
  }
}

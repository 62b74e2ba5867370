import RoostBase
import RoostCodec
import RoostHTTP

/// The handler for `/v3/` requests, which exposes the etcd API as JSON over HTTP.
struct EtcdGateway: HTTPExchange {
  /// The response timeout for all calls except streaming, lock, and campaign calls.
  ///
  /// It leaves time for up to 10 seconds of server-side retries.
  private static let responseTimeout = Duration.seconds(20)

  /// The `/version` response, which etcd clients use for feature detection.
  static let version = HTTPResponse(
    json: .members(
      ("etcdserver", .string(EtcdMethod.serverVersion)),
      ("etcdcluster", .string("3.5.0"))
    )
  )

  private let method: EtcdMethod
  private let request: JSON
  private var calls = EtcdCalls()
  /// The response deadline, or `distantFuture` for streaming, lock, and campaign calls.
  private var deadline = Instant.distantFuture

  var heldByteCount: Int { calls.heldByteCount }

  init(_ call: HTTPCall) throws(HTTPError) {
    let path = String(decoding: call.target.path, as: UTF8.self)
    guard let method = EtcdMethod(jsonPath: path) else {
      throw HTTPError(
        .notFound,
        "path not found: \(path)",
        hint: "see Docs/reference/COMPATIBILITY.md for the supported etcd methods"
      )
    }
    try call.requireMethod(.post)
    self.method = method
    do throws(JSONError) {
      request = call.body.isEmpty ? .object([]) : try JSON(decoding: call.body)
    } catch {
      throw HTTPError(
        .badRequest,
        "invalid JSON in request body: \(error.reason) at byte \(error.offset)"
      )
    }
  }

  mutating func begin(_ turn: inout HTTPTurn) throws(HTTPError) {
    let isLongRunning = method.isServerStreaming || method == .lock || method == .campaign
    if !isLongRunning { deadline = turn.context.now.advanced(by: Self.responseTimeout) }
    let message: [UInt8]
    do throws(EtcdError) {
      message = try EtcdSchema.encodeRequest(request, for: method)
    } catch {
      return end(error, &turn)
    }
    calls.begin(turn.exchangeID, method, for: turn.output.credential, now: turn.context.now)
    calls.handle(message: message.span, for: turn.exchangeID, &turn.context, &turn.output)
    calls.finish(turn.exchangeID, &turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    let correlationID = turn.exchangeID << 16 | UInt64(step)
    calls.handleReply(reply, to: correlationID, &turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard session == 0 else { return }
    calls.handleEvent(event, &turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func handleTimer(_ turn: inout HTTPTurn) throws(HTTPError) {
    guard turn.context.now < deadline else { throw .responseTimedOut }
    calls.tick(&turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func cancel(_ turn: inout HTTPTurn) {
    calls.cancel(turn.exchangeID, &turn.context, &turn.output)
  }

  /// Sends the queued output as a single JSON response, or as one line per message for a stream.
  private mutating func flushResponses(_ turn: inout HTTPTurn) {
    for response in calls.takeResponses() {
      switch response {
      case .message(_, let message): sendMessage(message, &turn)
      case .response(_, let message):
        sendMessage(message, &turn)
        end(nil, &turn)
      case .end(_, let failure): end(failure, &turn)
      case .eventsSent(let byteCount): turn.outbox.markEvent(byteCount)
      }
    }
    turn.timerDeadline = min(deadline, calls.nextDeadline)
  }

  private func sendMessage(_ message: [UInt8], _ turn: inout HTTPTurn) {
    let json = EtcdSchema.decodeResponse(message, for: method)
    guard method.isServerStreaming else { return turn.respond(HTTPResponse(json: json)) }
    if turn.responseState == .waiting { turn.beginJSONStream() }
    turn.send(.members(("result", json)))
  }

  private func end(_ failure: EtcdError?, _ turn: inout HTTPTurn) {
    switch turn.responseState {
    case .complete: break
    case .waiting:
      guard let failure else { return turn.respond(HTTPResponse(json: .object([]))) }
      turn.respond(HTTPResponse(failure.status, json: Self.json(failure)))
    case .streaming, .chunking:
      if let failure {
        let error = JSON.members(
          ("grpc_code", .number(failure.code.rawValue)),
          ("http_code", .number(failure.status.rawValue)),
          ("message", .string(failure.message))
        )
        turn.send(.members(("error", error)))
      }
      turn.endJSONStream()
    }
  }

  private static func json(_ failure: EtcdError) -> JSON {
    .members(
      ("error", .string(failure.message)),
      ("message", .string(failure.message)),
      ("code", .number(failure.code.rawValue))
    )
  }
}

extension EtcdError {
  /// The HTTP status that etcd's gateway uses for this error.
  fileprivate var status: HTTPStatus {
    switch code {
    case .invalidArgument, .failedPrecondition, .outOfRange: .badRequest
    case .notFound: .notFound
    case .permissionDenied: .forbidden
    case .unauthenticated: .unauthorized
    case .resourceExhausted: .tooManyRequests
    case .unimplemented: .notImplemented
    case .unavailable: .unavailable
    case .unknown, .internalError: .internalError
    }
  }
}

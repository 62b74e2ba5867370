import RoostBase
import RoostCodec
import RoostHTTP

/// `/v3/...`: etcd's API as JSON, for clients that speak no gRPC.
struct EtcdGateway: HTTPExchange {
  /// How long a call may take whose answer comes by itself; the node repeats requests for up to 10 s.
  private static let responseTimeout = Duration.seconds(20)

  /// `/version`: what clients of etcd ask first, to learn what they may use.
  static let version = HTTPResponse(
    json: .members(
      ("etcdserver", .text(EtcdMethod.serverVersion)),
      ("etcdcluster", .text("3.5.0"))
    )
  )

  private let method: EtcdMethod
  private let request: JSON
  private var calls = EtcdCalls()
  /// When the answer must have come; a call that waits for others has no such moment.
  private var deadline = Instant.distantFuture

  var heldByteCount: Int { calls.heldByteCount }

  init(_ call: HTTPCall) throws(HTTPError) {
    let path = String(decoding: call.target.path, as: UTF8.self)
    guard let method = EtcdMethod(jsonPath: path) else {
      throw HTTPError(
        .notFound,
        "there is nothing at \(path)",
        hint: "Docs/reference/COMPATIBILITY.md lists what is served of etcd's API"
      )
    }
    try call.expect(.post)
    self.method = method
    do throws(JSONError) {
      request = call.body.isEmpty ? .object([]) : try JSON(decoding: call.body)
    } catch {
      throw HTTPError(
        .badRequest,
        "the body is no JSON: \(error.reason), at byte \(error.offset)"
      )
    }
  }

  mutating func begin(_ turn: inout HTTPTurn) throws(HTTPError) {
    let waits = method.isStream || method == .lock || method == .campaign
    if !waits { deadline = turn.context.now.advanced(by: Self.responseTimeout) }
    let message: [UInt8]
    do throws(EtcdError) {
      message = try EtcdSchema.request(request, of: method)
    } catch {
      return end(error, &turn)
    }
    calls.begin(turn.number, method, for: turn.output.credential, now: turn.context.now)
    calls.handle(message: message.span, of: turn.number, &turn.context, &turn.output)
    calls.finish(turn.number, &turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    let correlation = turn.number << 16 | UInt64(step)
    calls.reply(reply, to: correlation, &turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard session == 0 else { return }
    calls.handleEvent(event, &turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func wake(_ turn: inout HTTPTurn) throws(HTTPError) {
    guard turn.context.now < deadline else { throw .responseTimedOut }
    calls.tick(&turn.context, &turn.output)
    flushResponses(&turn)
  }

  mutating func abandon(_ turn: inout HTTPTurn) {
    calls.cancel(turn.number, &turn.context, &turn.output)
  }

  /// Sends what the call has to say: the one answer, or a line for each message of a stream.
  private mutating func flushResponses(_ turn: inout HTTPTurn) {
    for answer in calls.takeResponses() {
      switch answer {
      case .message(_, let message): sendMessage(message, &turn)
      case .response(_, let message):
        sendMessage(message, &turn)
        end(nil, &turn)
      case .end(_, let failure): end(failure, &turn)
      case .eventsSent(let byteCount): turn.outbox.markEvent(byteCount)
      }
    }
    turn.wakeAt = min(deadline, calls.nextDeadline)
  }

  private func sendMessage(_ message: [UInt8], _ turn: inout HTTPTurn) {
    let json = EtcdSchema.response(message, of: method)
    guard method.isStream else { return turn.respond(HTTPResponse(json: json)) }
    if turn.progress == .waiting { turn.beginValues() }
    turn.send(.members(("result", json)))
  }

  private func end(_ failure: EtcdError?, _ turn: inout HTTPTurn) {
    switch turn.progress {
    case .complete: break
    case .waiting:
      guard let failure else { return turn.respond(HTTPResponse(json: .object([]))) }
      turn.respond(HTTPResponse(failure.status, json: Self.json(failure)))
    case .streaming, .chunking:
      if let failure {
        let error = JSON.members(
          ("grpc_code", .number(failure.code.rawValue)),
          ("http_code", .number(failure.status.rawValue)),
          ("message", .text(failure.text))
        )
        turn.send(.members(("error", error)))
      }
      turn.endValues()
    }
  }

  private static func json(_ failure: EtcdError) -> JSON {
    .members(
      ("error", .text(failure.text)),
      ("message", .text(failure.text)),
      ("code", .number(failure.code.rawValue))
    )
  }
}

extension EtcdError {
  /// As etcd's own gateway has it.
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

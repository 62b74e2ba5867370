import RoostBase
import RoostCodec
import RoostHTTP

/// `/v3/...`: etcd's API as JSON, for clients that speak no gRPC.
struct EtcdGateway: HTTPExchange {
  /// How long a call may take whose answer comes by itself; the node repeats requests for up to 10 s.
  private static let answerLimit = Duration.seconds(20)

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
  private var endsAt = Instant.distantFuture

  var heldByteCount: Int { calls.heldByteCount }

  init(_ call: HTTPCall) throws(HTTPRefusal) {
    let path = String(decoding: call.target.path, as: UTF8.self)
    guard let method = EtcdMethod(jsonPath: path) else {
      throw HTTPRefusal(
        .notFound,
        "there is nothing at \(path)",
        hint: "Docs/COMPATIBILITY.md lists what is served of etcd's API"
      )
    }
    try call.expect(.post)
    self.method = method
    do throws(JSONError) {
      request = call.body.isEmpty ? .object([]) : try JSON(decoding: call.body)
    } catch {
      throw HTTPRefusal(
        .badRequest,
        "the body is no JSON: \(error.reason), at byte \(error.offset)"
      )
    }
  }

  mutating func begin(_ turn: inout HTTPTurn) throws(HTTPRefusal) {
    let waits = method.isStream || method == .lock || method == .campaign
    if !waits { endsAt = turn.context.now.advanced(by: Self.answerLimit) }
    let message: [UInt8]
    do throws(EtcdFailure) {
      message = try EtcdSchema.request(request, of: method)
    } catch {
      return end(error, &turn)
    }
    calls.begin(turn.number, method, for: turn.output.credential, now: turn.context.now)
    calls.take(message: message.span, of: turn.number, &turn.context, &turn.output)
    calls.finish(turn.number, &turn.context, &turn.output)
    say(&turn)
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    let correlation = turn.number << 16 | UInt64(step)
    calls.reply(reply, to: correlation, &turn.context, &turn.output)
    say(&turn)
  }

  mutating func take(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    guard session == 0 else { return }
    calls.tell(event, &turn.context, &turn.output)
    say(&turn)
  }

  mutating func wake(_ turn: inout HTTPTurn) throws(HTTPRefusal) {
    guard turn.context.now < endsAt else { throw .noAnswerInTime }
    calls.tick(&turn.context, &turn.output)
    say(&turn)
  }

  mutating func abandon(_ turn: inout HTTPTurn) {
    calls.cancel(turn.number, &turn.context, &turn.output)
  }

  /// Sends what the call has to say: the one answer, or a line for each message of a stream.
  private mutating func say(_ turn: inout HTTPTurn) {
    for answer in calls.takeAnswers() {
      switch answer {
      case .message(_, let message): say(message, &turn)
      case .response(_, let message):
        say(message, &turn)
        end(nil, &turn)
      case .end(_, let failure): end(failure, &turn)
      case .told(let byteCount): turn.outbox.markEvent(byteCount)
      }
    }
    turn.wakeAt = min(endsAt, calls.nextDeadline)
  }

  private func say(_ message: [UInt8], _ turn: inout HTTPTurn) {
    let json = EtcdSchema.response(message, of: method)
    guard method.isStream else { return turn.answer(HTTPResponse(json: json)) }
    if turn.progress == .waiting { turn.beginValues() }
    turn.send(.members(("result", json)))
  }

  private func end(_ failure: EtcdFailure?, _ turn: inout HTTPTurn) {
    switch turn.progress {
    case .complete: break
    case .waiting:
      guard let failure else { return turn.answer(HTTPResponse(json: .object([]))) }
      turn.answer(HTTPResponse(failure.status, json: Self.json(failure)))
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

  private static func json(_ failure: EtcdFailure) -> JSON {
    .members(
      ("error", .text(failure.text)),
      ("message", .text(failure.text)),
      ("code", .number(failure.code.rawValue))
    )
  }
}

extension EtcdFailure {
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

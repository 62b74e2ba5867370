import RoostBase
import RoostCodec
import RoostHTTP
import RoostWire

/// The handler for `/v3/` requests, which exposes the etcd API as JSON over HTTP.
struct EtcdGateway: HTTPExchange {
  /// The time that a call may go without progress, unless it is a stream, lock, or campaign.
  ///
  /// It leaves time for up to 10 seconds of server-side retries.
  private static let responseTimeout = Duration.seconds(20)
  /// The number of protobuf bytes to convert in one step.
  ///
  /// A unary response up to this size has a `Content-Length`, and a larger one is chunked.
  private static let sliceByteCount = 64 << 10
  /// The memory that a queued request message takes in addition to its bytes.
  private static let messageOverhead = 48

  /// The `/version` response, which etcd clients use for feature detection.
  static let version = HTTPResponse(
    json: .members(
      ("etcdserver", .string(EtcdMethod.serverVersion)),
      ("etcdcluster", .string(EtcdMethod.clusterVersion)),
      ("storage", .string(EtcdMethod.clusterVersion))
    )
  )

  private let method: EtcdMethod
  private let needsLeader: Bool
  /// The values in the request's body, until they have been converted.
  private var request: [JSON]?
  /// The memory of those values apart from their text.
  private var valueByteCount = 0
  /// The request messages that haven't been passed to the call.
  private var messages = ReleasingQueue<[UInt8]>()
  private var callID: UInt64 = 0
  private var calls = EtcdCalls()
  private var transcoder: ResponseTranscoder
  /// The call's output that hasn't been converted, of which the first ``offset`` bytes have been.
  private var responses = ReleasingQueue<EtcdResponse>()
  private var offset = 0
  private var bufferedByteCount: Int
  /// The JSON so far of a stream's current message, unless its size was known in advance.
  private var message: [UInt8] = []
  /// The number of bytes left to send of a message whose size was known in advance.
  private var unsentChunkByteCount = 0
  /// The response deadline, or `distantFuture` for streaming, lock, and campaign calls.
  private var deadline = Instant.distantFuture

  var heldByteCount: Int {
    calls.heldByteCount + calls.retainedByteCount + bufferedByteCount + message.count
      + valueByteCount
  }

  private var isLongRunning: Bool {
    method.isServerStreaming || method == .lock || method == .campaign
  }

  func mustLeave(_ state: ServiceState) -> Bool {
    switch state {
    // etcd exits if its disk is full, but keeps its watches while the disk hangs. gRPC libraries
    // reopen a watch that ends, whereas a gateway client such as etcd3gw blocks forever.
    case .unavailable(.replicaTooStale, _, isDiskFull: false) where method == .watch: needsLeader
    case .serving, .leaderless, .unavailable: isLongRunning && EtcdCalls.mustLeave(state)
    }
  }

  var hasPendingWork: Bool {
    request != nil || !responses.isEmpty || calls.hasRunnableCall || canDeliverMessage
  }

  private var canDeliverMessage: Bool {
    !messages.isEmpty && calls.inputState(of: callID, method, isBehindOthers: false) == .ready
  }

  /// Returns the authentication that a path under `/v3/` needs.
  static func access(for path: String) -> HTTPAccess {
    let method = EtcdMethod(jsonPath: path)
    return method?.isPublic == true ? .login : .authenticated { response(for: EtcdError($0)) }
  }

  /// Returns the handler for a request, given its path under `/v3/`.
  static func exchange(for call: HTTPCall, path: String) throws(HTTPError) -> any HTTPExchange {
    guard let unsupported = UnsupportedMethod(jsonPath: path) else {
      return try EtcdGateway(call, path: path)
    }
    return StaticResponse(response: response(for: unsupported.error))
  }

  private init(_ call: HTTPCall, path: String) throws(HTTPError) {
    guard let method = EtcdMethod(jsonPath: path) else {
      throw HTTPError(
        .pathNotFound,
        "path not found: \(path)",
        hint: "see Docs/reference/ETCD.md for the supported etcd methods"
      )
    }
    try call.requireMethod(.post)
    self.method = method
    needsLeader = call.needsLeader
    transcoder = ResponseTranscoder(method)
    calls.usesJSON = true
    let isTransaction = path.hasSuffix("/kv/txn")
    request =
      call.body.isEmpty ? [.object([])] : try call.decodeBodySequence(isTransaction: isTransaction)
    bufferedByteCount = call.body.count
    // Each value follows white space, a quote, a comma, or an opening bracket or brace.
    let valueCount = call.body.count { $0 <= 34 || $0 == 44 || $0 | 32 == 123 }
    valueByteCount = 96 * min(valueCount, 16 * CommandLimits.maxTransactionSize)
  }

  mutating func begin(_ scope: inout HTTPScope) throws(HTTPError) { advance(&scope) }

  mutating func resume(_ scope: inout HTTPScope) throws(HTTPError) {
    if calls.isAwaitingGate { calls.retryAuthentication(&scope.context, &scope.output) }
    advance(&scope)
  }

  private mutating func beginCall(_ request: [JSON], _ scope: inout HTTPScope) {
    scope.context.budget.charge(jsonBytes: bufferedByteCount)
    bufferedByteCount = 0
    valueByteCount = 0
    if let error = EtcdCalls.refusal(of: method, needsLeader: needsLeader, scope.context) {
      return end(error, &scope)
    }
    // As in etcd, a call that takes one message ignores the others.
    for value in request.prefix(method.isClientStreaming ? .max : 1) {
      do throws(EtcdError) {
        let message = try EtcdSchema.encodeRequest(value, for: method)
        bufferedByteCount += message.count + Self.messageOverhead
        messages.append(message)
      } catch {
        messages = ReleasingQueue()
        return end(error, &scope)
      }
    }
    callID = scope.exchangeID
    let credential = scope.output.credential
    calls.begin(callID, method, for: credential, needsLeader: needsLeader, now: scope.context.now)
  }

  private mutating func deliverMessage(_ scope: inout HTTPScope) {
    guard let message = messages.popFirst() else { return }
    bufferedByteCount -= message.count + Self.messageOverhead
    calls.handle(message: message.span, for: callID, &scope.context, &scope.output)
    if messages.isEmpty { calls.finish(callID, &scope.context, &scope.output) }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    let correlationID = scope.exchangeID << 16 | UInt64(step)
    calls.handleReply(reply, to: correlationID, &scope.context, &scope.output)
    advance(&scope)
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard session == 0 else { return }
    calls.handleEvent(event, &scope.context)
    advance(&scope)
  }

  mutating func handleTimer(_ scope: inout HTTPScope) throws(HTTPError) {
    if scope.context.now >= deadline, !hasPendingWork {
      guard scope.responseState != .waiting else { throw .responseTimedOut }
      return scope.abort()
    }
    calls.tick(&scope.context, &scope.output)
    advance(&scope)
  }

  mutating func cancel(_ scope: inout HTTPScope) {
    calls.cancel(scope.exchangeID, &scope.context, &scope.output)
  }

  /// Converts the call's output and resumes the call, as far as the budget and the outbox allow.
  private mutating func advance(_ scope: inout HTTPScope) {
    while scope.responseState != .complete {
      for response in calls.responses {
        responses.append(response)
        bufferedByteCount += response.bytes.count
      }
      calls.removeResponses()
      guard scope.canProduce else { break }
      if let request = request.take() {
        beginCall(request, &scope)
      } else if let response = responses.first {
        send(response, &scope)
      } else if let callID = calls.popRunnableCall() {
        calls.resume(callID, &scope.context, &scope.output)
      } else if canDeliverMessage {
        deliverMessage(&scope)
      } else {
        break
      }
    }
    if !isLongRunning { deadline = scope.context.now.advanced(by: Self.responseTimeout) }
    scope.timerDeadline = min(deadline, calls.nextDeadline)
  }

  /// Sends the next slice of the first queued response.
  private mutating func send(_ response: EtcdResponse, _ scope: inout HTTPScope) {
    let slice = response.bytes[offset...].prefix(Self.sliceByteCount)
    var json: [UInt8] = []
    let count = transcoder.transcode(slice, into: &json)
    scope.context.budget.charge(jsonBytes: count)
    if case .response = response, count == response.bytes.count {
      return scope.respond(HTTPResponse(encodedJSON: json))
    }
    if !json.isEmpty { send(json: json, &scope) }
    offset += count
    guard offset == response.bytes.count else { return }
    responses.popFirst()
    bufferedByteCount -= offset
    offset = 0
    switch response {
    case .data: break
    case .nextMessage(let byteCount):
      unsentChunkByteCount = byteCount
      scope.beginChunk(byteCount: byteCount)
    case .response: end(nil, &scope)
    case .end(_, let failure): end(failure, &scope)
    case .eventsSent(let byteCount): scope.outbox.markEvent(byteCount)
    }
  }

  /// Sends part of a message.
  ///
  /// As in etcd, each message of a stream is one HTTP chunk, because some clients parse each chunk
  /// as a JSON document.
  private mutating func send(json: [UInt8], _ scope: inout HTTPScope) {
    if scope.responseState == .waiting { scope.beginJSONStream() }
    guard method.isServerStreaming else { return scope.send(encodedJSON: json) }
    guard unsentChunkByteCount == 0 else {
      unsentChunkByteCount -= json.count
      precondition(
        unsentChunkByteCount >= 0 && (unsentChunkByteCount == 0) == transcoder.isBetweenMessages,
        "message must have its announced size"
      )
      return scope.continueChunk(with: json, isLast: unsentChunkByteCount == 0)
    }
    message += json
    guard transcoder.isBetweenMessages else { return }
    scope.send(encodedJSON: message)
    message = []
  }

  private func end(_ failure: EtcdError?, _ scope: inout HTTPScope) {
    switch scope.responseState {
    case .complete: break
    case .waiting: scope.respond(failure.map(Self.response) ?? HTTPResponse(json: .object([])))
    case .streaming, .chunking:
      // There is no way to report an error in the middle of a JSON value.
      guard transcoder.isBetweenMessages else { return scope.abort() }
      if let failure {
        let error = JSON.members(
          ("code", .number(failure.code.rawValue)),
          // Clients that were written for etcd 3.5 read these two.
          ("grpc_code", .number(failure.code.rawValue)),
          ("http_code", .number(failure.status.rawValue)),
          ("message", .string(failure.message))
        )
        scope.send(encodedJSON: JSON.members(("error", error)).encoded() + [10])
      }
      scope.endJSONStream()
    }
  }

  private static func response(for failure: EtcdError) -> HTTPResponse {
    let json = JSON.members(
      ("error", .string(failure.message)),
      ("message", .string(failure.message)),
      ("code", .number(failure.code.rawValue))
    )
    return HTTPResponse(failure.status, json: json)
  }
}

extension EtcdResponse {
  /// The part of the response body that this output contains.
  fileprivate var bytes: [UInt8] {
    switch self {
    case .data(_, let bytes), .response(_, let bytes): bytes
    case .nextMessage, .end, .eventsSent: []
    }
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
    case .cancelled, .unknown, .deadlineExceeded, .internalError: .internalError
    }
  }
}

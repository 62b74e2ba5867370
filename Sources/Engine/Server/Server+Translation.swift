import RoostBase
import RoostCodec
import RoostWire

/// Connections whose clients speak another protocol than Roost's.
///
/// A codec translates their requests. Such clients do not send a request again under the same identity while the cluster
/// elects a leader, so the server does.
extension Server {
  /// How long after a failure a request is sent again.
  private static let repetitionDelay = Duration.milliseconds(50)

  /// Whether what goes out on a connection is in the words of another protocol.
  package func isTranslated(_ id: ConnectionID) -> Bool {
    has(id) && connections[id.slot].codec.isTranslated
  }

  /// A client has begun to speak such a protocol; where there is no room it is told so.
  mutating func welcome(_ id: ConnectionID) {
    connections[id.slot].phase = .open
    connections[id.slot].peer = .client
    translated.append(id)
    if lacksEncryption(id) {
      counters.refusedHellos += 1
      turnAway(id, .notEncrypted)
    } else if !hasRoomForClient() {
      counters.refusedBusy += 1
      turnAway(id, .noRoom)
    }
  }

  private mutating func turnAway(_ id: ConnectionID, _ reason: ConnectionRefusal) {
    connections[id.slot].isClosing = true
    let refusal = connections[id.slot].codec.refusal(reason)
    append(to: id) { $0 += refusal }
  }

  /// Does what a codec wants after it was told something.
  mutating func take(_ output: CodecOutput, from id: ConnectionID) {
    for request in output.requests {
      guard has(id) else { return }
      ask(request, output.translated.span.extracting(request.body), from: id)
    }
    guard has(id) else { return }
    if output.isLast { connections[id.slot].isClosing = true }
    nextCodecDeadline = min(nextCodecDeadline, connections.span[id.slot].codec.nextDeadline)
    markDirty(id)
    // What the client has sent meanwhile is read now.
    let isWaiting = !connections[id.slot].partial.isEmpty || connections[id.slot].isHeldBack
    if isWaiting, !connections.span[id.slot].codec.isPaused { resumed.append(id) }
  }

  /// Lets the codec of a connection that ends ask for what must end with it, such as a place in a queue.
  mutating func abandon(_ id: ConnectionID) {
    var output = CodecOutput()
    connections[id.slot].abandon(&context, &output)
    for request in output.requests {
      perform(request, output.translated.span.extracting(request.body), from: id, arrivedAt: now)
    }
  }

  private mutating func ask(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID
  ) {
    if request.retryTimeout > .zero {
      connections[id.slot].patientByteCount += body.count
      let previous = connections[id.slot].patient.updateValue(
        PatientRequest(
          request: request,
          body: body.copied(),
          arrivedAt: now,
          until: now.advanced(by: request.retryTimeout)
        ),
        forKey: request.correlation
      )
      // A codec that runs out of numbers takes the oldest again.
      if let previous { connections[id.slot].patientByteCount -= previous.body.count }
    }
    perform(request, body, from: id, arrivedAt: now)
  }

  private mutating func perform(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID,
    arrivedAt: Instant
  ) {
    do throws(WireError) {
      try handle(request, body, from: id, arrivedAt: arrivedAt)
    } catch {
      preconditionFailure("a codec translates into well-formed requests: \(error)")
    }
  }

  /// Hands a reply to the codec of a connection, unless the request is to be sent again.
  mutating func translate(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    on id: ConnectionID
  ) {
    guard var request = connections[id.slot].patient.removeValue(forKey: correlation) else {
      return hand(reply, to: correlation, on: id)
    }
    let code = ErrorCode(in: reply)
    if let code, code.mayPass, now < request.until {
      if code.execution == .unknown { request.mayHaveRun = true }
      connections[id.slot].patient[correlation] = request
      let dueAt = now.advanced(by: Self.repetitionDelay)
      return repetitions.append(Repetition(id: id, correlation: correlation, dueAt: dueAt))
    }
    connections[id.slot].patientByteCount -= request.body.count
    // That this copy did nothing says nothing about the one before.
    if request.mayHaveRun, let code, code.isOfOneCopy {
      return hand(Failure(.leadershipLost).encoded().span, to: correlation, on: id)
    }
    hand(reply, to: correlation, on: id)
  }

  private mutating func hand(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id.slot].reply(reply, to: correlation, &context, &output)
    take(output, from: id)
  }

  /// Hands an event to the codec of a connection; one of a watch has session 0.
  mutating func translate(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id.slot].tell(event, about: session, &context, &output)
    take(output, from: id)
  }

  // MARK: Time

  /// When something is due for connections of other protocols.
  var nextTranslation: Instant {
    min(nextCodecDeadline, repetitions.first?.dueAt ?? .distantFuture)
  }

  /// Sends requests again whose time has come, and tells codecs that time has passed.
  mutating func advanceTranslation() {
    let due = repetitions.prefix { $0.dueAt <= now }
    repetitions.removeFirst(due.count)
    for repetition in due { sendAgain(repetition) }
    guard now >= nextCodecDeadline else { return }
    nextCodecDeadline = .distantFuture
    let known = translated.filter { has($0) }
    translated = known
    for id in known {
      guard has(id), !connections[id.slot].isClosing else { continue }
      if connections.span[id.slot].codec.nextDeadline <= now {
        var output = CodecOutput()
        connections[id.slot].tick(&context, &output)
        take(output, from: id)
      } else {
        nextCodecDeadline = min(nextCodecDeadline, connections.span[id.slot].codec.nextDeadline)
      }
    }
  }

  private mutating func sendAgain(_ repetition: Repetition) {
    let id = repetition.id
    guard has(id), let waiting = connections[id.slot].patient[repetition.correlation] else {
      return
    }
    perform(waiting.request, waiting.body.span, from: id, arrivedAt: waiting.arrivedAt)
  }
}

/// A request that the server sends again for a client that does not.
struct PatientRequest: Sendable {
  let request: CodecRequest
  let body: [UInt8]
  let arrivedAt: Instant
  let until: Instant
  /// A copy was lost on its way to the log or from there.
  var mayHaveRun = false
}

/// When a request is to be sent again.
struct Repetition: Sendable {
  let id: ConnectionID
  let correlation: UInt64
  let dueAt: Instant
}

extension ErrorCode {
  /// The code of a reply; nil of a success.
  init?(in reply: borrowing Span<UInt8>) {
    guard reply.count >= 2, reply[0] != 0 || reply[1] != 0 else { return nil }
    self.init(rawValue: UInt16(reply[0]) | UInt16(reply[1]) << 8)
  }

  /// Whether the same request may succeed a moment later.
  fileprivate var mayPass: Bool {
    switch self {
    case .notLeader, .noQuorum, .leadershipLost, .busy, .windowExceeded, .storedReplyLimit: true
    default: false
    }
  }

  /// Whether it tells of one copy of a request alone, and not of what the cluster remembers of all.
  fileprivate var isOfOneCopy: Bool {
    switch self {
    case .notLeader, .noQuorum, .busy, .overloaded, .diskFull, .shuttingDown, .notMember, .diverged,
      .tooOld, .oneShotExpired, .oneShotTooFarAhead:
      true
    default: false
    }
  }
}

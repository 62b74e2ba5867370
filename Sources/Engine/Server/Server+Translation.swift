import RoostBase
import RoostCodec
import RoostWire

/// Connections whose clients speak another protocol than Roost's.
///
/// A codec translates their requests. Such clients do not send a request again under the same identity while the cluster
/// elects a leader, so the server does.
extension Server {
  /// Whether what goes out on a connection is in the words of another protocol.
  package func isTranslated(_ id: ConnectionID) -> Bool {
    has(id) && connections[id].codec.isTranslated
  }

  /// A client has begun to speak such a protocol; where there is no room it is told so.
  mutating func welcome(_ id: ConnectionID) {
    connections.openFrontendClient(id)
    if lacksEncryption(id) {
      metrics.increment(\.refusedHellos)
      turnAway(id, .notEncrypted)
    } else if !hasRoomForClient() {
      metrics.increment(\.refusedBusy)
      turnAway(id, .noRoom)
    }
  }

  private mutating func turnAway(_ id: ConnectionID, _ reason: ConnectionRefusal) {
    connections[id].isClosing = true
    let refusal = connections[id].codec.refusal(reason)
    append(to: id) { $0 += refusal }
  }

  /// Does what a codec wants after it was told something.
  mutating func take(_ output: CodecOutput, from id: ConnectionID) {
    for request in output.requests {
      guard has(id) else { return }
      ask(request, output.translated.span.extracting(request.body), from: id)
    }
    guard has(id) else { return }
    if output.isLast { connections[id].isClosing = true }
    timers.scheduleCodecs(noLaterThan: connections[id].codec.nextDeadline)
    connections.markDirty(id)
    // What the client has sent meanwhile is read now.
    let isWaiting = !connections[id].partial.isEmpty || connections[id].isHeldBack
    if isWaiting, !connections[id].codec.isPaused { reads.resume(id) }
  }

  /// Lets the codec of a connection that ends ask for what must end with it, such as a place in a queue.
  mutating func abandon(_ id: ConnectionID) {
    var output = CodecOutput()
    connections[id].abandon(&context, &output)
    for request in output.requests {
      perform(request, output.translated.span.extracting(request.body), from: id, arrivedAt: now)
    }
  }

  private mutating func ask(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID
  ) {
    retries.track(request, body, on: id, now: now)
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
    switch retries.handleReply(ErrorCode(in: reply), to: correlation, on: id, now: now) {
    case .deliver: hand(reply, to: correlation, on: id)
    case .outcomeUnknown: hand(Failure(.leadershipLost).encoded().span, to: correlation, on: id)
    case .retryScheduled: break
    }
  }

  private mutating func hand(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id].reply(reply, to: correlation, &context, &output)
    take(output, from: id)
  }

  /// Hands an event to the codec of a connection; one of a watch has session 0.
  mutating func translate(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    on id: ConnectionID
  ) {
    var output = CodecOutput()
    connections[id].tell(event, about: session, &context, &output)
    take(output, from: id)
  }

  // MARK: Time

  /// When something is due for connections of other protocols.
  var nextTranslation: Instant {
    min(timers.nextCodecDeadline, retries.nextDeadline)
  }

  /// Sends requests again whose time has come, and tells codecs that time has passed.
  mutating func advanceTranslation() {
    while let (id, retry) = retries.popDue(now: now) {
      perform(retry.request, retry.body.span, from: id, arrivedAt: retry.arrivedAt)
    }
    guard timers.fireCodecs(now: now) else { return }
    for id in connections.frontendClients() {
      guard has(id), !connections[id].isClosing else { continue }
      if connections[id].codec.nextDeadline <= now {
        var output = CodecOutput()
        connections[id].tick(&context, &output)
        take(output, from: id)
      } else {
        timers.scheduleCodecs(noLaterThan: connections[id].codec.nextDeadline)
      }
    }
  }
}

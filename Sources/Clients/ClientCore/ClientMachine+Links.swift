package import RoostBase
import RoostWire

/// Connection setup, input processing, and failover.
extension ClientMachine {
  /// The time for which a node that has timed out isn't subject to the response timeout.
  private static let slowPeriod = Duration.seconds(10)

  /// Records that a connection attempt is waiting for the endpoint's address.
  package mutating func didStartLookup(for link: LinkID, now: Instant) {
    if let index = endpoint(of: link) { endpoints[index].state = .resolving(since: now) }
  }

  /// Starts the connect timeout, now that the endpoint's address is known.
  package mutating func didFinishLookup(for link: LinkID, addressCount: Int, now: Instant) {
    guard let index = endpoint(of: link) else { return }
    endpoints[index].addressCount = addressCount
    endpoints[index].state = .connecting(since: now)
    endpoints[index].clearTimeouts()
  }

  /// Starts the handshake on a newly established connection.
  package mutating func didConnect(
    _ link: LinkID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let index = endpoint(of: link) else { return }
    if case .connecting(let since) = endpoints[index].state {
      endpoints[index].measureRoundTrip(since: since, now: now)
    }
    endpoints[index].state = .handshaking(since: now)
    endpoints[index].lastReceivedAt = now
    endpoints[index].clearTimeouts()
    effects.send(on: link) { Hello(role: .client, cluster: .zero).encode(into: &$0) }
  }

  /// Handles a failed connection attempt or a dropped connection.
  package mutating func didDisconnect(
    _ link: LinkID,
    because reason: String,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let index = endpoint(of: link) else { return }
    failEndpoint(index, because: reason, now: now, into: &effects)
    advance(now: now, into: &effects)
  }

  /// Processes bytes received on a connection.
  package mutating func didReceive(
    _ bytes: borrowing Span<UInt8>,
    on link: LinkID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let index = endpoint(of: link) else { return }
    endpoints[index].lastReceivedAt = now
    endpoints[index].clearTimeouts()
    do throws(WireError) {
      var buffer = exchange(&endpoints[index].partialFrame, with: [])
      buffer.append(contentsOf: bytes)
      var input = buffer.span
      try processInput(&input, from: index, now: now, into: &effects)
      let remainingCount = input.count
      if endpoints[index].link == link, remainingCount > 0 {
        buffer.removeFirst(buffer.count - remainingCount)
        endpoints[index].partialFrame = buffer
      }
    } catch {
      effects.closes.append(link)
      let reason = "protocol error: \(error)"
      failEndpoint(index, because: reason, now: now, into: &effects)
    }
    if endpoints[index].isOpen, selector.isCandidate(index) || index == selector.spareIndex {
      endpoints[index].hasOverdueResponse = true
    }
    advance(now: now, into: &effects)
  }

  private func endpoint(of link: LinkID) -> Int? { endpoints.firstIndex { $0.link == link } }

  /// Consumes all complete frames.
  private mutating func processInput(
    _ input: inout Span<UInt8>,
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) throws(WireError) {
    if case .handshaking(let since) = endpoints[index].state, input.count >= HelloReply.byteCount {
      endpoints[index].measureRoundTrip(since: since, now: now)
      try handleHelloReply(HelloReply(decoding: &input), from: index, now: now, into: &effects)
    }
    let limit = FrameHeader.bodyLimit
    while endpoints[index].isOpen,
      let header = try FrameHeader.next(in: &input, bodyLimit: limit)
    {
      let body = try input.readBytes(header.bodyByteCount)
      switch header.kind {
      case .reply:
        try dispatchReply(header.correlationID, body, from: index, now: now, into: &effects)
      case .event:
        let event = try Event(decodingAll: body)
        handleEvent(event, of: header.correlationID, now: now, into: &effects)
      default: throw .invalid("frame kind")
      }
    }
  }

  private mutating func dispatchReply(
    _ correlationID: UInt64,
    _ body: [UInt8],
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) throws(WireError) {
    if correlationID == 0 {
      // The first probe is sent at `openedAt`, so its reply measures one round trip. The earlier
      // measurement from the handshake may span several round trips if the connection uses TLS.
      let elapsed = now.nanoseconds(since: endpoints[index].openedAt)
      endpoints[index].roundTripNanoseconds = min(endpoints[index].roundTripNanoseconds, elapsed)
      handleProbeReply(body, from: index, now: now, into: &effects)
    } else if correlationID & Self.watchCorrelationBit != 0 {
      let wireID = correlationID & ~Self.watchCorrelationBit
      try handleWatchResponse(wireID, body, from: index, now: now, into: &effects)
    } else {
      handleResponse(CallID(correlationID), body, from: index, now: now, into: &effects)
    }
  }

  private mutating func handleEvent(
    _ event: Event,
    of session: UInt64,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    switch event {
    case .watch(let event): handleWatchEvent(event, into: &effects)
    case .lockResolved(let sequence, let reply):
      guard isOpen(SessionID(session)), let id = acquireCalls[sequence] else { return }
      completeAcquire(id, with: reply, now: now, into: &effects)
    case .lockLost(let token, _):
      guard isOpen(SessionID(session)) else { return }
      for grant in withheldGrants where grant.token == token {
        deliver(grant, now: now, into: &effects)
      }
      dropGrant(token, .forced, into: &effects)
    }
  }

  private mutating func handleHelloReply(
    _ reply: HelloReply,
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard reply.result == .accepted else {
      if let link = endpoints[index].link { effects.closes.append(link) }
      let reason =
        switch reply.result {
        case .notEncrypted: "server requires TLS; specify its CA certificate (--tls-ca)"
        case .wrongCertificate:
          "peer requires a client certificate; pass --tls-certificate and --tls-key"
        default: "server rejected the handshake: \(reply.result)"
        }
      return failEndpoint(index, because: reason, now: now, into: &effects)
    }
    endpoints[index].didOpen()
    endpoints[index].node = reply.node
    endpoints[index].failure = nil
    endpoints[index].clusterTime = reply.clusterTime
    endpoints[index].openedAt = now
    // Later probes can be stuck behind requests. Once a node has received one probe, it repeats its
    // reply while requests are paused or still arriving, so the client knows that it is alive.
    sendProbe(to: index, now: now, into: &effects)
    if let link = endpoints[index].link { sendToken(on: link, into: &effects) }
  }

  /// Marks an endpoint as failed and moves its calls and watches to the next endpoint.
  mutating func failEndpoint(
    _ index: Int,
    because reason: String,
    isTimeout: Bool = false,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    select(after: .didFail, at: index, now: now, into: &effects)
    guard index != selector.spareIndex else { return endpoints[index].resetConnection() }
    endpoints[index].failureCount += 1
    endpoints[index].failure = EndpointFailure(reason, isTimeout: isTimeout)
    setInterruption(reason, at: index, into: &effects)
    abandonConnection(index, now: now, into: &effects)
    failUnreachableCalls(index, now: now, into: &effects)
  }

  /// Queues the calls and watches of a connection that has ended to be sent again.
  mutating func abandonConnection(_ index: Int, now: Instant, into effects: inout ClientEffects) {
    if endpoints[index].isOpen, !heldGrants.isEmpty, case .open(var state) = session {
      // The cluster can't notify the client of a revoked grant until the session sends a request on
      // another connection. Renew within a second, in case the client has nothing else to send.
      state.renewAt = min(state.renewAt, now.advanced(by: .seconds(1)))
      session = .open(state)
    }
    endpoints[index].resetConnection()
    requeueSentCalls(from: index)
    resendParked(for: index)
    failOverWatches(from: index, into: &effects)
  }

  /// Closes a connection that has no calls or watches.
  mutating func closeConnection(_ index: Int, into effects: inout ClientEffects) {
    if let link = endpoints[index].link { effects.closes.append(link) }
    endpoints[index].resetConnection()
  }

  /// Requeues an endpoint's in-flight calls ahead of those that haven't been sent yet.
  private mutating func requeueSentCalls(from index: Int) {
    var pinned: [CallID] = []
    var next = calls.first(of: endpoints[index].inFlight)
    while let id = next {
      next = calls.next(after: id)
      calls[id]?.hasUnknownOutcome = true
      if calls[id]?.pinnedEndpoint == nil {
        calls[id]?.location = .waiting
      } else {
        pinned.append(id)
      }
    }
    for id in pinned { move(id, to: .pinned(index)) }
    calls.prepend(&endpoints[index].inFlight, to: &sendQueue)
    endpoints[index].inFlightCounts = (0, 0, 0)
  }

  func linkDeadline(of index: Int) -> Instant {
    endpoints[index].deadline(settings, canFailOver: listedIndices.count > 1)
  }

  mutating func expireLinks(now: Instant, into effects: inout ClientEffects) {
    for index in endpoints.indices {
      guard let link = endpoints[index].link else { continue }
      if now < linkDeadline(of: index) {
        guard now >= endpoints[index].probeDeadline(settings) else { continue }
        sendProbe(to: index, now: now, into: &effects)
      } else if endpoints[index].isOpen, endpoints[index].probedAt == nil {
        endpoints[index].probedAt = now
        // Any data received from the node proves that it is alive.
        sendProbe(to: index, now: now, into: &effects)
      } else if endpoints[index].timedOutAt == nil {
        endpoints[index].timedOutAt = now
      } else if case .resolving = endpoints[index].state {
        // The lookup continues, and a later attempt gets its result.
        effects.closes.append(link)
        let reason = "DNS lookup timed out"
        failEndpoint(index, because: reason, isTimeout: true, now: now, into: &effects)
      } else if !endpoints[index].isOpen, endpoints[index].extendAttempt(now: now) {
        passOver(index, now: now, into: &effects)
      } else {
        endpoints[index].slowUntil = now.advanced(by: Self.slowPeriod)
        effects.closes.append(link)
        failEndpoint(index, because: "timed out", isTimeout: true, now: now, into: &effects)
      }
    }
  }

  /// Moves on from an endpoint whose connection attempt is overdue, without ending the attempt.
  ///
  /// The node may be dead, or it may be so distant that connecting takes longer than the timeout.
  private mutating func passOver(_ index: Int, now: Instant, into effects: inout ClientEffects) {
    select(after: .didStall, at: index, now: now, into: &effects)
    if endpoints.contains(where: \.isOpen) { failUnreachableCalls(index, now: now, into: &effects) }
  }

  /// Returns whether the selector is waiting to probe the endpoint, or calls or watches are waiting
  /// to be sent to it.
  func needsConnection(_ index: Int) -> Bool {
    if !endpoints[index].pinned.isEmpty || selector.isCandidate(index) { return true }
    guard index == selector.preferred else { return false }
    return
      !(sendQueue.isEmpty && awaitingSequence.isEmpty && retryQueue.isEmpty && idleWatches.isEmpty)
  }

  mutating func connectIfNeeded(now: Instant, into effects: inout ClientEffects) {
    for index in listedIndices where endpoints[index].link == nil && needsConnection(index) {
      if now >= selector.retryTime(of: index) {
        connect(index, to: index, now: now, into: &effects)
      }
    }
  }

  /// Starts the connection at `index`, which is either the endpoint's own or the spare.
  mutating func connect(
    _ index: Int,
    to endpoint: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    lastLinkID += 1
    let link = LinkID(lastLinkID)
    endpoints[index].link = link
    endpoints[index].state = .connecting(since: now)
    effects.connects.append((link, endpoint))
  }
}

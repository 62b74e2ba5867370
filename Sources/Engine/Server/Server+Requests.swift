import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Requests: handed to the replica; and what the replica says, put on its way.
extension Server {
  /// Hands on one request; `body` is gone after the call.
  mutating func handle(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID,
    arrivedAt: Instant? = nil
  ) throws(WireError) {
    switch connections[id].peer {
    case .member(let member): try handle(request, body, from: member, on: id)
    case .client:
      let ticket = ClientTicket(
        connection: id.token,
        correlationID: request.correlationID,
        arrivedAt: arrivedAt ?? now,
        work: OperationKind(of: request.kind, body),
        credential: credential(of: request, on: id)
      )
      try handle(request, body, fromClient: id, ticket)
    case .unknown: throw .invalid("frame before the greeting")
    }
  }

  private mutating func handle(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    fromClient id: ConnectionID,
    _ ticket: ClientTicket
  ) throws(WireError) {
    if let failure = admissionError(of: request, body, ticket, on: id) {
      return sendReply(failure.encoded().span, to: ticket)
    }
    switch request.kind {
    case .request:
      audits.audit(body, of: ticket)
      trackSession(of: body, by: ticket.credential, on: id)
      var ticket = ticket
      if request.runsAsOwner { ticket.credential = .owner }
      replica.request(body, from: ticket, now: now, into: &effects)
    case .query: replica.query(body, from: ticket, now: now, into: &effects)
    case .watch:
      connections[id].hasWatches = true
      replica.watch(body, from: ticket, into: &effects)
    case .progress:
      guard body.isEmpty else { throw .trailing(byteCount: body.count) }
      replica.sendWatchProgress(to: ticket, into: &effects)
    case .cancelWatch: replica.cancelWatch(body, from: ticket, into: &effects)
    case .admin:
      if let failure = validationError(ofAdmin: body) { return effects.reply(failure, to: ticket) }
      audits.audit(admin: body, of: ticket)
      replica.admin(body, from: ticket, now: now, into: &effects)
    case .status:
      guard body.isEmpty else { throw .trailing(byteCount: body.count) }
      sendStatus(to: ticket)
    case .clusterStatus:
      guard body.isEmpty else { throw .trailing(byteCount: body.count) }
      if !rejectIfDenied(.monitor, to: ticket) { collectClusterStatus(for: ticket) }
    case .backup:
      if !rejectIfDenied(.administer, to: ticket) { try handleBackup(body, from: ticket) }
    case .authenticate: try authenticate(body, on: id, ticket)
    default: throw .invalid("frame kind on this connection")
    }
  }

  private mutating func handle(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from member: NodeID,
    on id: ConnectionID
  ) throws(WireError) {
    metrics.recordContact(member, now: now)
    peers.recordContact(member, on: id)
    let ticket = ForwardTicket(member: member, correlationID: request.correlationID)
    switch request.kind {
    case .consensus:
      var input = body.extracting(...)
      let message = try Message(decoding: &input)
      try input.expectEnd()
      guard bootstrap?.accepts(message, from: member) ?? true else { return }
      replica.receive(message, from: member, now: now)
    case .forward: replica.receiveForward(body, from: ticket, now: now, into: &effects)
    case .forwardAdmin: replica.receiveForwardAdmin(body, from: ticket, now: now, into: &effects)
    case .forwardReply: replica.receiveForwardReply(body, for: ticket, into: &effects)
    case .bootstrap: try handleBootstrapNotice(body, of: member, on: id)
    case .probe: append(to: id) { $0.appendFrame(.probeReply, correlationID: 0) { _ in } }
    case .probeReply: peers.didAnswerProbe(member, on: id)
    case .memberStatus: handleStatusRequest(of: member)
    case .memberStatusReply: try handleStatusReply(body, of: member)
    default: throw .invalid("frame kind on this connection")
    }
  }

  // MARK: What the replica says

  /// Sends messages of the consensus protocol.
  ///
  /// A member that does not read is not waited for: the protocol repeats what matters.
  mutating func routeMessages() {
    let messages = effects.messages
    effects.messages = []
    for envelope in messages {
      var lane = Link.Lane.consensus
      // A snapshot is long, and heartbeats must not wait behind it.
      if case .snapshotChunk = envelope.message.body { lane = .bulk }
      guard let id = peers.connection(to: envelope.recipient, lane),
        connections[id].outbox.pendingByteCount <= 2 * settings.outboxByteLimit
      else { continue }
      peers.didUse(envelope.recipient, lane)
      append(to: id) { output in
        output.appendFrame(.consensus, correlationID: 0) { envelope.message.encode(into: &$0) }
      }
    }
  }

  /// Sends what clients cause between members, on connections of its own.
  ///
  /// Where too much waits already, a request is refused at once: it surely was not executed. A small one still finds room where
  /// a large one does not, so that sessions are renewed however much else their clients send.
  mutating func routeForwards() {
    guard !effects.forwards.isEmpty else { return }
    let forwards = effects.forwards
    effects.forwards = []
    for forward in forwards {
      let member = forward.ticket.member
      let kind: FrameKind =
        forward.isReply ? .forwardReply : forward.isAdmin ? .forwardAdmin : .forward
      guard let id = peers.connection(to: member, .bulk) else {
        if !forward.isReply { replica.didNotForward(forward.ticket, .noQuorum, into: &effects) }
        continue
      }
      let waiting = connections[id].outbox.pendingByteCount
      if forward.isReply {
        // The member asked for more than it reads. Its clients learn with the connection that the outcome is open.
        if waiting > 4 * settings.outboxByteLimit {
          close(id, because: "it does not read its answers")
          continue
        }
      } else if waiting > (forward.bytes.count > 1024 ? 4 : 8) * settings.outboxByteLimit {
        replica.didNotForward(forward.ticket, .busy, into: &effects)
        continue
      }
      peers.didUse(member, .bulk)
      connections[id].outbox.appendFrame(
        kind,
        correlationID: forward.ticket.correlationID,
        forward.bytes.span
      )
      connections.scheduleFlush(id)
    }
  }

  mutating func routeReplies() {
    guard !effects.replies.isEmpty else { return }
    // Taken out, so that connections can be changed meanwhile; the memory is put back.
    var replies: [ReplyLocation] = []
    var bytes: [UInt8] = []
    swap(&replies, &effects.replies)
    swap(&bytes, &effects.replyBytes)
    for reply in replies {
      let id = ConnectionID(token: reply.ticket.connection)
      let content = bytes.span.extracting(reply.range)
      measure(content, to: reply.ticket)
      guard hasConnection(id) else { continue }
      if connections[id].codec.isTranslated {
        handleReply(content, to: reply.ticket.correlationID, on: id)
        continue
      }
      connections[id].outbox.appendFrame(
        .reply,
        correlationID: reply.ticket.correlationID,
        content
      )
      connections.scheduleFlush(id)
    }
    replies.removeAll(keepingCapacity: true)
    bytes.removeAll(keepingCapacity: bytes.capacity <= 8 << 20)
    if effects.replies.isEmpty {
      swap(&replies, &effects.replies)
      swap(&bytes, &effects.replyBytes)
    }
  }

  /// What is wrong with an operator's request that only this node's edge can see.
  private func validationError(ofAdmin body: borrowing Span<UInt8>) -> Failure? {
    var input = body.extracting(...)
    guard case .change(let change)? = try? AdminRequest(decoding: &input) else { return nil }
    for wish in change.updates where !wish.address.isEmpty {
      let text = String(decoding: wish.address, as: UTF8.self)
      guard settings.host(text) == nil else { continue }
      return Failure(.invalidMembership, bytes: Array("'\(text)' is not an address".utf8))
    }
    return nil
  }
}

import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Dispatch of requests to the replica and routing of its effects.
extension Server {
  /// Dispatches a request from a client or member.
  ///
  /// `body` is valid only for the duration of the call.
  mutating func handle(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from id: ConnectionID,
    retrying retry: (arrivedAt: Instant, nodeSequence: NodeSequence?)? = nil
  ) throws(WireError) {
    isAnsweringProbes = request.isLivenessProbe
    switch connections[id].admission.peer {
    case .member(let member): try handle(request, body, from: member, on: id)
    case .client:
      let header = request.kind == .request ? RequestHeader(body) : nil
      var ticket = ClientTicket(
        connection: id.token,
        correlationID: request.correlationID,
        arrivedAt: retry?.arrivedAt ?? now,
        operationKind: header?.operationKind ?? .read,
        credential: credential(of: request, on: id)
      )
      ticket.frameKind = request.kind
      ticket.commandKind = header?.kind
      ticket.exportsSnapshot = request.exportsSnapshot
      ticket.nodeSequence = retry?.nodeSequence
      ticket.reservedByteCount = body.count + RequestWindow.requestOverhead
      ticket.isExpensive = header?.mayBeExpensive ?? (request.kind == .clusterStatus)
      connections[id].flow.didBegin(ticket)
      memory.didBeginRequest(byteCount: ticket.reservedByteCount)
      if request.kind == .watch {
        connections[id].retained.pendingWatchByteCount += ticket.watchByteCount
      }
      do throws(WireError) {
        try handle(request, header, body, fromClient: id, ticket)
      } catch {
        guard request.isTranslated else {
          // A malformed frame gets no reply.
          release(ticket, replyByteCount: 0)
          throw error
        }
        effects.reply(Failure(.malformed), to: ticket)
      }
    case .unknown: throw .invalid("frame before the handshake")
    }
  }

  /// Dispatches a client's request, which has a header if it is a write.
  private mutating func handle(
    _ request: CodecRequest,
    _ header: RequestHeader?,
    _ body: borrowing Span<UInt8>,
    fromClient id: ConnectionID,
    _ ticket: ClientTicket
  ) throws(WireError) {
    if let failure = accessError(of: request, body, ticket, on: id) {
      return sendReply(failure.encoded().span, to: ticket)
    }
    if let header {
      if let failure = peerTLSError(for: header, body) { return effects.reply(failure, to: ticket) }
      let isInProcess = connections[id].source == .thisProcess
      // Each frontend refuses writes in its own way, and still cleans up after its connections.
      if !request.isTranslated,
        let code = replica.serviceError(forWrite: header, isInProcess: isInProcess)
      {
        return effects.reply(Failure(code), to: ticket)
      }
      if header.isSmallRenewal { connections[id].activity.sendsRenewals = true }
      var ticket = ticket
      if request.isDelegated { ticket.credential = ticket.credential.delegated }
      return handleWrite(body, isTranslated: request.isTranslated, from: ticket)
    }
    switch request.kind {
    case .query: handleQuery(body, from: ticket)
    case .watch:
      connections[id].activity.hasWatches = true
      charge(4 * WorkBudget.requestCost, to: id)
      if let failure = stateError(on: id) { return sendReply(failure.encoded().span, to: ticket) }
      replica.handleWatchRequest(body, from: ticket, into: &effects)
    case .progress:
      guard body.isEmpty else { throw .trailing(byteCount: body.count) }
      replica.sendWatchProgress(to: ticket, into: &effects)
    case .cancelWatch: replica.cancelWatch(body, from: ticket, into: &effects)
    case .admin:
      if let failure = validationError(forAdminRequest: body) {
        return effects.reply(failure, to: ticket)
      }
      replica.handleAdminRequest(body, from: ticket, now: now, into: &effects)
    case .status:
      guard body.isEmpty else { throw .trailing(byteCount: body.count) }
      guard !request.isLivenessProbe else {
        connections[id].activity.sendsProbes = true
        let reply = probeReply
        return sendReply(reply.span, to: ticket)
      }
      if !rejectIfDenied(request.statusAccess, to: ticket) { handleStatusQuery(from: ticket) }
    case .clusterStatus:
      guard body.isEmpty else { throw .trailing(byteCount: body.count) }
      if !rejectIfDenied(.monitor, to: ticket) { collectClusterStatus(for: ticket) }
    case .backup:
      if !rejectIfDenied(.backup, to: ticket) { try handleBackup(body, from: ticket) }
    case .initialize: try handleInitRequest(body, from: ticket)
    case .authenticate: sendReply(Reply.done.encoded().span, to: ticket)
    default: throw .invalid("frame kind on this connection")
    }
  }

  private mutating func handleWrite(
    _ body: borrowing Span<UInt8>,
    isTranslated: Bool,
    from ticket: ClientTicket
  ) {
    let id = ConnectionID(token: ticket.connection)
    var input = body.extracting(...)
    guard case .session(let session, let sequence, _)? = try? RequestIdentity(decoding: &input),
      session.isNodeOwned
    else {
      trackSession(of: body, by: ticket.credential, on: id)
      return replica.handleRequest(body, from: ticket, now: now, into: &effects)
    }
    guard isTranslated, session == .node, sequence == .zero, !input.isEmpty else {
      return effects.reply(Failure(.sessionExpired), to: ticket)
    }
    submitInNodeSession(body, ticket)
  }

  private mutating func handle(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from member: NodeID,
    on id: ConnectionID
  ) throws(WireError) {
    guard acceptPeerFrame(request, body, from: member, on: id) else { return }
    metrics.nodeMetrics.recordContact(member, now: now)
    peers.recordContact(member, on: id)
    let ticket = ForwardTicket(member: member, correlationID: request.correlationID)
    switch request.kind {
    case .consensus:
      var input = body.extracting(...)
      let message = try Message(decoding: &input)
      try input.expectEnd()
      guard accept(message, from: member, on: id) else { return }
      replica.receive(message, from: member, now: now)
      finishBootstrapIfMember()
    case .forward: replica.receiveForward(body, from: ticket, now: now, into: &effects)
    case .forwardAdmin: replica.receiveForwardAdmin(body, from: ticket, now: now, into: &effects)
    case .forwardReply: replica.receiveForwardReply(body, for: ticket, into: &effects)
    case .bootstrap: try handleBootstrapNotice(body, from: member, on: id)
    case .forwardInit: try handleForwardedInit(body, correlationID: request.correlationID, on: id)
    case .forwardInitReply: handleForwardedInitReply(body, correlationID: request.correlationID)
    case .probe: append(to: id) { $0.appendFrame(.probeReply, correlationID: 0) { _ in } }
    case .probeReply:
      peers.didReceiveProbeReply(member, on: id, now: now)
      replica.didMeasure(roundTrip: peers.quorumRoundTrip(in: replica.consensus.membership))
    case .memberStatus: handleStatusRequest(from: member)
    case .memberStatusReply: try handleStatusReply(body, from: member)
    default: throw .invalid("frame kind on this connection")
    }
  }

  // MARK: Routing replica effects

  /// Queues outgoing Raft messages.
  ///
  /// Messages to a disconnected or backlogged member are dropped, since Raft retransmits them.
  mutating func routeMessages() {
    guard !effects.messages.isEmpty else { return }
    defer { effects.messages.clear() }
    for envelope in effects.messages {
      var lane = Link.Lane.consensus
      // Send snapshots on the bulk lane so that they don't delay heartbeats.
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

  /// Queues forwarded requests and their replies on the bulk lane.
  ///
  /// If the lane is backlogged, a request fails immediately and is known not to have executed.
  /// Small requests get a higher limit so that heavy traffic can't starve session renewals.
  ///
  /// A restarted member can forward a request before this node has redialed the bulk lane. Small
  /// replies use the consensus lane until then, so that the member doesn't wait for its timeout.
  mutating func routeForwards() {
    guard !effects.forwards.isEmpty else { return }
    let forwards = effects.forwards
    effects.forwards = []
    for forward in forwards {
      let member = forward.ticket.member
      let kind: FrameKind =
        forward.isReply ? .forwardReply : forward.isAdmin ? .forwardAdmin : .forward
      let lane: Link.Lane =
        forward.isReply && peers.connection(to: member, .bulk) == nil ? .consensus : .bulk
      guard let id = peers.connection(to: member, lane) else {
        if !forward.isReply { replica.didFailToForward(forward.ticket, .noQuorum, into: &effects) }
        continue
      }
      let pendingBytes = connections[id].outbox.pendingByteCount
      var bytes = forward.bytes
      let isBacklogged = pendingBytes > (bytes.count > 1024 ? 4 : 8) * settings.outboxByteLimit
      if forward.isReply {
        // The cluster caches the reply, so the client gets it when it retries.
        if isBacklogged || lane == .consensus, bytes.count > 1024 {
          bytes = Failure(.leadershipLost).encoded()
        }
      } else if isBacklogged {
        replica.didFailToForward(forward.ticket, .busy, into: &effects)
        continue
      }
      peers.didUse(member, lane)
      connections[id].outbox.appendFrame(
        kind,
        correlationID: forward.ticket.correlationID,
        bytes.span
      )
      connections.scheduleFlush(id)
    }
  }

  mutating func routeReplies() {
    guard !effects.replies.isEmpty else { return }
    // Move the buffers out while `self` is mutated, then restore them to reuse their capacity.
    var replies: [ReplyLocation] = []
    var bytes: [UInt8] = []
    swap(&replies, &effects.replies)
    swap(&bytes, &effects.replyBytes)
    // The replies can reflect entries that were applied after the turn began.
    context.node.revision = replica.state.revision
    for reply in replies {
      let content = bytes.span.extracting(reply.range)
      switch ConnectionID(token: reply.ticket.connection) {
      case .nodeSessions: handleOpenReply(content, to: reply.ticket)
      case .authenticationCheck: handleAuthenticationCheck(content, to: reply.ticket)
      case let id:
        recordReply(content, to: reply.ticket)
        if hasConnection(id) { connections[id].flow.didRouteReplies() }
        complete(reply.ticket, with: content, canRunCodec: true)
      }
    }
    replies.removeAll(keepingCapacity: true)
    bytes.removeAll(keepingCapacity: bytes.capacity <= 8 << 20)
    if effects.replies.isEmpty {
      swap(&replies, &effects.replies)
      swap(&bytes, &effects.replyBytes)
    }
  }

  /// Sends a reply that the server produced itself.
  mutating func sendReply(_ reply: borrowing Span<UInt8>, to client: ClientTicket) {
    let id = ConnectionID(token: client.connection)
    if hasConnection(id) { charge(WorkBudget.requestCost + 4 * reply.count, to: id) }
    recordIfDenied(reply, to: client)
    // Running the codec now could recurse, because it may have submitted the request.
    complete(client, with: reply, canRunCodec: false)
  }

  /// Releases the resources of a request whose connection has closed.
  mutating func completeWithoutReply(_ ticket: ClientTicket) {
    if let sequence = ticket.nodeSequence { nodeSessions.release(sequence) }
    memory.didFinishOrphanedRequest(
      byteCount: ticket.reservedByteCount,
      of: ConnectionID(token: ticket.connection)
    )
  }

  /// Releases a request's resources and passes its reply to the client or its codec.
  private mutating func complete(
    _ ticket: ClientTicket,
    with reply: borrowing Span<UInt8>,
    canRunCodec: Bool
  ) {
    let id = ConnectionID(token: ticket.connection)
    guard hasConnection(id) else { return completeWithoutReply(ticket) }
    if ticket.operationKind != .read, mustDropReply(byteCount: reply.count, to: ticket) {
      let failure = Failure(.leadershipLost).encoded()
      return complete(ticket, with: failure.span, canRunCodec: canRunCodec)
    }
    release(ticket, replyByteCount: reply.count)
    if connections[id].codec.isTranslated {
      handleReply(reply, to: ticket, canRunCodec: canRunCodec)
    } else {
      connections[id].outbox.appendFrame(.reply, correlationID: ticket.correlationID, reply)
      if ticket.isExpensive { updateMemoryUsage(of: id) }
    }
    if hasConnection(id) { connections.scheduleFlush(id) }
  }

  /// Removes a request from its connection's window.
  @inline(__always)
  private mutating func release(_ ticket: ClientTicket, replyByteCount: Int) {
    let id = ConnectionID(token: ticket.connection)
    connections[id].flow.didFinish(ticket, replyByteCount: replyByteCount, now: now)
    memory.didFinishRequest(byteCount: ticket.reservedByteCount)
    if ticket.frameKind == .watch {
      connections[id].retained.pendingWatchByteCount -= ticket.watchByteCount
    }
    if ticket.frameKind == .watch || ticket.frameKind == .cancelWatch { measureTables(of: id) }
  }

  /// Returns an error if an admin request contains an invalid or insecure address.
  ///
  /// The server checks this because the replica can't parse addresses.
  func validationError(forAdminRequest body: borrowing Span<UInt8>) -> Failure? {
    var input = body.extracting(...)
    let addresses: [[UInt8]] =
      switch try? AdminRequest(decoding: &input) {
      case .change(let change)?: change.updates.map(\.address)
      case .replaceMember(let replacement)?: [replacement.address]
      default: []
      }
    for bytes in addresses where !bytes.isEmpty {
      let address = String(decoding: bytes, as: UTF8.self)
      guard settings.host(address) != nil else {
        return Failure(.invalidMembership, bytes: Array("invalid address '\(address)'".utf8))
      }
      if let failure = peerTLSError(forNewAddress: address) { return failure }
    }
    return nil
  }
}

extension ClientTicket {
  /// The upper bound on the memory of the watch that this request starts.
  fileprivate var watchByteCount: Int {
    WatchTable.byteCount(ofWatchWithBounds: reservedByteCount - RequestWindow.requestOverhead)
  }
}

extension CodecRequest {
  /// Whether a native client is only checking that the node is alive and current.
  var isLivenessProbe: Bool { kind == .status && correlationID == 0 && !isTranslated }

  /// The permission to request a status, of which a codec that delegates reveals only a part.
  fileprivate var statusAccess: Access { isDelegated ? .authenticated : .monitor }
}

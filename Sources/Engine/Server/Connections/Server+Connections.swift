import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// Connection lifecycle and I/O.
extension Server {
  /// The number of connections accepted beyond the limit so that they can be sent a rejection.
  package static let rejectionHeadroom = 64
  package static let maxReadSize = ConnectionScheduler.maxReadSize
  /// The kernel memory that a stranger's socket may keep after it is closed.
  ///
  /// If the peer acknowledges nothing, that memory stays for minutes, and nobody is charged for it.
  /// A larger socket is reset, but first gets until its deadline to deliver its output.
  private static let maxClosedSocketByteCount = 20 << 10

  /// Registers an inbound connection, or returns `nil` if the server is full and must drop it.
  package mutating func didAccept(
    from source: ConnectionSource = .network,
    address: String? = nil
  ) -> ConnectionID? {
    metrics.increment(\.acceptedConnections)
    scheduler.charge(2 * Self.systemCallCost)
    let limit = settings.connectionLimit + Self.rejectionHeadroom
    evictPendingHandshakes(below: limit)
    guard connections.count < limit else {
      metrics.increment(\.rejectedAtConnectionLimit)
      return nil
    }
    let deadline = now.advanced(by: settings.handshakeTimeout)
    let admission: Admission =
      source.isOwner
      ? .owner(memory.account(of: payingUser(for: .owner)), until: deadline)
      : .inbound(until: deadline)
    let id = add(Connection(admission: admission, codec: .undecided, source: source))
    connections[id].address = address
    connections[id].gate.isPrivate = source != .network
    if source.isOwner {
      connections[id].gate.credential = .owner
      updateMemoryUsage(of: id)
    }
    return id
  }

  /// Handles an `accept` failure, such as running out of file descriptors.
  ///
  /// The server stops accepting for one second to avoid a busy loop.
  package mutating func didFailToAccept(because reason: String) {
    metrics.increment(\.acceptFailures)
    logThrottled(.error, "\(reason): pausing new connections for 1 second")
    timers.scheduleAcceptRetry(at: now.advanced(by: .seconds(1)))
    steps.append(.listen(false))
  }

  /// Charges for a TLS operation, whether or not it yielded plaintext.
  ///
  /// - Parameters:
  ///   - id: The connection.
  ///   - nanoseconds: The time that the operation took, which its size doesn't predict.
  ///   - heldByteCount: The memory that the connection's TLS state takes now.
  ///   - hasAnswered: Whether the node has sent its part of the handshake.
  package mutating func didUseTLS(
    on id: ConnectionID,
    nanoseconds: Int,
    heldByteCount: Int,
    hasAnswered: Bool
  ) {
    guard hasConnection(id), !connections[id].admission.isMember else { return }
    charge(nanoseconds, to: id)
    connections[id].hasAnsweredHandshake = hasAnswered
    guard connections[id].retained.transportByteCount != heldByteCount else { return }
    connections[id].retained.transportByteCount = heldByteCount
    updateMemoryUsage(of: id)
  }

  /// Returns the member hint to offer as an ALPN protocol on an outbound connection, if any.
  ///
  /// Until its handshake is done, a member looks like any stranger, and may even share their
  /// address. The hint lets it skip their queue, and grants nothing else. It is derived from the
  /// receiver's incarnation, which strangers don't know.
  package func memberHint(for id: ConnectionID) -> [UInt8]? {
    let member = peers.member(dialedOn: id).flatMap { replica.consensus.membership[$0] }
    return member.flatMap { Self.memberHint(of: $0.incarnation) }
  }

  /// Looks for this node's member hint in the start of a TLS handshake that hasn't been read yet.
  package mutating func didPeek(at hello: ArraySlice<UInt8>, on id: ConnectionID) {
    guard hasConnection(id) else { return }
    connections[id].startsWithHello = true
    guard let hint = Self.memberHint(of: replica.consensus.incarnation) else { return }
    connections[id].hasMemberHint = hello.indices.contains {
      hello[$0] == hint[0] && hello[$0...].starts(with: hint)
    }
  }

  private static func memberHint(of incarnation: Incarnation) -> [UInt8]? {
    guard incarnation != .zero else { return nil }
    let prefix = Array("roost-".utf8)
    return prefix + SHA256.hash((prefix + incarnation.encoded())[...]).prefix(16)
  }

  /// Records a completed TLS handshake.
  ///
  /// The driver must call this before delivering any data from the connection.
  ///
  /// - Parameters:
  ///   - id: The connection.
  ///   - certificate: The peer's verified certificate, or `nil` if it didn't present one.
  package mutating func didCompleteTLSHandshake(_ id: ConnectionID, _ certificate: PeerCertificate?)
  {
    guard hasConnection(id) else { return }
    connections[id].isEncrypted = true
    connections[id].gate.isPrivate = true
    connections[id].certificate = certificate
    if let name = certificate?.commonName, !name.isEmpty {
      connections[id].gate.credential = Credential(commonName: Array(name.utf8).span)
    }
  }

  /// Returns whether the connection is unencrypted even though it requires TLS.
  func isMissingRequiredTLS(_ id: ConnectionID) -> Bool {
    guard settings.encryption == .required, !connections[id].isEncrypted else { return false }
    switch connections[id].source {
    case .thisProcess, .dataDirectory, .unixSocket: return false
    case .loopback, .network: return true
    }
  }

  /// Closes the oldest connections that haven't completed a handshake or authenticated, until the
  /// connection count is below `limit`.
  ///
  /// This keeps a flood of idle connections from locking out clients that handshake promptly.
  mutating func evictPendingHandshakes(below limit: Int, sparing spared: ConnectionID? = nil) {
    while connections.count >= limit, let oldest = connections.pendingHandshakes.first,
      oldest != spared
    {
      metrics.increment(\.timedOutConnections)
      close(oldest)
    }
  }

  /// Handles a connection that failed or was closed by the peer.
  ///
  /// Set `wasRefused` if an outbound connection failed because nothing listens at the address.
  package mutating func didDisconnect(
    _ id: ConnectionID,
    because reason: String?,
    wasRefused: Bool = false
  ) {
    if wasRefused { peers.didReceiveRefusal(on: id) }
    close(id, because: reason)
  }

  /// Handles the end of a connection's input.
  ///
  /// A client may have closed only its side, so it still gets the replies to complete requests.
  package mutating func didReachEndOfInput(on id: ConnectionID) {
    guard hasConnection(id) else { return }
    connections[id].flow.didReachEnd()
    guard connections[id].admission.isClient else { return close(id) }
    guard isFinished(id) else { return }
    if connections[id].charge.account.isAnonymous { beginClosing(id) } else { close(id) }
  }

  /// Records a reset, which would go unnoticed while the connection is neither read nor written.
  package mutating func markFailed(_ id: ConnectionID) {
    if hasConnection(id) { connections[id].flow.didFail(now: now) }
  }

  // MARK: Sending

  /// Schedules a flush for a connection that has become writable.
  package mutating func markWritable(_ id: ConnectionID) {
    if hasConnection(id), connections[id].outbox.pendingByteCount > 0 {
      connections.scheduleFlush(id)
    }
  }

  /// Flushes a connection's outbox using `send`, which returns the number of bytes it wrote.
  package mutating func send(
    on id: ConnectionID,
    _ send: (_ bytes: [UInt8], _ offset: Int) -> Int
  ) {
    guard hasConnection(id), canSend(id) else { return }
    let pendingBytesBefore = connections[id].outbox.pendingByteCount
    let eventBytes = connections[id].outbox.send(send)
    if eventBytes > 0 { replica.didSendEvents(eventBytes, on: id.token) }
    let pendingBytes = connections[id].outbox.pendingByteCount
    connections.didFlush(id, leaving: pendingBytes)
    if pendingBytes < pendingBytesBefore { connections[id].flow.didMakeProgress(now: now) }
    if connections[id].admission.isClient, connections[id].charge.account.isAnonymous {
      // If the connection is closing, the result decides when to close it.
      steps.append(.inspect(id))
      reschedule(id)
    } else if connections[id].admission.isClosing,
      pendingBytes == 0 || !connections[id].admission.isClient
    {
      close(id)
    } else if connections[id].admission.isMember, pendingBytes > 16 * settings.outboxByteLimit {
      metrics.increment(\.slowConsumers)
      close(id, because: "send buffer limit exceeded; the peer isn't reading replies")
    } else {
      reschedule(id)
    }
  }

  /// Handles the result of inspecting the socket of a link or of a stranger.
  ///
  /// `bufferByteCount` is the kernel's memory for both the unread and the unacknowledged bytes.
  package mutating func didInspect(
    _ id: ConnectionID,
    unacknowledgedByteCount: Int,
    bufferByteCount: Int
  ) {
    guard hasConnection(id) else { return }
    guard connections[id].charge.account.isAnonymous else {
      return didInspectLink(id, unacknowledgedByteCount: unacknowledgedByteCount)
    }
    let old = connections[id].charge
    connections[id].charge.socketByteCount = bufferByteCount
    memory.update(from: old, to: connections[id].charge)
    guard connections[id].admission.isClosing, connections[id].outbox.pendingByteCount == 0,
      unacknowledgedByteCount == 0 || bufferByteCount <= Self.maxClosedSocketByteCount
    else { return }
    close(id)
  }

  private func canSend(_ id: ConnectionID) -> Bool {
    !connections[id].admission.isDialing || connections[id].outbox.pendingByteCount > 0
  }

  /// Returns the number of unsent bytes on a connection.
  package func pendingByteCount(on id: ConnectionID) -> Int {
    hasConnection(id) ? connections[id].outbox.pendingByteCount : 0
  }

  /// Calls `body` to append to a connection's outbox, then schedules a flush.
  mutating func append(to id: ConnectionID, _ body: (inout [UInt8]) -> Void) {
    connections[id].outbox.append(body)
    connections.scheduleFlush(id)
  }

  // MARK: Connection table

  /// Returns whether the connection still exists.
  package func hasConnection(_ id: ConnectionID) -> Bool { connections.contains(id) }

  mutating func add(_ connection: Connection) -> ConnectionID {
    let id = connections.add(connection)
    connections[id].charge.account = connection.admission.account
    connections[id].accountChangedAt = now
    memory.add(connections[id].charge)
    return id
  }

  /// Advances a connection's lifecycle.
  mutating func handle(_ event: Admission.Event, on id: ConnectionID) {
    if case .didAdmit(_, let credential?) = event,
      credential != connections[id].admission.credential
    {
      recordLogin(with: credential, on: id)
    }
    switch connections.handle(event, on: id) {
    case .none: break
    case .moveCharge(let account):
      let old = connections[id].charge
      connections[id].charge.account = account
      if !account.isAnonymous { connections[id].charge.socketByteCount = 0 }
      connections[id].accountChangedAt = now
      memory.add(connections[id].charge)
      memory.remove(old)
    }
  }

  /// Stops reading a connection, and closes it once its output has been sent.
  mutating func beginClosing(_ id: ConnectionID) {
    handle(.didBeginClosing, on: id)
    connections.scheduleFlush(id)
  }

  /// Removes a connection and instructs the driver to close its socket.
  mutating func close(_ id: ConnectionID, because reason: String? = nil) {
    guard hasConnection(id) else { return }
    if let reason, !peers.isLink(id) { reportClosure(of: id, because: reason) }
    if connections[id].codec.isTranslated { submitCleanupRequests(id) }
    var canceled = connections[id].activity.hasWatches ? replica.removeWatches(id.token) : []
    while let query = connections[id].flow.takeQuery() { canceled.append(query.client) }
    var peer = peers.member(dialedOn: id)
    if case .member(let member) = connections[id].admission.peer {
      peers.removeInbound(id, from: member)
      peer = member
    }
    if let peer { checkForFailure(of: peer) }
    for sequence in retries.removeAll(on: id) { nodeSessions.release(sequence) }
    let requestByteCount = connections[id].flow.window.reservedByteCount
    memory.didClose(id, with: connections[id].charge, orphaning: requestByteCount)
    scheduler.didClose(id, from: ClientOrigin(connections[id].address))
    passwords.didClose(id, now: now)
    if connections[id].workerName == nil {
      if connections[id].charge.account.isAnonymous {
        steps.append(.resetOnClose(id, byteLimit: Self.maxClosedSocketByteCount))
      }
      steps.append(.close(id))
    }
    connections.remove(id)
    for ticket in canceled { completeWithoutReply(ticket) }
    if let loss = peers.didLose(id, because: reason, now: now) { handleLinkLoss(loss) }
  }
}

import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// Connections: how they come, bring bytes and go.
extension Server {
  /// Connections above the limit that are taken only to be told that there is no room.
  package static let rejectionHeadroom = 64
  package static let maxReadSize = ReadScheduler.maxReadSize
  /// What is read ahead from a client whose codec is paused.
  private static let pausedByteLimit = 1 << 18

  /// Somebody has connected; nil: there is no room, and the connection is to be dropped.
  package mutating func didAccept(from source: ConnectionSource = .network) -> ConnectionID? {
    metrics.increment(\.accepted)
    let limit = settings.connectionLimit + Self.rejectionHeadroom
    evictPendingHandshakes(below: limit)
    guard connections.count < limit else {
      metrics.increment(\.rejectedAtConnectionLimit)
      return nil
    }
    let until = now.advanced(by: settings.handshakeTimeout)
    let id = connections.add(
      Connection(codec: .undecided, phase: .handshaking(until: until), source: source)
    )
    // They may read and write the node's files anyway.
    if source == .thisProcess || source == .dataDirectory { connections[id].credential = .owner }
    return id
  }

  /// The system has no descriptor for another connection.
  ///
  /// To try again at once would spin, so the node takes none for a second.
  package mutating func didNotAccept(because reason: String) {
    metrics.increment(\.acceptFailures)
    logThrottled(.error, "\(reason): new connections wait for a second")
    timers.scheduleAcceptRetry(at: now.advanced(by: .seconds(1)))
    steps.append(.listen(false))
  }

  /// A connection is encrypted from now on; the driver says so before it hands over the first byte.
  ///
  /// - Parameters:
  ///   - id: The connection.
  ///   - certificate: What the other side has shown, and the driver has checked; nil: nothing.
  package mutating func didSecure(_ id: ConnectionID, _ certificate: PeerCertificate?) {
    guard hasConnection(id) else { return }
    connections[id].isEncrypted = true
    connections[id].certificate = certificate
    if let name = certificate?.commonName, !name.isEmpty {
      connections[id].credential = Credential(commonName: Array(name.utf8).span)
    }
  }

  /// Whether a connection has to be encrypted and is not.
  func isMissingRequiredTLS(_ id: ConnectionID) -> Bool {
    guard settings.encryption == .required, !connections[id].isEncrypted else { return false }
    switch connections[id].source {
    case .thisProcess, .dataDirectory, .unixSocket: return false
    case .loopback, .network: return true
    }
  }

  /// Ends the oldest connections that have not greeted until there is room for another.
  ///
  /// So a flood of silent connections pushes itself out, and who greets at once gets in.
  mutating func evictPendingHandshakes(below limit: Int) {
    while connections.count >= limit, let oldest = connections.popOldestHandshake() {
      metrics.increment(\.silent)
      close(oldest)
    }
  }

  /// The other side has closed, or the connection broke.
  package mutating func didDisconnect(_ id: ConnectionID, because reason: String?) {
    close(id, because: reason)
  }

  // MARK: Bytes that come

  /// There is something to read; the server remembers it until it has been read.
  ///
  /// So a driver needs to be told by its system once, and a connection that must wait costs nothing.
  package mutating func markReadable(_ id: ConnectionID) {
    guard hasConnection(id), !connections[id].isReadable else { return }
    connections[id].isReadable = true
    let peer = connections[id].peer
    reads.enqueue(id, isMember: connections[id].isMember || peer == .unknown && peers.isLink(id))
  }

  /// The next connection to read: members first, and all of them; clients share what a turn may read.
  mutating func nextToRead() -> ConnectionID? {
    while let id = reads.nextMember() {
      guard hasConnection(id) else { continue }
      connections[id].isReadable = false
      return id
    }
    while canReadClients, let id = reads.nextResumedClient() {
      guard hasConnection(id) else { continue }
      connections[id].isReadPaused = false
      if pauseReadsIfFull(id) { continue }
      processBufferedInput(of: id)
      if hasConnection(id), !connections[id].isReadPaused { markReadable(id) }
    }
    while canReadClients, let id = reads.nextClient() {
      guard hasConnection(id) else { continue }
      connections[id].isReadable = false
      // Whoever does not read answers can't ask more.
      if !connections[id].isReadPaused, !pauseReadsIfFull(id) { return id }
    }
    return nil
  }

  /// How much one read takes: where many clients wait, each gets its share of the turn, so that a newcomer is heard soon.
  func readByteLimit(of id: ConnectionID) -> Int {
    connections[id].isMember ? Self.maxReadSize : reads.clientReadLimit
  }

  private var canReadClients: Bool {
    effects.replyBytes.count <= settings.maxReplyBytesPerTurn
  }

  /// Stops reading from a connection while too much waits for its reader; true if it did.
  private mutating func pauseReadsIfFull(_ id: ConnectionID) -> Bool {
    guard connections[id].outbox.pendingByteCount > settings.outboxByteLimit else {
      return false
    }
    if !connections[id].isReadPaused { metrics.increment(\.flooding) }
    connections[id].isReadPaused = true
    return true
  }

  /// Takes the bytes of one read.
  ///
  /// They stay in the driver's buffer, which the next read overwrites.
  package mutating func didReceive(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) {
    guard hasConnection(id), !connections[id].isClosing else { return }
    if !connections[id].isMember { reads.didReadFromClient(byteCount: bytes.count) }
    if connections[id].inputBuffer.isEmpty {
      // The usual case: requests are handled where they were received, and only a torn last one is copied.
      let used = processInput(bytes, on: id)
      guard used < bytes.count, hasConnection(id) else { return }
      connections[id].inputBuffer.append(contentsOf: bytes.extracting(used..<bytes.count))
      connections[id].inputBufferedAt = now
      updateMemoryUsage(id)
    } else {
      connections[id].inputBuffer.append(contentsOf: bytes)
      processBufferedInput(of: id)
    }
    // A codec that waits for a reply takes no more; whoever goes on sending has to wait too.
    if hasConnection(id), connections[id].codec.isPaused,
      connections[id].inputBuffer.count > Self.pausedByteLimit
    {
      connections[id].isReadPaused = true
    }
  }

  private mutating func processBufferedInput(of id: ConnectionID) {
    let whole = connections[id].inputBuffer
    guard !whole.isEmpty else { return }
    connections[id].inputBuffer = []
    let used = processInput(whole.span, on: id)
    guard hasConnection(id) else { return }
    if used == 0 {
      connections[id].inputBuffer = whole
    } else {
      connections[id].inputBuffer = [UInt8](whole[used...])
      connections[id].inputBufferedAt = now
    }
    updateMemoryUsage(id)
  }

  /// Handles what is whole at the front of `bytes`, and answers how many bytes that were.
  private mutating func processInput(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) -> Int {
    var used = 0
    // Taken out while it is read: handling a request changes this value.
    var output = CodecOutput()
    swap(&output, &spareOutput)
    defer { swap(&output, &spareOutput) }
    while used < bytes.count, hasConnection(id), !connections[id].isClosing {
      output.removeAll()
      let rest = bytes.extracting(droppingFirst: used)
      if case .undecided = connections[id].codec, !detectProtocol(id, by: rest) { break }
      let count = connections[id].parse(rest, &context, &output)
      if connections[id].codec.isTranslated {
        processCodecOutput(output, from: id)
        used += count
        // It may have had its answer at once, and then the next request is due.
        if count == 0 || hasConnection(id) && connections[id].codec.isPaused { break }
        continue
      }
      if let greeting = output.greeting { handleGreeting(greeting, on: id) }
      let handled = handle(output, in: rest, on: id)
      if let failure = output.failure { closeMalformed(id, failure) }
      if let handled { return used + handled }
      used += count
      if count == 0 || output.greeting == nil { break }
    }
    return used
  }

  /// Chooses the protocol of a new connection; false if nothing more is read from it.
  private mutating func detectProtocol(_ id: ConnectionID, by bytes: borrowing Span<UInt8>) -> Bool
  {
    do throws(WireError) {
      try connections[id].codec.detect(bytes, settings.frontends)
    } catch {
      closeMalformed(id, error)
      return false
    }
    if connections[id].codec.isTranslated { admitTranslatedClient(id) }
    return !connections[id].isClosing
  }

  /// Handles the requests that a codec has found.
  ///
  /// - Returns: Where the first lies that has to wait, since there are too many answers already.
  private mutating func handle(
    _ output: CodecOutput,
    in bytes: borrowing Span<UInt8>,
    on id: ConnectionID
  ) -> Int? {
    for request in output.requests {
      guard hasConnection(id) else { return nil }
      let body =
        request.isTranslated
        ? output.requestBodies.span.extracting(request.body) : bytes.extracting(request.body)
      do throws(WireError) {
        try handle(request, body, from: id)
      } catch {
        closeMalformed(id, error)
        return nil
      }
      if effects.replyBytes.count > settings.maxReplyBytesPerTurn, !request.isTranslated,
        hasConnection(id), !connections[id].isMember
      {
        connections[id].isReadPaused = true
        reads.resume(id)
        return request.body.upperBound
      }
    }
    return nil
  }

  /// Bytes that follow no protocol end their connection: nothing behind them can be trusted.
  private mutating func closeMalformed(_ id: ConnectionID, _ error: WireError) {
    guard hasConnection(id) else { return }
    if case .tooLarge = error {
      metrics.increment(\.oversized)
    } else {
      metrics.increment(\.malformed)
    }
    guard connections[id].peer == .client || peers.isLink(id) == false else {
      return close(id, because: "\(error)")
    }
    logThrottled(.info, "a connection is closed: \(error)")
    // What was answered before still goes out.
    connections[id].isClosing = true
    connections.scheduleFlush(id)
  }

  // MARK: Bytes that go

  /// The connection takes bytes again.
  package mutating func markWritable(_ id: ConnectionID) {
    if hasConnection(id), connections[id].outbox.pendingByteCount > 0 {
      connections.scheduleFlush(id)
    }
  }

  /// Lets `send` take from the front of what waits on a connection; it answers how many bytes it took.
  package mutating func send(
    on id: ConnectionID,
    _ send: (_ bytes: [UInt8], _ offset: Int) -> Int
  ) {
    guard hasConnection(id), canSend(id) else { return }
    let waitingBefore = connections[id].outbox.pendingByteCount
    var events = connections[id].outbox.send(send)
    while connections[id].outbox.pendingByteCount == 0,
      connections[id].codec.isTranslated
    {
      connections[id].refill()
      guard connections[id].outbox.pendingByteCount > 0 else { break }
      events += connections[id].outbox.send(send)
    }
    if events > 0 { replica.didSendEvents(events, on: id.token) }
    let waiting = connections[id].outbox.pendingByteCount
    if waiting > 0, waiting < waitingBefore { peers.didMakeProgress(id, now: now) }
    updateMemoryUsage(id)
    if connections[id].isClosing {
      close(id)
    } else if waiting > 4 * settings.outboxByteLimit {
      metrics.increment(\.slow)
      close(id, because: "it does not read its answers")
    } else if connections[id].isReadPaused, waiting <= settings.outboxByteLimit {
      reads.resume(id)
    }
  }

  private func canSend(_ id: ConnectionID) -> Bool {
    if case .connecting = connections[id].phase {
      return connections[id].outbox.pendingByteCount > 0
    }
    return true
  }

  /// How many bytes wait to be sent on a connection.
  package func pendingByteCount(on id: ConnectionID) -> Int {
    hasConnection(id) ? connections[id].outbox.pendingByteCount : 0
  }

  /// Lets `body` add to what goes out on a connection.
  mutating func append(to id: ConnectionID, _ body: (inout [UInt8]) -> Void) {
    connections[id].outbox.append(body)
    connections.scheduleFlush(id)
  }

  // MARK: The table

  /// Whether a connection is still there.
  package func hasConnection(_ id: ConnectionID) -> Bool { connections.contains(id) }

  /// Forgets a connection; the driver closes it.
  mutating func close(_ id: ConnectionID, because reason: String? = nil) {
    guard hasConnection(id) else { return }
    if connections[id].codec.isTranslated { submitCleanupRequests(id) }
    if connections[id].hasWatches { replica.removeWatches(id.token) }
    if case .member(let member) = connections[id].peer { peers.removeInbound(id, from: member) }
    retries.removeAll(on: id)
    connections.remove(id)
    steps.append(.close(id))
    if let loss = peers.didLose(id, because: reason, now: now) {
      handleLinkLoss(loss)
    } else if let reason {
      logThrottled(.info, "a connection is closed: \(reason)")
    }
  }

  /// Counts again what is held for a client; if all clients together hold too much, the greediest goes.
  private mutating func updateMemoryUsage(_ id: ConnectionID) {
    guard !connections[id].isMember else { return }
    connections.updateMemoryUsage(of: id, retryByteCount: retries.byteCount(on: id))
    while let greediest = connections.largestConsumer(ifTotalExceeds: settings.heldByteLimit) {
      metrics.increment(\.slow)
      close(greediest, because: "all clients together leave too many answers unread")
    }
  }
}

import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// Connection lifecycle and I/O.
extension Server {
  /// The number of connections accepted beyond the limit so that they can be sent a rejection.
  package static let rejectionHeadroom = 64
  package static let maxReadSize = ReadScheduler.maxReadSize
  /// The maximum number of bytes to buffer from a client whose codec is paused.
  private static let pausedByteLimit = 1 << 18

  /// Registers an inbound connection, or returns `nil` if the server is full and must drop it.
  package mutating func didAccept(from source: ConnectionSource = .network) -> ConnectionID? {
    metrics.increment(\.acceptedConnections)
    let limit = settings.connectionLimit + Self.rejectionHeadroom
    evictPendingHandshakes(below: limit)
    guard connections.count < limit else {
      metrics.increment(\.rejectedAtConnectionLimit)
      return nil
    }
    let deadline = now.advanced(by: settings.handshakeTimeout)
    let id = connections.add(
      Connection(codec: .undecided, phase: .handshaking(until: deadline), source: source)
    )
    // These clients already have full access to the node's files.
    if source == .thisProcess || source == .dataDirectory { connections[id].credential = .owner }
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
    connections[id].certificate = certificate
    if let name = certificate?.commonName, !name.isEmpty {
      connections[id].credential = Credential(commonName: Array(name.utf8).span)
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

  /// Closes the oldest pending handshakes until the connection count is below `limit`.
  ///
  /// This keeps a flood of idle connections from locking out clients that handshake promptly.
  mutating func evictPendingHandshakes(below limit: Int) {
    while connections.count >= limit, let oldest = connections.popOldestHandshake() {
      metrics.increment(\.timedOutConnections)
      close(oldest)
    }
  }

  /// Handles a connection that failed or was closed by the peer.
  package mutating func didDisconnect(_ id: ConnectionID, because reason: String?) {
    close(id, because: reason)
  }

  // MARK: Receiving

  /// Queues a connection for reading.
  ///
  /// The server tracks readiness itself, so the driver can use edge-triggered notifications and
  /// paused connections cause no wakeups.
  package mutating func markReadable(_ id: ConnectionID) {
    guard hasConnection(id), !connections[id].isReadable else { return }
    connections[id].isReadable = true
    let peer = connections[id].peer
    reads.enqueue(id, isMember: connections[id].isMember || peer == .unknown && peers.isLink(id))
  }

  /// Returns the next connection to read, or `nil` if this turn's reads are finished.
  ///
  /// All members are read first. Clients then share the turn's read budget.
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
      // Apply backpressure to clients that aren't reading their replies.
      if !connections[id].isReadPaused, !pauseReadsIfFull(id) { return id }
    }
    return nil
  }

  /// Returns the maximum size of the next read.
  ///
  /// Clients split the turn's budget so that a newly readable client is served promptly.
  func readByteLimit(of id: ConnectionID) -> Int {
    connections[id].isMember ? Self.maxReadSize : reads.clientReadLimit
  }

  private var canReadClients: Bool {
    effects.replyBytes.count <= settings.maxReplyBytesPerTurn
  }

  /// Pauses reads and returns `true` if the connection's send buffer is over its limit.
  private mutating func pauseReadsIfFull(_ id: ConnectionID) -> Bool {
    guard connections[id].outbox.pendingByteCount > settings.outboxByteLimit else {
      return false
    }
    if !connections[id].isReadPaused { metrics.increment(\.readPauses) }
    connections[id].isReadPaused = true
    return true
  }

  /// Processes the bytes from one read.
  ///
  /// The bytes are borrowed from the driver's buffer, which the next read overwrites.
  package mutating func didReceive(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) {
    guard hasConnection(id), !connections[id].isClosing else { return }
    if !connections[id].isMember { reads.didReadFromClient(byteCount: bytes.count) }
    if connections[id].inputBuffer.isEmpty {
      // Fast path: handle requests in place and copy only the unconsumed remainder.
      let bytesConsumed = processInput(bytes, on: id)
      guard bytesConsumed < bytes.count, hasConnection(id) else { return }
      connections[id].inputBuffer.append(contentsOf: bytes.extracting(bytesConsumed..<bytes.count))
      connections[id].inputBufferedAt = now
      updateMemoryUsage(id)
    } else {
      connections[id].inputBuffer.append(contentsOf: bytes)
      processBufferedInput(of: id)
    }
    // A paused codec consumes no input, so stop reading to keep the buffer bounded.
    if hasConnection(id), connections[id].codec.isPaused,
      connections[id].inputBuffer.count > Self.pausedByteLimit
    {
      connections[id].isReadPaused = true
    }
  }

  private mutating func processBufferedInput(of id: ConnectionID) {
    let bufferedInput = connections[id].inputBuffer
    guard !bufferedInput.isEmpty else { return }
    connections[id].inputBuffer = []
    let bytesConsumed = processInput(bufferedInput.span, on: id)
    guard hasConnection(id) else { return }
    if bytesConsumed == 0 {
      connections[id].inputBuffer = bufferedInput
    } else {
      connections[id].inputBuffer = [UInt8](bufferedInput[bytesConsumed...])
      connections[id].inputBufferedAt = now
    }
    updateMemoryUsage(id)
  }

  /// Handles the complete requests in `bytes` and returns the number of bytes consumed.
  private mutating func processInput(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) -> Int {
    var bytesConsumed = 0
    // Move the scratch buffer out of `self`, which is mutated while handling requests.
    var output = CodecOutput()
    swap(&output, &scratchOutput)
    defer { swap(&output, &scratchOutput) }
    while bytesConsumed < bytes.count, hasConnection(id), !connections[id].isClosing {
      output.removeAll()
      let remaining = bytes.extracting(droppingFirst: bytesConsumed)
      if case .undecided = connections[id].codec, !detectProtocol(id, from: remaining) { break }
      let count = connections[id].parse(remaining, &context, &output)
      if connections[id].codec.isTranslated {
        processCodecOutput(output, from: id)
        bytesConsumed += count
        // If the reply was immediate, the codec can already parse the next request.
        if count == 0 || hasConnection(id) && connections[id].codec.isPaused { break }
        continue
      }
      if let handshake = output.handshake { handleHandshake(handshake, on: id) }
      let resumeOffset = handle(output, in: remaining, on: id)
      if let failure = output.failure { closeMalformed(id, failure) }
      if let resumeOffset { return bytesConsumed + resumeOffset }
      bytesConsumed += count
      if count == 0 || output.handshake == nil { break }
    }
    return bytesConsumed
  }

  /// Detects a new connection's protocol and returns `false` if the connection was rejected.
  private mutating func detectProtocol(
    _ id: ConnectionID,
    from bytes: borrowing Span<UInt8>
  ) -> Bool {
    do throws(WireError) {
      try connections[id].codec.detect(bytes, settings.frontends)
    } catch {
      closeMalformed(id, error)
      return false
    }
    if connections[id].codec.isTranslated { admitFrontendClient(id) }
    return !connections[id].isClosing
  }

  /// Handles the requests that a codec parsed.
  ///
  /// - Returns: The offset of the first deferred request if the turn's reply limit was reached, or
  ///   `nil` otherwise.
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

  /// Closes a connection after a protocol error, because the remaining input can't be trusted.
  private mutating func closeMalformed(_ id: ConnectionID, _ error: WireError) {
    guard hasConnection(id) else { return }
    if case .tooLarge = error {
      metrics.increment(\.oversizedFrames)
    } else {
      metrics.increment(\.malformedFrames)
    }
    guard connections[id].peer == .client || peers.isLink(id) == false else {
      return close(id, because: "\(error)")
    }
    logThrottled(.info, "closing connection: \(error)")
    // Flush the replies to earlier requests before closing.
    connections[id].isClosing = true
    connections.scheduleFlush(id)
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
    var eventBytes = connections[id].outbox.send(send)
    while connections[id].outbox.pendingByteCount == 0,
      connections[id].codec.isTranslated
    {
      var output = CodecOutput()
      connections[id].resume(&context, &output)
      guard connections[id].outbox.pendingByteCount > 0 else { break }
      eventBytes += connections[id].outbox.send(send)
    }
    if eventBytes > 0 { replica.didSendEvents(eventBytes, on: id.token) }
    let pendingBytes = connections[id].outbox.pendingByteCount
    if pendingBytes > 0, pendingBytes < pendingBytesBefore { peers.didMakeProgress(id, now: now) }
    updateMemoryUsage(id)
    if connections[id].isClosing {
      close(id)
    } else if pendingBytes > 4 * settings.outboxByteLimit {
      metrics.increment(\.slowConsumers)
      close(id, because: "send buffer limit exceeded; the peer isn't reading replies")
    } else if connections[id].isReadPaused, pendingBytes <= settings.outboxByteLimit {
      reads.resume(id)
    }
  }

  private func canSend(_ id: ConnectionID) -> Bool {
    if case .connecting = connections[id].phase {
      return connections[id].outbox.pendingByteCount > 0
    }
    return true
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

  /// Removes a connection and instructs the driver to close its socket.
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
      logThrottled(.info, "closing connection: \(reason)")
    }
  }

  /// Updates a client's memory usage and closes the largest consumers while over the global limit.
  private mutating func updateMemoryUsage(_ id: ConnectionID) {
    guard !connections[id].isMember else { return }
    connections.updateMemoryUsage(of: id, retryByteCount: retries.byteCount(on: id))
    while let largestConsumer = connections.largestConsumer(
      ifTotalExceeds: settings.maxClientBufferBytes
    ) {
      metrics.increment(\.slowConsumers)
      close(largestConsumer, because: "total client buffer limit exceeded")
    }
  }
}

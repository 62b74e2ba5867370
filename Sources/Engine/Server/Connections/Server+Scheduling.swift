import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// Fair scheduling and backpressure for clients.
///
/// A client's work waits on its connection until there is budget in the turn, room for the output,
/// and memory. Anything that may unblock a connection must call ``reschedule(_:)`` or flush it.
extension Server {
  /// The cost of one system call to read or write a socket.
  static let systemCallCost = 4096
  /// The time without progress after which a connection may be closed to free memory.
  static let stallTimeout = Duration.seconds(5)
  /// The limit on a stranger's requests in flight, whose memory an eviction wouldn't free.
  private static let maxStrangerRequests = 4
  private static let maxBytesFreedPerCheck = 16 << 20

  // MARK: Work budget

  /// Charges work to the turn and to the client that caused it.
  mutating func charge(_ work: Int, to id: ConnectionID) {
    scheduler.charge(work)
    connections[id].activity.charge(work, in: scheduler.turn)
  }

  /// Returns the work that may still be done for a client in this turn.
  func remainingWork(of id: ConnectionID) -> Int {
    let spent =
      connections[id].activity.workTurn == scheduler.turn ? connections[id].activity.work : 0
    return min(scheduler.remaining, max(scheduler.slice - spent, 0))
  }

  // MARK: Serving

  /// Serves queued connections, and returns the next one to read or `nil` if the stage is finished.
  mutating func nextToRead() -> ConnectionID? {
    while let id = scheduler.nextMember() {
      guard hasConnection(id) else { continue }
      connections[id].flow.didStartRead()
      return id
    }
    while let id = scheduler.nextClient() {
      guard hasConnection(id) else { continue }
      connections[id].flow.didLeaveQueue()
      // The connection became a member's while it was queued.
      let shouldRead =
        connections[id].admission.isMember ? connections[id].flow.isReadable : serve(id)
      guard hasConnection(id) else { continue }
      if shouldRead { beginRead(on: id) }
      reschedule(id)
      if shouldRead { return id }
    }
    return nil
  }

  /// Reads a newcomer once, so that it can log in instead of being evicted.
  ///
  /// Returns `false` if there is nothing to read, or if the input is an expensive TLS handshake.
  /// Evictions run at the end of a turn, so this takes nothing from the other clients' shares.
  mutating func grantLastRead(to id: ConnectionID) -> Bool {
    guard connections[id].admission.isQueued, connections[id].flow.isReadable,
      !connections[id].startsWithHello
    else { return false }
    scheduler.didGrantLastRead(to: id, from: ClientOrigin(connections[id].address))
    connections[id].flow.didLeaveQueue()
    // Leave the client only as much of its slice as closing the connection would cost.
    let withheldWork = max(scheduler.slice - ConnectionScheduler.closeCost, 0)
    connections[id].activity.charge(withheldWork, in: scheduler.turn)
    steps.append(.receive(id, byteLimit: AuthenticationGate.maxUnauthenticatedBytes))
    beginRead(on: id)
    return true
  }

  /// Charges for a read, which may not yield any input.
  private mutating func beginRead(on id: ConnectionID) {
    connections[id].flow.didStartRead()
    charge(Self.systemCallCost, to: id)
    // The driver performs this step after the read, so it measures what the read has left.
    inspectIfAnonymous(id)
    guard connections[id].admission.isQueued else { return }
    handle(.didStartReading(until: now.advanced(by: settings.handshakeTimeout)), on: id)
  }

  /// Runs a client's pending work, and returns whether to read from its socket.
  ///
  /// Input goes before output, so that a large response doesn't delay the client's other requests.
  private mutating func serve(_ id: ConnectionID) -> Bool {
    charge(WorkBudget.stepCost, to: id)
    if connections[id].flow.hasDeliveries { drainInbox(of: id) }
    guard hasConnection(id), mayAllocate(id) else { return false }
    if connections[id].flow.needsResume { resumeCodec(of: id) }
    if hasConnection(id), canParse(id) { processBufferedInput(of: id) }
    if hasConnection(id), canResume(id), remainingWork(of: id) > 0 { resumeCodec(of: id) }
    if hasConnection(id), !connections[id].flow.deferredQueries.isEmpty { serveQueries(of: id) }
    guard hasConnection(id) else { return false }
    let conditions = conditions(of: id)
    return connections[id].flow.canRead(conditions)
  }

  /// Updates a client's memory usage, and queues the client if it has work that can proceed.
  mutating func reschedule(_ id: ConnectionID) {
    guard !connections[id].admission.isMember else { return }
    updateMemoryUsage(of: id)
    guard !connections[id].flow.isScheduled, !connections[id].admission.isClosing else { return }
    // Fast path: a native client usually has nothing pending.
    guard
      connections[id].flow.isReadable || connections[id].flow.hasReachedEnd
        || connections[id].flow.hasBufferedInput || connections[id].codec.isTranslated
        || !connections[id].flow.deferredQueries.isEmpty
    else {
      connections[id].activity.isReadPaused = false
      return
    }
    let isPaused = connections[id].flow.hasBufferedInput && !acceptsRequests(id)
    if isPaused, !connections[id].activity.isReadPaused { metrics.increment(\.readPauses) }
    connections[id].activity.isReadPaused = isPaused
    let action = connections[id].flow.nextAction(
      conditions(of: id),
      isFinished: isFinished(id),
      mayAllocate: !memory.areBuffersFull || mayAllocate(id),
      mayServeQuery: !memory.areBuffersFull || mayServeNextQuery(id)
    )
    switch action {
    case .run: enqueue(id)
    case .waitForMemory: memory.addWaiter(id, of: connections[id].charge.account)
    case .close: beginClosing(id)
    case .idle: break
    }
  }

  /// Returns whether a client's input has ended, and it has no requests or unsent output.
  func isFinished(_ id: ConnectionID) -> Bool {
    connections[id].flow.hasReachedEnd && connections[id].flow.window.requestCount == 0
      && connections[id].outbox.pendingByteCount == 0
      && !connections[id].flow.hasDeliveries && retries.byteCount(on: id) == 0
      && !connections[id].gate.isPending && !canParse(id) && !canResume(id)
      && !connections[id].codec.isAwaitingWorker
  }

  private mutating func enqueue(_ id: ConnectionID) {
    let account = connections[id].charge.account
    guard account.isUser else {
      let queue = queue(for: id)
      guard queue == .newcomers else { return scheduler.enqueue(client: id, of: queue, .light) }
      return scheduler.enqueue(newcomer: id, from: ClientOrigin(connections[id].address))
    }
    let priority: ConnectionScheduler.Priority =
      connections[id].activity.work >= scheduler.heavyThreshold
      ? .heavy : connections[id].activity.sendsRenewals ? .renewing : .light
    scheduler.enqueue(client: id, of: account, priority)
  }

  /// Returns the account that pays for an unauthenticated connection's next step.
  ///
  /// Each stage has its own, so that a login or a health check doesn't wait behind handshakes.
  private func queue(for id: ConnectionID) -> AccountID {
    guard !connections[id].hasMemberHint else { return .members }
    guard connections[id].retained.transportByteCount > 0, !connections[id].isEncrypted,
      connections[id].charge.account == .strangers
    else { return connections[id].charge.account }
    return connections[id].hasAnsweredHandshake ? .handshakes : .newcomers
  }

  // MARK: Backpressure

  /// Returns whether the client may start another request.
  func acceptsRequests(_ id: ConnectionID) -> Bool {
    guard !connections[id].admission.isClosing, !connections[id].gate.isPending else {
      return false
    }
    if connections[id].outbox.isFull {
      guard !connections[id].codec.isTranslated,
        connections[id].flow.deferredQueries.count < settings.maxDeferredQueries
      else { return false }
    }
    if connections[id].admission.isStranger,
      connections[id].outbox.pendingByteCount > AuthenticationGate.maxUnauthenticatedBytes
        || connections[id].flow.window.requestCount >= Self.maxStrangerRequests
    {
      return false
    }
    let limit = settings.outboxByteLimit
    // While the node has a backlog, each connection gets one large request or a few small ones.
    let window = memory.hasRequestBacklog ? min(limit, memory.limits.allowance) : limit
    // Deferred queries can wait for unsent HTTP/2 data, which waits for a WINDOW_UPDATE in the
    // input. The codec limits its own requests, so keep parsing.
    return connections[id].outbox.pendingByteCount + connections[id].flow.inboxByteCount <= limit
      && (connections[id].flow.window.isOpen(bytes: window, requests: settings.maxRequestsInFlight)
        || connections[id].codecStatus.unsentByteCount > 0
          && !connections[id].flow.deferredQueries.isEmpty)
  }

  @inline(__always)
  func conditions(of id: ConnectionID) -> FlowControl.Conditions {
    let isOpen = !connections[id].admission.isClosing && !connections[id].gate.isPending
    let isPaused = connections[id].codecStatus.isPaused
    return FlowControl.Conditions(
      mayRead: isOpen && unauthenticatedReadLimit(of: id) > 0,
      mayReadAhead: isPaused && connections[id].flow.bufferedByteCount < settings.readAheadLimit,
      mayParse: connections[id].flow.hasBufferedInput && !isPaused && acceptsRequests(id),
      mayResume: isOpen && connections[id].codecStatus.hasPendingWork
        && !connections[id].outbox.isFull,
      mayReply: !connections[id].flow.deferredQueries.isEmpty && hasRoomForReply(id)
    )
  }

  private func canParse(_ id: ConnectionID) -> Bool {
    guard connections[id].flow.hasBufferedInput else { return false }
    // Computing this in the argument would copy the connection's flow control.
    let conditions = conditions(of: id)
    return connections[id].flow.canParse(conditions)
  }

  private func canResume(_ id: ConnectionID) -> Bool {
    guard connections[id].codec.isTranslated, !connections[id].admission.isClosing else {
      return false
    }
    let conditions = conditions(of: id)
    return connections[id].flow.canResume(conditions)
  }

  /// Returns the maximum size of the next read.
  func readByteLimit(of id: ConnectionID) -> Int {
    guard !connections[id].admission.isMember else { return Self.maxReadSize }
    // Read little more than one slice can parse, except in the middle of a large request.
    let limit =
      !hasUnrestrictedMemory(id)
      ? memory.limits.allowance
      : connections[id].flow.needsInput || connections[id].codec.isTranslated
        ? Self.maxReadSize : Self.maxReadSize / 4
    return max(min(limit, unauthenticatedReadLimit(of: id)), 1)
  }

  func hasRoomForReply(_ id: ConnectionID) -> Bool {
    let byteCount =
      connections[id].outbox.pendingByteCount + connections[id].flow.unroutedByteCount
      + connections[id].flow.inboxByteCount
    // One stalled HTTP/2 stream must not block the connection's other streams.
    return byteCount < min(Outbox.highWaterMark, settings.outboxByteLimit)
      && connections[id].codecStatus.unsentByteCount < 4 * settings.outboxByteLimit
  }

  /// Returns whether a write's reply must be dropped because its client is too far behind.
  ///
  /// The cluster caches the reply, so a retry gets it. The request window prevents this unless
  /// replies suddenly grow.
  func mustDropReply(byteCount: Int, to ticket: ClientTicket) -> Bool {
    guard byteCount > memory.limits.allowance else { return false }
    let id = ConnectionID(token: ticket.connection)
    let backlog = connections[id].outbox.pendingByteCount + connections[id].flow.inboxByteCount
    // The request's own memory doesn't count, or it would make every retry fail in the same way.
    let otherByteCount = memory.ledger.bufferByteCount - ticket.reservedByteCount
    return backlog > 8 * settings.outboxByteLimit
      || otherByteCount > memory.limits.exhaustedBuffers && !hasBufferRoom(id)
  }

  // MARK: Stalled connections

  /// Returns how long the server has waited for a client to read or to finish a large request.
  private mutating func stallDuration(of id: ConnectionID) -> Duration {
    // While a connection waits for memory, the server doesn't read its window updates.
    let hasOutput =
      connections[id].outbox.pendingByteCount > 0
      || connections[id].codecStatus.unsentByteCount > 0 && !connections[id].flow.isWaitingForMemory
    let isIdle =
      connections[id].flow.window.requestCount == 0 && !connections[id].flow.isScheduled
      && !connections[id].flow.isWaitingForMemory
    let holdsMemory =
      connections[id].charge.bufferByteCount >= Outbox.highWaterMark
      || connections[id].flow.loan != nil
    if !hasOutput, !(isIdle && holdsMemory) { connections[id].flow.didMakeProgress(now: now) }
    // The kernel reports a socket as writable only after much of its buffer has drained, so try a
    // send to detect a slow reader's progress.
    if hasOutput { connections.scheduleFlush(id) }
    return .nanoseconds(now.nanoseconds(since: connections[id].flow.progressAt))
  }

  /// Closes the clients that have stopped reading, sooner if others need their memory.
  mutating func closeStalledClients(among ids: [ConnectionID], of scan: inout ConnectionScan) {
    // Freeing memory takes time, so leave the remaining clients for the next check.
    let target = memory.ledger.bufferByteCount - Self.maxBytesFreedPerCheck
    // A user that has kept the buffers full loses connections even if its clients still read.
    let overfilling = memory.overfillingAccount(for: Self.stallTimeout * 2, now: now)
    for id in ids where hasConnection(id) && !connections[id].admission.isMember {
      let silence = stallDuration(of: id)
      let duration =
        connections[id].charge.account == overfilling ? max(silence, Self.stallTimeout) : silence
      let isBlocked = connections[id].admission.isClosing || !hasRoomForReply(id)
      if isBlocked, silence >= settings.frameTimeout {
        if memory.ledger.bufferByteCount > target { closeStalled(id) }
      } else if duration >= min(Self.stallTimeout, settings.frameTimeout), !hasBufferRoom(id),
        connections[id].charge.bufferByteCount > memory.limits.allowance
      {
        let weight = duration / .seconds(1) * Double(connections[id].charge.bufferByteCount)
        scan.candidates.insert(.init(id: id, weight: weight))
      }
    }
    guard scan.isFinished, memory.areBuffersFull else { return }
    let floor = max(memory.limits.buffersAfterClosingStalled, target)
    while scheduler.canClose, memory.ledger.bufferByteCount > floor,
      let id = scan.candidates.popFirst()?.id
    {
      if hasConnection(id) { closeStalled(id) }
    }
  }

  private mutating func closeStalled(_ id: ConnectionID) {
    guard scheduler.canClose else { return }
    metrics.increment(\.slowConsumers)
    close(id, because: "the client stopped reading replies or sending its request")
  }
}

import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// The event loop that drives the production `Server`, mirroring `Node`.
///
/// Checkers inspect each step before it executes, and power can fail between any two steps. Driver
/// bugs are injected here by modifying the server's inputs and outputs.
extension SimulatedCluster {
  /// Schedules a turn after a random wakeup delay.
  func wake(_ node: SimulatedNode) {
    scheduleTurn(node, at: now + node.random.draw(from: node.turnDelay ?? plan.turnDelay))
  }

  /// Queues an event for the next turn of a node, and wakes the node.
  func post(_ event: NodeProcess.Event, to node: SimulatedNode) {
    node.process?.pendingEvents.append(event)
    wake(node)
  }

  func scheduleTurn(_ node: SimulatedNode, at time: UInt64) {
    guard let process = node.process else { return }
    let time = max(time, now + Self.minTurnDuration, node.pausedUntil)
    guard time < process.nextTurn else { return }
    process.nextTurn = time
    queue.add(.turn(node: node.index, generation: process.generation), at: time)
  }

  func turn(_ node: SimulatedNode, _ generation: UInt64) {
    guard let process = node.process, process.generation == generation, process.nextTurn <= now
    else { return }
    process.nextTurn = .max
    guard now >= node.pausedUntil else { return scheduleTurn(node, at: node.pausedUntil) }
    report.turnCount += 1
    node.disk.advance(to: Instant(nanoseconds: now))
    let localTime = max(process.lastTurnTime, node.clock.localTime(at: now))
    if localTime.nanoseconds(since: process.lastTurnTime)
      > plan.settings.electionTimeout.upperBound.wholeNanoseconds
    {
      hit(.tickAfterLongSleep)
      if plan.bug == .driver(.noTickBeforeInput) {
        guard runTurn(process.lastTurnTime, node, process) else { return }
      }
    }
    process.lastTurnTime = localTime
    guard runTurn(localTime, node, process) else { return }
    if let downtime = process.downtimeAfterShutdown, process.withServer({ $0.isStopped }) {
      hit(.shutdownCompleted)
      return kill(node, downtime: downtime)
    }
    recordState(node, process)
    updateFingerprint(UInt64(node.index) << 32 | process.withReplica { $0.applied.rawValue })
    let deadline = min(
      node.clock.globalTime(at: process.withServer { $0.nextDeadline }),
      node.disk.nextDeadline.nanoseconds
    )
    scheduleTurn(node, at: deadline)
  }

  /// Runs one turn at the given local time, and returns `false` if the node crashed.
  private func runTurn(_ localTime: Instant, _ node: SimulatedNode, _ process: NodeProcess) -> Bool
  {
    process.server.beginTurn(now: localTime)
    if node.disk.hasCompletions, plan.bug != .driver(.diskSignalIgnored) {
      process.storage.diskDidSignal()
    }
    let events = process.pendingEvents
    process.pendingEvents.removeAll(keepingCapacity: true)
    for event in events { handleEvent(event, node, process) }
    while let step = process.server.next() {
      if node.identity == .zero { updateIdentity(of: node, process) }
      guard passCrashPoint(node), perform(step, node, process) else { return false }
      if case .pollStorage = step { checkTurn(node, process) }
    }
    checkTurn(node, process)
    checkMemory(node, process)
    checkWakeups(node, process)
    if process.withReplica({ $0.proposals.batchDeadline != nil }) { hit(.renewalDelayed) }
    if let violation = process.withServer({ $0.invariantViolation }) {
      reportViolation("server invariant", "node \(node.id): \(violation)")
    }
    let (work, limit) = process.withServer { ($0.turnWork, $0.maxTurnWork) }
    if work > limit {
      reportViolation(
        "turn over budget",
        "node \(node.id) did \(work) units of work; limit \(limit)"
      )
    }
    return true
  }

  private func handleEvent(
    _ event: NodeProcess.Event,
    _ node: SimulatedNode,
    _ process: NodeProcess
  ) {
    func id(_ connection: SimulatedConnection) -> ConnectionID? {
      guard let token = connection.end(at: node.index)?.token,
        process.connections[token] === connection
      else { return nil }
      return ConnectionID(token: token)
    }
    switch event {
    case .accepted(let connection):
      guard let id = process.server.didAccept(from: .loopback) else {
        return close(connection, at: node.index)
      }
      connection.acceptor?.token = id.token
      process.connections[id.token] = connection
    case .connected(let connection):
      guard let id = id(connection) else { return }
      process.server.didOpenSocket(id)
      process.server.didConnect(id)
    case .readable(let connection): if let id = id(connection) { process.server.markReadable(id) }
    case .writable(let connection): if let id = id(connection) { process.server.markWritable(id) }
    case .closed(let connection):
      if connection.upstream.hasForwardedRequests { hit(.forwardedAndLost) }
      guard let id = id(connection) else { return }
      let wasRefused = connection.acceptor == nil
      let reason = wasRefused ? "connection refused" : "connection reset"
      process.server.didDisconnect(id, because: reason, wasRefused: wasRefused)
    case .failureHint:
      let (leader, now) = process.withServer { ($0.replica.leader, $0.now) }
      process.server.replica.suspectFailure(of: leader, now: now)
    case .membershipChange(let members): beginMembershipChange(members, on: node, process)
    case .backupLoaded(let event, let identity): process.server.didLoadBackup(event, for: identity)
    case .replacement(let member): beginReplacement(of: member, on: node, process)
    case .shutdown: process.server.beginShutdown()
    case .leadershipTransfer:
      let didStart = process.server.replica.transferLeadership(now: process.server.now)
      if didStart { trace("node \(node.id)", "started leadership transfer") }
    }
  }

  /// Executes a server step, and returns `false` if the node crashed.
  private func perform(_ step: Step, _ node: SimulatedNode, _ process: NodeProcess) -> Bool {
    switch step {
    case .receive(let id, let byteLimit): receive(id, byteLimit, node, process)
    case .send(let id): send(id, node, process)
    case .connect(let id, let address): dial(id, address, node, process)
    case .close(let id):
      guard let connection = process.connections.removeValue(forKey: id.token) else { break }
      close(connection, at: node.index)
    case .store(let request): store(request, node, process)
    case .restore(let step, let identity): perform(step, for: identity, node, process)
    case .pollStorage: if process.storage.needsPoll { return pollStorage(node, process) }
    case .log(let line): trace("node \(node.id)", line.text)
    case .inspect(let id):
      let connection = process.connections[id.token]
      let count = connection?.outgoing(at: node.index).pendingByteCount ?? 0
      let total = count + (connection?.incoming(at: node.index).readableByteCount ?? 0)
      process.server.didInspect(id, unacknowledgedByteCount: count, bufferByteCount: total)
    case .exit(let error): reportViolation("exited", "node \(node.id): \(error.message)")
    case .resetOnClose, .listen, .notify, .yield, .audit: break
    }
    return true
  }

  // MARK: Connections

  private func dial(
    _ id: ConnectionID,
    _ address: String,
    _ node: SimulatedNode,
    _ process: NodeProcess
  ) {
    guard let host = Int(address), host < plan.nodeCount else {
      return process.server.didDisconnect(id, because: "unknown address")
    }
    // Injected bug: dial each address only once.
    if plan.bug == .driver(.peerNotReconnected), !process.dialedAddresses.insert("\(host)").inserted
    {
      return
    }
    let end = SimulatedConnection.End(
      host: node.index,
      generation: process.generation,
      token: id.token
    )
    process.connections[id.token] = open(from: end, to: host)
  }

  private func receive(
    _ id: ConnectionID,
    _ byteLimit: Int,
    _ node: SimulatedNode,
    _ process: NodeProcess
  ) {
    guard let connection = process.connections[id.token] else { return }
    let flow = connection.incoming(at: node.index)
    let availableBytes = min(flow.readableByteCount, byteLimit)
    let (bytes, annotations) = flow.read(network.readLength(available: availableBytes))
    for annotation in annotations { recordIncoming(annotation, on: connection, node) }
    if !bytes.isEmpty {
      if bytes.count < availableBytes { hit(.fragmentedFrame) }
      let isMalformed = process.withServer { server in
        let previousCount = server.counters.malformedFrames
        server.didReceive(bytes.span, on: id)
        return server.counters.malformedFrames > previousCount
      }
      if isMalformed { hit(.corruptFrame) }
    }
    if flow.readableByteCount > 0 {
      process.server.markReadable(id)
    } else if flow.hasReceivedEOF {
      process.server.didReachEndOfInput(on: id)
    }
  }

  private func recordIncoming(
    _ annotation: Flow.Annotation,
    on connection: SimulatedConnection,
    _ node: SimulatedNode
  ) {
    switch annotation {
    case .message(let message):
      record("receive", node, "\"from\":\(connection.peer(of: node.index)),\(message.jsonFields)")
    case .request(let correlationID, let kind, let isConfirmed):
      guard kind != .status else { return }
      trace("node \(node.id)", "\(kind) \(correlationID) on connection \(connection.id)")
      if kind == .watch { connection.hasWatches = true }
      connection.pendingResponses.insert(correlationID)
      guard isConfirmed else { return }
      connection.reads.didReceive(correlationID, commitIndex: checker.commitIndex)
    }
  }

  private func send(_ id: ConnectionID, _ node: SimulatedNode, _ process: NodeProcess) {
    guard let connection = process.connections[id.token] else { return }
    // Read this first, because `send` holds exclusive access to the server.
    let applied = process.withReplica { $0.applied }
    // If the handshake was lost, the server may have detected a different protocol.
    let isText = connection.usesTextProtocol || process.withServer { $0.isTranslated(id) }
    process.server.send(on: id) { bytes, offset in
      if isText {
        return write(text: bytes[offset...], on: connection, at: node.index)
      }
      let swappedIDs =
        plan.bug == .driver(.repliesSwapped)
        ? RequestForgery.swappedReplies(in: bytes.span.extracting(offset...)) : [:]
      return write(bytes, from: offset, on: connection, at: node.index) { header, body in
        let correlationID = swappedIDs[header.correlationID] ?? header.correlationID
        return makeChunks(header.kind, correlationID, body, on: connection, node, applied)
      }
    }
  }

  /// Checks an outgoing frame and returns the chunks to transmit for it.
  private func makeChunks(
    _ kind: FrameKind,
    _ correlationID: UInt64,
    _ body: ArraySlice<UInt8>,
    on connection: SimulatedConnection,
    _ node: SimulatedNode,
    _ applied: LogIndex
  ) -> [Flow.Chunk] {
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: correlationID) { $0 += body }
    switch kind {
    case .consensus:
      guard let message = try? Message(decodingAll: Array(body)) else {
        reportViolation("malformed frame", "node \(node.id) sent an undecodable Raft message")
        return []
      }
      recordOutgoing(message, from: node, on: connection)
      return [Flow.Chunk(bytes: bytes, annotation: .message(message))]
    case .reply: checkResponse(correlationID, body, on: connection, applied)
    case .forward:
      hit(.forwarded)
      connection.outgoing(at: node.index).hasForwardedRequests = true
      if plan.bug == .driver(.forwardedTwice) {
        let forgedBody = RequestForgery.withNewIdentity(Array(body))
        var duplicate: [UInt8] = []
        duplicate.appendFrame(kind, correlationID: correlationID) { $0 += forgedBody }
        return [Flow.Chunk(bytes: bytes), Flow.Chunk(bytes: duplicate)]
      }
    case .event:
      // The field at offset 1 is the number of watches that share the event.
      if body.count > 4, correlationID == 0, body[body.startIndex + 1] > 1 {
        hit(.watchEventShared)
      }
    case .bootstrap where plan.bug == .lifecycle(.identityIgnored):
      return [Flow.Chunk(bytes: RequestForgery.anonymousNotice(Array(body)))]
    case .forwardReply:
      if plan.bug == .driver(.forwardedRepliesDropped) { return [] }
    default: break
    }
    return [Flow.Chunk(bytes: bytes)]
  }

  private func recordOutgoing(
    _ message: Message,
    from node: SimulatedNode,
    on connection: SimulatedConnection
  ) {
    report.packetCount += 1
    let recipient = connection.peer(of: node.index)
    if let violation = node.durability.willSend(message, to: recipient) {
      reportViolation("not durable", "node \(node.id) \(violation)")
    }
    if let problem = duplicates?.willSend(message, to: recipient, on: connection.id) {
      reportViolation("entries resent", "node \(node.id) \(problem)")
    }
    checkIdentities(on: connection, from: node)
    connection.outgoing(at: node.index).senderIdentity = node.identity
    if node.hasNewDisk, !listedIncarnations.contains(message.incarnation) {
      reportViolation("waiting node spoke", "node \(node.id) sent \(message.traceDescription)")
    }
    trace("node \(node.id)", "to \(recipient): \(message.traceDescription)")
    record("send", node, "\"to\":\(recipient),\(message.jsonFields)")
    if case .voteReply(granted: true) = message.body { hit(.voteGranted, on: node) }
    if !plan.usesDatagrams { recordCoverage(message) }
  }

  private func checkResponse(
    _ correlationID: UInt64,
    _ reply: ArraySlice<UInt8>,
    on connection: SimulatedConnection,
    _ applied: LogIndex
  ) {
    if reply.prefix(2).elementsEqual([UInt8(ErrorCode.busy.rawValue), 0]) { hit(.busy) }
    if traceHandler != nil, connection.pendingResponses.contains(correlationID),
      let failure = try? Failure(decodingAll: Array(reply))
    {
      trace("node \(connection.downstream.from + 1)", "rejected \(correlationID): \(failure.code)")
    }
    connection.pendingResponses.remove(correlationID)
    let isSuccess = reply.prefix(2).elementsEqual([0, 0])
    let problem = connection.reads.didAnswer(correlationID, isSuccess: isSuccess, applied: applied)
    guard let problem else { return }
    reportViolation("stale read", "node \(connection.downstream.from + 1) \(problem)")
  }

  // MARK: Storage

  private func store(_ request: StorageRequest, _ node: SimulatedNode, _ process: NodeProcess) {
    switch request {
    case .write(let write):
      trace("node \(node.id)", write.traceDescription)
      record("write", node, write.jsonFields)
      recordCoverage(write, of: node, process)
      check(write, of: node, process)
      checkPromotions(in: write, of: process)
      checkProposals(in: write, of: node, process)
      if plan.bug == .driver(.reportBeforeSync) { didPersist(write.ticket, node, process) }
    case .save(let snapshot):
      trace("node \(node.id)", "saving snapshot at index \(snapshot.mark.index)")
      if nodes.contains(where: { $0.process?.isSavingSnapshot == true }) {
        hit(.concurrentSnapshots)
      }
      process.isSavingSnapshot = true
      hit(.snapshotStarted, on: node)
    case .scrub where plan.bug == .lifecycle(.filesNotScrubbed): return
    case .load: process.hasRequestedLoad = true
    default: break
    }
    process.storage.perform(InjectedBug.apply(plan.bug, to: request))
    // An injected bug can complete a write before the disk does.
    if case .journal = plan.bug { process.storage.diskDidSignal() }
  }

  private func pollStorage(_ node: SimulatedNode, _ process: NodeProcess) -> Bool {
    do throws(StorageFailure) {
      let results = try process.storage.takeResults()
      for result in results { handleCompletion(result, node, process) }
      return true
    } catch {
      trace("node \(node.id)", "exiting after storage failure: \(error)")
      let mayHaveLoadedDamage = node.disk.isDamaged && error.description.hasPrefix("cannot load")
      if !node.disk.hasInjectedError, !mayHaveLoadedDamage {
        reportViolation("unexplained exit", "node \(node.id) has no disk fault, but \(error)")
      }
      hit(.writeFailed)
      kill(node, downtime: 500_000_000)
      return false
    }
  }

  private func handleCompletion(
    _ result: StorageCompletion,
    _ node: SimulatedNode,
    _ process: NodeProcess
  ) {
    switch result {
    case .persisted(var ticket):
      if plan.bug == .driver(.reportNewest) {
        ticket = WriteTicket(process.pendingWrites.last ?? ticket.rawValue)
      }
      trace("node \(node.id)", "synced write \(ticket)")
      record("synced", node, "\"ticket\":\(ticket)")
      process.pendingWrites.removeAll { $0 <= ticket.rawValue }
      hit(.writeSynced, on: node)
      return didPersist(ticket, node, process)
    case .saved:
      process.isSavingSnapshot = false
      hit(.snapshotSaved, on: node)
    case .saveFailed:
      process.isSavingSnapshot = false
      hit(.snapshotFailed)
    case .received: hit(.snapshotReceived, on: node)
    case .rejected: hit(.snapshotFailed)
    case .loaded(let snapshot, var state):
      trace("node \(node.id)", "loaded snapshot at index \(snapshot.metadata.index)")
      hit(.snapshotLoaded)
      state.keysPerStep = plan.keysPerStep
      process.server.handleStorageCompletions([
        .loaded(snapshot, InjectedBug.injected(plan.bug, in: state))
      ])
      process.checkedIndex = process.withReplica { $0.applied }
      return checkTurn(node, process)
    case .diskSpace(let usage): if usage.logSpace != .available { hit(.diskFull) }
    case .readEntries(_, let entries): hit(entries == nil ? .entriesNotOnDisk : .entriesFromDisk)
    case .scrubbed(let status): if plan.bug == nil { check(status, of: node) }
    case .wrotePart: hit(.snapshotChunkWritten, on: node)
    case .read, .hashedMachine, .encodedBackup: break
    }
    process.server.handleStorageCompletions([result])
  }

  private func didPersist(_ ticket: WriteTicket, _ node: SimulatedNode, _ process: NodeProcess) {
    node.durability.didPersist(through: ticket.rawValue)
    process.server.handleStorageCompletions([.persisted(ticket)])
  }
}

extension SimulatedConnection {
  /// Returns the ID of the node at the opposite end from `host`.
  func peer(of host: Int) -> NodeID {
    NodeID(UInt64((host == upstream.from ? upstream.to : upstream.from) + 1))
  }
}

extension Write {
  /// A one-line summary of the write for traces.
  var traceDescription: String {
    var parts: [String] = []
    if let hardState { parts.append("term \(hardState.term) and vote \(hardState.vote)") }
    if let restart { parts.append("log reset after index \(restart.metadata.index)") }
    if let truncateFrom { parts.append("truncation from index \(truncateFrom)") }
    if let first = entries.first, let last = entries.last {
      parts.append("entries \(first.index)...\(last.index) of term \(last.term)")
    }
    return "write \(ticket): " + parts.joined(separator: ", ")
  }
}

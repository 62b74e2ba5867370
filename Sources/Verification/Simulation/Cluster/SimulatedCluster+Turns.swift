import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostWire

/// Turns of nodes: the shipped `Server`, driven as `Node` drives it.
///
/// Checkers look at each step before it is performed, and the power may go between any two. Bugs that a driver could have are
/// planted here, as changes of what goes in and of what comes out.
extension SimulatedCluster {
  /// Sees to it that the node takes a turn soon.
  func wake(_ node: SimulatedNode) {
    scheduleTurn(node, at: now + node.random.draw(from: node.turnDelay ?? plan.turnDelay))
  }

  func scheduleTurn(_ node: SimulatedNode, at time: UInt64) {
    guard let life = node.process else { return }
    let time = max(time, now + Self.turnCost, node.pausedUntil)
    guard time < life.nextTurn else { return }
    life.nextTurn = time
    queue.add(.turn(node: node.number, life: life.number), at: time)
  }

  func turn(_ node: SimulatedNode, _ lifeNumber: UInt64) {
    guard let life = node.process, life.number == lifeNumber, life.nextTurn <= now else { return }
    life.nextTurn = .max
    guard now >= node.pausedUntil else { return scheduleTurn(node, at: node.pausedUntil) }
    report.turnCount += 1
    node.disk.advance(to: Instant(nanoseconds: now))
    let local = max(life.lastNow, node.clock.local(at: now))
    if local.nanoseconds(since: life.lastNow)
      > plan.settings.electionTimeout.upperBound.wholeNanoseconds
    {
      hit(.tickAfterLongSleep)
      if plan.bug == .shell(.noTickBeforeInput) {
        guard runTurn(life.lastNow, node, life) else { return }
      }
    }
    life.lastNow = local
    guard runTurn(local, node, life) else { return }
    recordState(node, life)
    mark(UInt64(node.number) << 32 | life.withReplica { $0.applied.rawValue })
    let next = min(
      node.clock.world(at: life.withServer { $0.nextDeadline }),
      node.disk.nextDeadline.nanoseconds
    )
    scheduleTurn(node, at: next)
  }

  /// One turn at a moment of the node's clock; false if the node did not survive it.
  private func runTurn(_ local: Instant, _ node: SimulatedNode, _ life: NodeProcess) -> Bool {
    life.server.beginTurn(now: local)
    let arrivals = life.arrivals
    life.arrivals.removeAll(keepingCapacity: true)
    for arrival in arrivals { handleArrival(arrival, node, life) }
    while let next = life.server.next() {
      guard step(node), perform(next, node, life) else { return false }
      if case .pollStorage = next { checkTurn(node, life) }
    }
    checkTurn(node, life)
    checkMemory(node, life)
    return true
  }

  private func handleArrival(
    _ arrival: NodeProcess.Arrival,
    _ node: SimulatedNode,
    _ life: NodeProcess
  ) {
    func id(_ connection: SimulatedConnection) -> ConnectionID? {
      guard let token = connection.end(at: node.number)?.token,
        life.connections[token] === connection
      else { return nil }
      return ConnectionID(token: token)
    }
    switch arrival {
    case .accepted(let connection):
      guard let id = life.server.didAccept(from: .loopback) else {
        return close(connection, at: node.number)
      }
      connection.acceptor?.token = id.token
      life.connections[id.token] = connection
    case .connected(let connection): if let id = id(connection) { life.server.didConnect(id) }
    case .readable(let connection): if let id = id(connection) { life.server.markReadable(id) }
    case .writable(let connection): if let id = id(connection) { life.server.markWritable(id) }
    case .ended(let connection):
      if connection.up.hasForwards { hit(.forwardedAndLost) }
      if let id = id(connection) { life.server.didDisconnect(id, because: "it broke") }
    case .change(let members): begin(members, on: node, life)
    case .handOver:
      let isTaken = life.server.replica.transferLeadership(now: life.server.now)
      if isTaken { trace("node \(node.id)", "is to hand over") }
    }
  }

  /// Does what the server asks; false if the node did not survive it.
  private func perform(_ step: Step, _ node: SimulatedNode, _ life: NodeProcess) -> Bool {
    switch step {
    case .receive(let id, let byteLimit): receive(id, byteLimit, node, life)
    case .send(let id): send(id, node, life)
    case .connect(let id, let address): dial(id, address, node, life)
    case .close(let id):
      guard let connection = life.connections.removeValue(forKey: id.token) else { break }
      close(connection, at: node.number)
    case .store(let work): store(work, node, life)
    case .pollStorage: return pollStorage(node, life)
    case .log(let line): trace("node \(node.id)", line.text)
    case .inspect(let id):
      let count = life.connections[id.token]?.outgoing(at: node.number).waitingByteCount ?? 0
      life.server.didInspect(id, unacknowledgedByteCount: count)
    case .exitOutdated(let reason): reportViolation("outdated", "node \(node.id) ends: \(reason)")
    case .listen, .notify, .yield, .audit, .returnMemory: break
    }
    return true
  }

  // MARK: Connections

  private func dial(
    _ id: ConnectionID,
    _ address: String,
    _ node: SimulatedNode,
    _ life: NodeProcess
  ) {
    guard let place = Int(address), place < plan.nodeCount else {
      return life.server.didDisconnect(id, because: "there is no such address")
    }
    // The planted bug: each address is dialled once, and then never again.
    if plan.bug == .shell(.linkNotRedialled), !life.dialed.insert("\(place)").inserted { return }
    let end = SimulatedConnection.End(place: node.number, life: life.number, token: id.token)
    life.connections[id.token] = open(from: end, to: place)
  }

  private func receive(
    _ id: ConnectionID,
    _ byteLimit: Int,
    _ node: SimulatedNode,
    _ life: NodeProcess
  ) {
    guard let connection = life.connections[id.token] else { return }
    let flow = connection.incoming(at: node.number)
    let whole = min(flow.arrivedByteCount, byteLimit)
    let (bytes, meanings) = flow.read(network.firstPiece(of: whole))
    for meaning in meanings { note(meaning, on: connection, node) }
    if !bytes.isEmpty {
      if bytes.count < whole { hit(.frameInPieces) }
      let isRefused = life.withServer { server in
        let malformed = server.counters.malformed
        server.didReceive(bytes.span, on: id)
        return server.counters.malformed > malformed
      }
      if isRefused { hit(.damagedFrame) }
    }
    if flow.arrivedByteCount > 0 {
      life.server.markReadable(id)
    } else if flow.hasArrivedEnd {
      life.server.didDisconnect(id, because: nil)
    }
  }

  private func note(
    _ meaning: Flow.Meaning,
    on connection: SimulatedConnection,
    _ node: SimulatedNode
  ) {
    switch meaning {
    case .message(let message):
      record("receive", node, "\"from\":\(connection.sender(to: node.number)),\(message.fields)")
    case .request(let correlation, let kind, let isConfirmed):
      if kind == .watch { connection.hasWatches = true }
      // One to a confirmed read shows all that anybody has applied by now.
      let least = isConfirmed ? LogIndex(UInt64(checker.entries.count)) : .zero
      if kind != .status { connection.pendingResponses[correlation] = least }
    }
  }

  private func send(_ id: ConnectionID, _ node: SimulatedNode, _ life: NodeProcess) {
    guard let connection = life.connections[id.token] else { return }
    // The server is being changed while it sends.
    let applied = life.withReplica { $0.applied }
    // Where a greeting was lost, what follows it may look like another protocol.
    let isText = connection.speaksHTTP || life.withServer { $0.isTranslated(id) }
    life.server.send(on: id) { bytes, offset in
      if isText {
        return write(text: bytes[offset...], on: connection, at: node.number)
      }
      let askers =
        plan.bug == .shell(.repliesSwapped)
        ? RequestForgery.swappedReplies(in: bytes.span.extracting(offset...)) : [:]
      return write(bytes, from: offset, on: connection, at: node.number) { header, body in
        let asker = askers[header.correlationID] ?? header.correlationID
        return pieces(header.kind, asker, body, on: connection, node, applied)
      }
    }
  }

  /// What leaves of one frame, and what checkers have to say about it.
  private func pieces(
    _ kind: FrameKind,
    _ correlation: UInt64,
    _ body: ArraySlice<UInt8>,
    on connection: SimulatedConnection,
    _ node: SimulatedNode,
    _ applied: LogIndex
  ) -> [Flow.Piece] {
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: correlation) { $0 += body }
    switch kind {
    case .consensus:
      guard let message = try? Message(decodingAll: Array(body)) else {
        reportViolation("broken frame", "node \(node.id) sends a message that can't be read")
        return []
      }
      note(message, from: node, on: connection)
      return [Flow.Piece(bytes: bytes, meaning: .message(message))]
    case .reply: checkResponse(correlation, body, on: connection, applied)
    case .forward:
      hit(.forwarded)
      connection.outgoing(at: node.number).hasForwards = true
      if plan.bug == .shell(.handedOnTwice) {
        let other = RequestForgery.renamed(Array(body))
        var second: [UInt8] = []
        second.appendFrame(kind, correlationID: correlation) { $0 += other }
        return [Flow.Piece(bytes: bytes), Flow.Piece(bytes: second)]
      }
    case .event:
      // Which watches an event is for stands behind its first byte.
      if body.count > 4, correlation == 0, body[body.startIndex + 1] > 1 {
        hit(.watchesToldTogether)
      }
    case .forwardReply:
      if plan.bug == .shell(.handedOnRepliesDropped) { return [] }
    default: break
    }
    return [Flow.Piece(bytes: bytes)]
  }

  private func note(
    _ message: Message,
    from node: SimulatedNode,
    on connection: SimulatedConnection
  ) {
    report.packetCount += 1
    let recipient = connection.sender(to: node.number)
    if let problem = node.durability.willSend(message, to: recipient) {
      reportViolation("not on the disk", "node \(node.id) \(problem)")
    }
    trace("node \(node.id)", "to \(recipient): \(message.traceDescription)")
    record("send", node, "\"to\":\(recipient),\(message.fields)")
    if !plan.hasLoosePackets { recordCoverage(message, isLost: false) }
  }

  private func checkResponse(
    _ correlation: UInt64,
    _ reply: ArraySlice<UInt8>,
    on connection: SimulatedConnection,
    _ applied: LogIndex
  ) {
    if reply.prefix(2).elementsEqual([UInt8(ErrorCode.busy.rawValue), 0]) { hit(.busy) }
    guard let least = connection.pendingResponses.removeValue(forKey: correlation),
      reply.prefix(2).elementsEqual([0, 0])
    else { return }
    guard applied < least else { return }
    let text = "has applied \(applied), and \(least) was committed when it was asked"
    reportViolation("stale", "node \(connection.down.from + 1) answers a client, \(text)")
  }

  // MARK: The disk

  private func store(_ work: StorageRequest, _ node: SimulatedNode, _ life: NodeProcess) {
    switch work {
    case .write(let write):
      trace("node \(node.id)", write.traceDescription)
      record("write", node, write.fields)
      recordCoverage(write, of: node, life)
      check(write, of: node, life)
      if plan.bug == .shell(.reportBeforeSync) { didPersist(write.ticket, node, life) }
    case .save(let snapshot):
      trace("node \(node.id)", "begins a snapshot at \(snapshot.mark.index)")
      if nodes.contains(where: { $0.process?.isSaving == true }) { hit(.snapshotsTogether) }
      life.isSaving = true
    default: break
    }
    life.storage.perform(InjectedBug.apply(plan.bug, to: work))
  }

  private func pollStorage(_ node: SimulatedNode, _ life: NodeProcess) -> Bool {
    do throws(StorageFailure) {
      let results = try life.storage.takeResults()
      for result in results { handleCompletion(result, node, life) }
      return true
    } catch {
      trace("node \(node.id)", "ends itself: \(error)")
      hit(.writeFailed)
      kill(node, down: 500_000_000)
      return false
    }
  }

  private func handleCompletion(
    _ result: StorageCompletion,
    _ node: SimulatedNode,
    _ life: NodeProcess
  ) {
    switch result {
    case .persisted(var ticket):
      if plan.bug == .shell(.reportNewest) {
        ticket = WriteTicket(life.pendingWrites.last ?? ticket.rawValue)
      }
      trace("node \(node.id)", "has synced write \(ticket)")
      record("synced", node, "\"ticket\":\(ticket)")
      life.pendingWrites.removeAll { $0 <= ticket.rawValue }
      return didPersist(ticket, node, life)
    case .saved(_, let isWhole):
      life.isSaving = false
      hit(isWhole ? .snapshotSaved : .incrementalSnapshot)
    case .saveFailed:
      life.isSaving = false
      hit(.snapshotFailed)
    case .received(let snapshot):
      hit(.snapshotReceived)
      if snapshot == life.begunBefore { hit(.snapshotResumed) }
    case .rejected: hit(.snapshotFailed)
    case .loaded(let snapshot, let state):
      trace("node \(node.id)", "goes on from the snapshot at \(snapshot.mark.index)")
      hit(.snapshotLoaded)
      life.server.handleStorageCompletions([
        .loaded(snapshot, InjectedBug.injected(plan.bug, in: state))
      ])
      life.checked = life.withReplica { $0.applied }
      return checkTurn(node, life)
    case .diskSpace(let hasRoom): if !hasRoom { hit(.diskFull) }
    case .readEntries(_, let found): hit(found == nil ? .entriesNotOnDisk : .entriesFromDisk)
    case .foundValues(let found, let sought):
      if found != nil { hit(sought.isReload ? .valuesReloaded : .valuesEvicted) }
    case .readValues: hit(.valuesReadFromFile)
    case .read, .wrotePart: break
    }
    life.server.handleStorageCompletions([result])
  }

  private func didPersist(_ ticket: WriteTicket, _ node: SimulatedNode, _ life: NodeProcess) {
    node.durability.didPersist(through: ticket.rawValue)
    life.server.handleStorageCompletions([.persisted(ticket)])
  }
}

extension SimulatedConnection {
  /// The member at the other end.
  func sender(to place: Int) -> NodeID {
    NodeID(UInt64((place == up.from ? up.to : up.from) + 1))
  }
}

extension Write {
  /// What is written, for stories.
  var traceDescription: String {
    var parts: [String] = []
    if let hardState { parts.append("term \(hardState.term) and vote \(hardState.vote)") }
    if let restart { parts.append("a log that begins anew after \(restart.mark.index)") }
    if let truncateFrom { parts.append("a cut from \(truncateFrom) on") }
    if let first = entries.first, let last = entries.last {
      parts.append("entries \(first.index)...\(last.index) of term \(last.term)")
    }
    return "writes " + parts.joined(separator: ", ") + " as write \(ticket)"
  }
}

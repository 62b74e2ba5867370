import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// Connections: how they come, bring bytes and go.
extension Server {
  /// Connections above the limit that are taken only to be told that there is no room.
  package static let refusalRoom = 64
  package static let longestRead = 1 << 18
  private static let shortestRead = 1 << 13
  /// What is read ahead from a client whose codec is paused.
  private static let pausedByteLimit = 1 << 18

  /// Somebody has connected; nil: there is no room, and the connection is to be dropped.
  package mutating func didAccept(from source: ConnectionSource = .network) -> ConnectionID? {
    counters.accepted += 1
    let limit = settings.connectionLimit + Self.refusalRoom
    makeRoom(below: limit)
    guard connectionCount < limit else {
      counters.refusedBusy += 1
      return nil
    }
    let until = now.advanced(by: settings.helloDeadline)
    let id = add(Connection(codec: .undecided, phase: .greeting(until: until), source: source))
    greeting.append(id)
    // They may read and write the node's files anyway.
    if source == .thisProcess || source == .dataDirectory { connections[id.slot].shown = .owner }
    return id
  }

  /// The system has no descriptor for another connection.
  ///
  /// To try again at once would spin, so the node takes none for a second.
  package mutating func didNotAccept(because reason: String) {
    counters.acceptFailures += 1
    sayOnce(.error, "\(reason): new connections wait for a second")
    acceptsAgainAt = now.advanced(by: .seconds(1))
    steps.append(.listen(false))
  }

  /// A connection is encrypted from now on; the driver says so before it hands over the first byte.
  ///
  /// - Parameters:
  ///   - id: The connection.
  ///   - certificate: What the other side has shown, and the driver has checked; nil: nothing.
  package mutating func didSecure(_ id: ConnectionID, _ certificate: PeerCertificate?) {
    guard has(id) else { return }
    connections[id.slot].isEncrypted = true
    connections[id.slot].certificate = certificate
    if let name = certificate?.commonName, !name.isEmpty {
      connections[id.slot].shown = Credential(commonName: Array(name.utf8).span)
    }
  }

  /// Whether a connection has to be encrypted and is not.
  func lacksEncryption(_ id: ConnectionID) -> Bool {
    guard settings.encryption == .required, !connections[id.slot].isEncrypted else { return false }
    switch connections[id.slot].source {
    case .thisProcess, .dataDirectory, .unixSocket: return false
    case .loopback, .network: return true
    }
  }

  /// Ends the oldest connections that have not greeted until there is room for another.
  ///
  /// So a flood of silent connections pushes itself out, and who greets at once gets in.
  mutating func makeRoom(below limit: Int) {
    while connectionCount >= limit, let oldest = greeting.popFirst() {
      guard has(oldest), isGreeting(oldest) else { continue }
      counters.silent += 1
      close(oldest)
    }
  }

  private func isGreeting(_ id: ConnectionID) -> Bool {
    if case .greeting = connections[id.slot].phase { true } else { false }
  }

  /// The other side has closed, or the connection broke.
  package mutating func didEnd(_ id: ConnectionID, because reason: String?) {
    close(id, because: reason)
  }

  // MARK: Bytes that come

  /// There is something to read; the server remembers it until it has been read.
  ///
  /// So a driver needs to be told by its system once, and a connection that must wait costs nothing.
  package mutating func isReadable(_ id: ConnectionID) {
    guard has(id), !connections[id.slot].isReadable else { return }
    connections[id.slot].isReadable = true
    let peer = connections[id.slot].peer
    if connections[id.slot].isMember || peer == .unknown && isLink(id) {
      readableMembers.append(id)
    } else {
      readableClients.append(id)
    }
  }

  /// The next connection to read: members first, and all of them; clients share what a turn may read.
  mutating func nextToRead() -> ConnectionID? {
    while let id = readableMembers.popFirst() {
      guard has(id) else { continue }
      connections[id.slot].isReadable = false
      return id
    }
    while mayReadClients, let id = resumed.popFirst() {
      guard has(id) else { continue }
      connections[id.slot].isHeldBack = false
      if holdBackIfFull(id) { continue }
      digestPartial(of: id)
      if has(id), !connections[id.slot].isHeldBack { isReadable(id) }
    }
    while mayReadClients, let id = readableClients.popFirst() {
      guard has(id) else { continue }
      connections[id.slot].isReadable = false
      // Whoever does not read answers can't ask more.
      if !connections[id.slot].isHeldBack, !holdBackIfFull(id) { return id }
    }
    return nil
  }

  /// How much one read takes: where many clients wait, each gets its share of the turn, so that a newcomer is heard soon.
  func readByteLimit(of id: ConnectionID) -> Int {
    if connections[id.slot].isMember { return Self.longestRead }
    return min(Self.longestRead, max(Self.shortestRead, clientShare / (readableClients.count + 1)))
  }

  private var mayReadClients: Bool {
    clientBudget > 0 && effects.replyBytes.count <= settings.replyByteLimitOfTurn
  }

  /// Stops reading from a connection while too much waits for its reader; true if it did.
  private mutating func holdBackIfFull(_ id: ConnectionID) -> Bool {
    guard connections[id.slot].outbox.waitingByteCount > settings.outboxByteLimit else {
      return false
    }
    if !connections[id.slot].isHeldBack { counters.flooding += 1 }
    connections[id.slot].isHeldBack = true
    return true
  }

  /// Takes the bytes of one read.
  ///
  /// They stay in the driver's buffer, which the next read overwrites.
  package mutating func didReceive(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) {
    guard has(id), !connections[id.slot].isClosing else { return }
    if !connections[id.slot].isMember { clientBudget -= bytes.count }
    if connections[id.slot].partial.isEmpty {
      // The usual case: requests are handled where they were received, and only a torn last one is copied.
      let used = digest(bytes, on: id)
      guard used < bytes.count, has(id) else { return }
      connections[id.slot].partial.append(contentsOf: bytes.extracting(used..<bytes.count))
      connections[id.slot].partialSince = now
      recount(id)
    } else {
      connections[id.slot].partial.append(contentsOf: bytes)
      digestPartial(of: id)
    }
    // A codec that waits for a reply takes no more; whoever goes on sending has to wait too.
    if has(id), connections.span[id.slot].codec.isPaused,
      connections[id.slot].partial.count > Self.pausedByteLimit
    {
      connections[id.slot].isHeldBack = true
    }
  }

  private mutating func digestPartial(of id: ConnectionID) {
    let whole = connections[id.slot].partial
    guard !whole.isEmpty else { return }
    connections[id.slot].partial = []
    let used = digest(whole.span, on: id)
    guard has(id) else { return }
    if used == 0 {
      connections[id.slot].partial = whole
    } else {
      connections[id.slot].partial = [UInt8](whole[used...])
      connections[id.slot].partialSince = now
    }
    recount(id)
  }

  /// Handles what is whole at the front of `bytes`, and answers how many bytes that were.
  private mutating func digest(_ bytes: borrowing Span<UInt8>, on id: ConnectionID) -> Int {
    var used = 0
    // Taken out while it is read: handling a request changes this value.
    var output = CodecOutput()
    swap(&output, &spareOutput)
    defer { swap(&output, &spareOutput) }
    while used < bytes.count, has(id), !connections[id.slot].isClosing {
      output.removeAll()
      let rest = bytes.extracting(droppingFirst: used)
      if case .undecided = connections[id.slot].codec, !decide(id, by: rest) { break }
      let count = connections[id.slot].parse(rest, &context, &output)
      if connections.span[id.slot].codec.isTranslated {
        take(output, from: id)
        used += count
        // It may have had its answer at once, and then the next request is due.
        if count == 0 || has(id) && connections.span[id.slot].codec.isPaused { break }
        continue
      }
      if let greeting = output.greeting { take(greeting, on: id) }
      let handled = handle(output, in: rest, on: id)
      if let failure = output.failure { refuse(id, failure) }
      if let handled { return used + handled }
      used += count
      if count == 0 || output.greeting == nil { break }
    }
    return used
  }

  /// Chooses the protocol of a new connection; false if nothing more is read from it.
  private mutating func decide(_ id: ConnectionID, by bytes: borrowing Span<UInt8>) -> Bool {
    do throws(WireError) {
      try connections[id.slot].codec.decide(bytes, settings.frontends)
    } catch {
      refuse(id, error)
      return false
    }
    if connections.span[id.slot].codec.isTranslated { welcome(id) }
    return !connections[id.slot].isClosing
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
      guard has(id) else { return nil }
      let body =
        request.isTranslated
        ? output.translated.span.extracting(request.body) : bytes.extracting(request.body)
      do throws(WireError) {
        try handle(request, body, from: id)
      } catch {
        refuse(id, error)
        return nil
      }
      if effects.replyBytes.count > settings.replyByteLimitOfTurn, !request.isTranslated,
        has(id), !connections[id.slot].isMember
      {
        connections[id.slot].isHeldBack = true
        resumed.append(id)
        return request.body.upperBound
      }
    }
    return nil
  }

  /// Bytes that follow no protocol end their connection: nothing behind them can be trusted.
  private mutating func refuse(_ id: ConnectionID, _ error: WireError) {
    guard has(id) else { return }
    if case .tooLarge = error { counters.oversized += 1 } else { counters.malformed += 1 }
    guard connections[id.slot].peer == .client || isLink(id) == false else {
      return close(id, because: "\(error)")
    }
    sayOnce(.info, "a connection is closed: \(error)")
    // What was answered before still goes out.
    connections[id.slot].isClosing = true
    markDirty(id)
  }

  // MARK: Bytes that go

  /// The connection takes bytes again.
  package mutating func isWritable(_ id: ConnectionID) {
    if has(id), connections[id.slot].outbox.waitingByteCount > 0 { markDirty(id) }
  }

  /// Lets `send` take from the front of what waits on a connection; it answers how many bytes it took.
  package mutating func send(
    on id: ConnectionID,
    _ send: (_ bytes: [UInt8], _ offset: Int) -> Int
  ) {
    guard has(id), canSend(id) else { return }
    let waitingBefore = connections[id.slot].outbox.waitingByteCount
    var events = connections[id.slot].outbox.send(send)
    while connections[id.slot].outbox.waitingByteCount == 0,
      connections.span[id.slot].codec.isTranslated
    {
      connections[id.slot].refill()
      guard connections[id.slot].outbox.waitingByteCount > 0 else { break }
      events += connections[id.slot].outbox.send(send)
    }
    if events > 0 { replica.didSendEvents(events, on: id.token) }
    let waiting = connections[id.slot].outbox.waitingByteCount
    if waiting > 0, waiting < waitingBefore { didMove(id) }
    recount(id)
    if connections[id.slot].isClosing {
      close(id)
    } else if waiting > 4 * settings.outboxByteLimit {
      counters.slow += 1
      close(id, because: "it does not read its answers")
    } else if connections[id.slot].isHeldBack, waiting <= settings.outboxByteLimit {
      resumed.append(id)
    }
  }

  private func canSend(_ id: ConnectionID) -> Bool {
    if case .connecting = connections[id.slot].phase {
      return connections[id.slot].outbox.waitingByteCount > 0
    }
    return true
  }

  /// How many bytes wait to be sent on a connection.
  package func waitingByteCount(on id: ConnectionID) -> Int {
    has(id) ? connections[id.slot].outbox.waitingByteCount : 0
  }

  /// Lets `body` add to what goes out on a connection.
  mutating func append(to id: ConnectionID, _ body: (inout [UInt8]) -> Void) {
    connections[id.slot].outbox.append(body)
    markDirty(id)
  }

  mutating func markDirty(_ id: ConnectionID) {
    guard !connections[id.slot].isDirty else { return }
    connections[id.slot].isDirty = true
    if connections[id.slot].isMember { dirtyMembers.append(id) } else { dirty.append(id) }
  }

  /// Sends to members at once: they work while this node does.
  mutating func sendToMembers() {
    for id in dirtyMembers where has(id) {
      connections[id.slot].isDirty = false
      steps.append(.send(id))
    }
    dirtyMembers.removeAll(keepingCapacity: true)
  }

  /// Sends everything that waits, but for watch events.
  mutating func sendDirty() {
    sendToMembers()
    for id in dirty where has(id) {
      connections[id.slot].isDirty = false
      steps.append(.send(id))
    }
    dirty.removeAll(keepingCapacity: true)
  }

  // MARK: The table

  var connectionCount: Int { connections.count - freeSlots.count }

  /// Whether a connection is still there.
  package func has(_ id: ConnectionID) -> Bool {
    id.slot < connections.count && connections[id.slot].use == id.use
      && connections[id.slot].exists
  }

  mutating func add(_ connection: Connection) -> ConnectionID {
    guard let slot = freeSlots.popLast() else {
      connections.append(connection)
      return ConnectionID(slot: connections.count - 1, use: 0)
    }
    let use = connections[slot].use &+ 1
    connections[slot] = connection
    connections[slot].use = use
    return ConnectionID(slot: slot, use: use)
  }

  /// Forgets a connection; the driver closes it.
  mutating func close(_ id: ConnectionID, because reason: String? = nil) {
    guard has(id) else { return }
    if connections.span[id.slot].codec.isTranslated { abandon(id) }
    forgetEvents(for: id)
    let peer = connections[id.slot].peer
    heldByteCount -= connections[id.slot].countedByteCount
    var empty = Connection(codec: .undecided, phase: .open, source: .network)
    empty.use = id.use
    empty.exists = false
    connections[id.slot] = empty
    freeSlots.append(id.slot)
    steps.append(.close(id))
    if case .member(let member) = peer, inbound[member] == id { inbound[member] = nil }
    if let place = links.firstIndex(where: { $0.has(id) }) {
      lose(place, id, because: reason)
    } else if let reason {
      sayOnce(.info, "a connection is closed: \(reason)")
    }
  }

  /// Counts again what is held for a client; if all clients together hold too much, the greediest goes.
  private mutating func recount(_ id: ConnectionID) {
    guard !connections[id.slot].isMember else { return }
    let count =
      connections[id.slot].outbox.waitingByteCount + connections[id.slot].partial.count
      + connections.span[id.slot].codec.heldByteCount + connections[id.slot].patientByteCount
    heldByteCount += count - connections[id.slot].countedByteCount
    connections[id.slot].countedByteCount = count
    while heldByteCount > settings.heldByteLimit,
      let slot = connections.indices.max(by: {
        connections[$0].countedByteCount < connections[$1].countedByteCount
      }), connections[slot].countedByteCount > 0
    {
      counters.slow += 1
      let greediest = ConnectionID(slot: slot, use: connections[slot].use)
      close(greediest, because: "all clients together leave too many answers unread")
    }
  }
}

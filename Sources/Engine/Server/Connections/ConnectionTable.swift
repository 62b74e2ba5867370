import RoostBase
import RoostCodec
import RoostWire

/// The server's connections, with their send queues, session routes, and memory accounting.
struct ConnectionTable: Sendable {
  /// The destination of a session's lock events.
  typealias SessionRoute = (connection: ConnectionID, credential: Credential)

  /// The maximum number of session routes per connection.
  ///
  /// Adding a route beyond this limit evicts the oldest one.
  static let maxSessionsPerConnection = 4096
  /// The maximum number of connections that send watch events in one turn.
  static let eventSendLimit = 3

  private let addressOnlyMarker = AddressOnlyMarker()
  private var slots: [Connection] = []
  private var freeSlots: [Int] = []
  private var sessionRoutes: [SessionID: SessionRoute] = [:]
  /// The bytes buffered for all clients: unsent replies and unfinished requests.
  private var heldByteCount = 0

  // These lists are in insertion order. Closed connections are skipped when a list is read.
  private(set) var pendingHandshakes = FIFOQueue<ConnectionID>()
  private(set) var frontendConnections: [ConnectionID] = []
  private var dirtyClients: [ConnectionID] = []
  private var dirtyMembers: [ConnectionID] = []
  private var eventQueue = FIFOQueue<ConnectionID>()

  // MARK: Slots

  var count: Int { slots.count - freeSlots.count }

  /// The IDs of all connections, in slot order.
  ///
  /// - Complexity: O(*n*), and allocates.
  var ids: [ConnectionID] {
    slots.indices.compactMap {
      slots[$0].exists ? ConnectionID(slot: $0, generation: slots[$0].generation) : nil
    }
  }

  func contains(_ id: ConnectionID) -> Bool {
    id.slot < slots.count && slots[id.slot].generation == id.generation && slots[id.slot].exists
  }

  /// Accesses a connection in place.
  ///
  /// Check ``contains(_:)`` first if it may have been closed.
  ///
  /// Don't replace these accessors with `get` and `set`: copying connections once cost a third of
  /// the read throughput.
  subscript(id: ConnectionID) -> Connection {
    @inline(__always) _read {
      let span = slots.span
      yield span[id.slot]
    }
    @inline(__always) _modify { yield &slots[id.slot] }
  }

  mutating func add(_ connection: Connection) -> ConnectionID {
    let id: ConnectionID
    if let slot = freeSlots.popLast() {
      id = ConnectionID(slot: slot, generation: slots[slot].generation &+ 1)
      slots[slot] = connection
    } else {
      id = ConnectionID(slot: slots.count, generation: 0)
      slots.append(connection)
    }
    self[id].generation = id.generation
    // Drop finished handshakes from the front of the queue. Those behind a pending handshake stay
    // queued, but for no longer than the handshake timeout.
    while let oldest = pendingHandshakes.first, !isHandshaking(oldest) {
      _ = pendingHandshakes.popFirst()
    }
    if isHandshaking(id) { pendingHandshakes.append(id) }
    return id
  }

  private func isHandshaking(_ id: ConnectionID) -> Bool {
    if contains(id), case .handshaking = self[id].phase { true } else { false }
  }

  /// Removes an existing connection and releases its buffers and session routes.
  mutating func remove(_ id: ConnectionID) {
    for session in self[id].sessions where sessionRoutes[session]?.connection == id {
      sessionRoutes[session] = nil
    }
    heldByteCount -= self[id].chargedByteCount
    self[id] = Connection(
      generation: id.generation,
      exists: false,
      codec: .undecided,
      phase: .open,
      source: .network
    )
    freeSlots.append(id.slot)
  }

  /// Dequeues the oldest accepted connection that hasn't completed its handshake.
  mutating func popOldestHandshake() -> ConnectionID? {
    while let id = pendingHandshakes.popFirst() {
      if isHandshaking(id) { return id }
    }
    return nil
  }

  /// Marks a connection as open and registers it as a frontend client.
  mutating func openFrontendClient(_ id: ConnectionID) {
    self[id].phase = .open
    self[id].peer = .client
    frontendConnections.append(id)
    // Prune only when most entries are stale, which takes amortized constant time.
    if frontendConnections.count > 2 * count {
      frontendConnections = frontendConnections.filter { contains($0) }
    }
  }

  /// Returns the frontend clients that are still connected, oldest first.
  mutating func frontendClients() -> [ConnectionID] {
    frontendConnections = frontendConnections.filter { contains($0) }
    return frontendConnections
  }

  // MARK: Sending

  /// Whether any connection is queued to send watch events.
  var hasPendingEvents: Bool { !eventQueue.isEmpty }

  /// Whether any client has unsent output.
  var hasPendingClientOutput: Bool {
    slots.contains { $0.peer == .client && $0.outbox.pendingByteCount > 0 }
  }

  mutating func scheduleFlush(_ id: ConnectionID) {
    guard !self[id].isDirty else { return }
    self[id].isDirty = true
    if self[id].isMember { dirtyMembers.append(id) } else { dirtyClients.append(id) }
  }

  /// Flushes member connections, so that peers can work in parallel with the rest of the turn.
  mutating func sendToMembers(into steps: inout StepQueue) {
    for id in dirtyMembers where contains(id) {
      self[id].isDirty = false
      steps.append(.send(id))
    }
    dirtyMembers.removeAll(keepingCapacity: true)
  }

  /// Flushes all pending connections, except those with only watch events to send.
  mutating func sendDirty(into steps: inout StepQueue) {
    sendToMembers(into: &steps)
    for id in dirtyClients where contains(id) {
      self[id].isDirty = false
      steps.append(.send(id))
    }
    dirtyClients.removeAll(keepingCapacity: true)
  }

  /// Queues a connection for ``sendEvents(into:)``.
  mutating func markEventsPending(_ id: ConnectionID) {
    guard !self[id].hasEvents else { return }
    self[id].hasEvents = true
    eventQueue.append(id)
  }

  /// Flushes watch events on up to ``eventSendLimit`` connections.
  ///
  /// The limit keeps watch fan-out from delaying replies and Raft messages. A busy node coalesces
  /// events from later writes into one send, and an idle node sends them immediately.
  mutating func sendEvents(into steps: inout StepQueue) {
    var sendCount = 0
    while sendCount < Self.eventSendLimit, let id = eventQueue.popFirst() {
      guard contains(id) else { continue }
      self[id].hasEvents = false
      // The events may already have been flushed with a reply.
      guard self[id].outbox.pendingByteCount > 0 else { continue }
      steps.append(.send(id))
      sendCount += 1
    }
    if !eventQueue.isEmpty { steps.append(.yield) }
  }

  // MARK: Session routes

  func route(for session: SessionID) -> SessionRoute? {
    guard let route = sessionRoutes[session], contains(route.connection) else { return nil }
    return route
  }

  /// Directs a session's lock events to `id`, replacing any previous route.
  mutating func route(_ session: SessionID, to id: ConnectionID, credential: Credential) {
    self[id].lastSession = session
    self[id].lastSessionCredential = credential
    let previous = sessionRoutes.updateValue((id, credential), forKey: session)?.connection
    guard previous != id else { return }
    if let previous, contains(previous) {
      self[previous].sessions.removeAll { $0 == session }
      // Invalidate the cache so that the route is updated if the session moves back.
      self[previous].lastSession = .zero
    }
    self[id].sessions.append(session)
    if self[id].sessions.count > Self.maxSessionsPerConnection {
      sessionRoutes[self[id].sessions.removeFirst()] = nil
    }
  }

  // MARK: Accounting

  /// Recomputes the bytes held for a client, including its requests in the ``RetryQueue``.
  mutating func updateMemoryUsage(of id: ConnectionID, retryByteCount: Int) {
    let count =
      self[id].outbox.pendingByteCount + self[id].inputBuffer.count + self[id].codec.heldByteCount
      + retryByteCount
    heldByteCount += count - self[id].chargedByteCount
    self[id].chargedByteCount = count
  }

  /// Returns the client that holds the most memory, or `nil` if the total is within `byteLimit`.
  func largestConsumer(ifTotalExceeds byteLimit: Int) -> ConnectionID? {
    guard heldByteCount > byteLimit,
      let slot = slots.indices.max(by: { slots[$0].chargedByteCount < slots[$1].chargedByteCount }),
      slots[slot].chargedByteCount > 0
    else { return nil }
    return ConnectionID(slot: slot, generation: slots[slot].generation)
  }

  func report(into status: inout NodeStatus) {
    var (clientCount, pendingBytes) = (UInt64(0), UInt64(0))
    for slot in slots.indices where slots[slot].exists {
      if slots[slot].peer == .client { clientCount += 1 }
      pendingBytes += UInt64(slots[slot].outbox.pendingByteCount)
    }
    status[.connections] = UInt64(count)
    status[.clientConnections] = clientCount
    status[.sendBufferBytes] = pendingBytes
  }
}

import RoostBase
import RoostCodec
import RoostWire

/// The server's connections, with their send queues, session routes, and memory accounting.
struct ConnectionTable: Sendable {
  /// The destination of a session's lock events.
  typealias SessionRoute = (connection: ConnectionID, credential: Credential)

  /// How many sessions of one connection are told events on it; the oldest is forgotten for one
  /// more.
  static let maxSessionsPerConnection = 4096
  /// Over how many connections watch events leave in one turn.
  static let eventSendLimit = 3

  private let place = AddressOnlyMarker()
  private var slots: [Connection] = []
  private var freeSlots: [Int] = []
  private var sessionRoutes: [SessionID: SessionRoute] = [:]
  /// The bytes buffered for all clients: unsent replies and unfinished requests.
  private var heldByteCount = 0

  // These lists are in insertion order. Closed connections are skipped when a list is read.
  private var handshaking = FIFOQueue<ConnectionID>()
  private var translatedConnections: [ConnectionID] = []
  private var dirty: [ConnectionID] = []
  private var dirtyMembers: [ConnectionID] = []
  private var watching = FIFOQueue<ConnectionID>()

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
    if case .handshaking = connection.phase { handshaking.append(id) }
    return id
  }

  /// Removes an existing connection and releases its buffers and session routes.
  mutating func remove(_ id: ConnectionID) {
    for session in self[id].sessions where sessionRoutes[session]?.connection == id {
      sessionRoutes[session] = nil
    }
    heldByteCount -= self[id].countedByteCount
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
    while let id = handshaking.popFirst() {
      if contains(id), case .handshaking = self[id].phase { return id }
    }
    return nil
  }

  /// Marks a connection as an open client of a frontend.
  mutating func openFrontendClient(_ id: ConnectionID) {
    self[id].phase = .open
    self[id].peer = .client
    translatedConnections.append(id)
  }

  /// Returns the frontend clients that are still connected, oldest first.
  mutating func frontendClients() -> [ConnectionID] {
    translatedConnections = translatedConnections.filter { contains($0) }
    return translatedConnections
  }

  // MARK: Sending

  /// Whether any connection is queued to send watch events.
  var hasPendingEvents: Bool { !watching.isEmpty }

  /// Whether any client has unsent output.
  var hasPendingClientOutput: Bool {
    slots.contains { $0.peer == .client && $0.outbox.pendingByteCount > 0 }
  }

  mutating func scheduleFlush(_ id: ConnectionID) {
    guard !self[id].isDirty else { return }
    self[id].isDirty = true
    if self[id].isMember { dirtyMembers.append(id) } else { dirty.append(id) }
  }

  /// Sends to members at once: they work while this node does.
  mutating func sendToMembers(into steps: inout StepQueue) {
    for id in dirtyMembers where contains(id) {
      self[id].isDirty = false
      steps.append(.send(id))
    }
    dirtyMembers.removeAll(keepingCapacity: true)
  }

  /// Sends everything that waits, but for watch events.
  mutating func sendDirty(into steps: inout StepQueue) {
    sendToMembers(into: &steps)
    for id in dirty where contains(id) {
      self[id].isDirty = false
      steps.append(.send(id))
    }
    dirty.removeAll(keepingCapacity: true)
  }

  /// Queues a connection for ``sendEvents(into:)``.
  mutating func markEventsPending(_ id: ConnectionID) {
    guard !self[id].hasEvents else { return }
    self[id].hasEvents = true
    watching.append(id)
  }

  /// Lets watch events leave over a few connections.
  ///
  /// Replies and messages to members do not wait for more of them. What later writes have to tell
  /// leaves in the same send where the node is busy, and at once where it is idle.
  mutating func sendEvents(into steps: inout StepQueue) {
    var sendCount = 0
    while sendCount < Self.eventSendLimit, let id = watching.popFirst() {
      guard contains(id) else { continue }
      self[id].hasEvents = false
      // They may have left together with a reply.
      guard self[id].outbox.pendingByteCount > 0 else { continue }
      steps.append(.send(id))
      sendCount += 1
    }
    if !watching.isEmpty { steps.append(.yield) }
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
    let earlier = sessionRoutes.updateValue((id, credential), forKey: session)?.connection
    guard earlier != id else { return }
    if let earlier, contains(earlier) {
      self[earlier].sessions.removeAll { $0 == session }
      // Should it send there again, that must be noticed.
      self[earlier].lastSession = .zero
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
    heldByteCount += count - self[id].countedByteCount
    self[id].countedByteCount = count
  }

  /// Returns the client that holds the most memory, or `nil` if the total is within `byteLimit`.
  func largestConsumer(ifTotalExceeds byteLimit: Int) -> ConnectionID? {
    guard heldByteCount > byteLimit,
      let slot = slots.indices.max(by: { slots[$0].countedByteCount < slots[$1].countedByteCount }),
      slots[slot].countedByteCount > 0
    else { return nil }
    return ConnectionID(slot: slot, generation: slots[slot].generation)
  }

  func report(into status: inout NodeStatus) {
    var (clients, waiting) = (UInt64(0), UInt64(0))
    for slot in slots.indices where slots[slot].exists {
      if slots[slot].peer == .client { clients += 1 }
      waiting += UInt64(slots[slot].outbox.pendingByteCount)
    }
    status[.connections] = UInt64(count)
    status[.clientConnections] = clients
    status[.waitingBytes] = waiting
  }
}

import RoostBase
import RoostCodec
import RoostWire

/// The server's connections, with their send queues and session routes.
struct ConnectionTable: Sendable {
  /// The destination of a session's lock events.
  typealias SessionRoute = (connection: ConnectionID, credential: Credential)

  /// A session and its presumed owner.
  ///
  /// A lagging node can't tell who owns a session, so each user's claim gets a separate route.
  struct RouteKey: Hashable, Sendable {
    let session: SessionID
    let user: UInt64
  }

  /// The maximum number of session routes per connection.
  ///
  /// Adding a route beyond this limit evicts the oldest one. This bounds the cost of moving one.
  static let maxSessionsPerConnection = 4096
  static let routeByteCount = 128

  private let addressOnlyMarker = AddressOnlyMarker()
  private var slots: [Connection] = []
  private var freeSlots: [Int] = []
  private var sessionRoutes: [RouteKey: SessionRoute] = [:]
  /// The connections to and from members.
  private(set) var memberIDs: [ConnectionID] = []
  /// The running workers, keyed by name.
  private(set) var workers: [UInt64: ConnectionID] = [:]
  private var clientCount = 0
  private var lastSerial = 0
  private var unflushedByteCount = 0
  /// The connections that haven't completed their handshake or authenticated yet.
  private(set) var pendingHandshakes = ConnectionList()

  // These lists are in insertion order. Closed connections are skipped when a list is read.
  private var dirtyClients = FIFOQueue<ConnectionID>()
  private var dirtyMembers: [ConnectionID] = []
  private var eventQueue = FIFOQueue<ConnectionID>()

  // MARK: Slots

  var count: Int { slots.count - freeSlots.count }
  var slotCount: Int { slots.count }

  /// Returns the connections in some slots, for a ``ConnectionScan``.
  func ids(in range: Range<Int>) -> [ConnectionID] {
    range.compactMap {
      slots[$0].admission.isClosed ? nil : ConnectionID(slot: $0, generation: slots[$0].generation)
    }
  }

  func contains(_ id: ConnectionID) -> Bool {
    id.slot < slots.count && slots[id.slot].generation == id.generation
  }

  /// Accesses a connection in place.
  ///
  /// Check ``contains(_:)`` first if it may have been closed.
  ///
  /// Don't replace these accessors with `get` and `set`: copying connections once cost a third of
  /// the read throughput.
  subscript(id: ConnectionID) -> Connection {
    @inline(__always) _read {
      checkGeneration(of: id)
      let span = slots.span
      yield span[id.slot]
    }
    @inline(__always) _modify {
      checkGeneration(of: id)
      yield &slots[id.slot]
    }
  }

  @inline(__always)
  private func checkGeneration(of id: ConnectionID) {
    assertInvariant(contains(id), "a connection ID must not be used after its connection closes")
  }

  mutating func add(_ connection: Connection) -> ConnectionID {
    let id: ConnectionID
    if let slot = freeSlots.popLast() {
      id = ConnectionID(slot: slot, generation: slots[slot].generation)
      slots[slot] = connection
    } else {
      id = ConnectionID(slot: slots.count, generation: 0)
      slots.append(connection)
    }
    slots[id.slot].generation = id.generation
    lastSerial += 1
    self[id].serial = lastSerial
    if let name = connection.workerName {
      precondition(workers[name] == nil, "worker name is in use")
      workers[name] = id
    }
    updateIndexes(of: id, from: .closed, to: connection.admission)
    return id
  }

  /// Passes an event to a connection's ``Admission``.
  mutating func handle(_ event: Admission.Event, on id: ConnectionID) -> Admission.Action {
    let previous = self[id].admission
    let action = self[id].admission.handle(event)
    updateIndexes(of: id, from: previous, to: self[id].admission)
    return action
  }

  /// Removes an existing connection and releases its buffers and session routes.
  mutating func remove(_ id: ConnectionID) {
    for session in self[id].routes.keys where sessionRoutes[session]?.connection == id {
      sessionRoutes[session] = nil
    }
    if let name = self[id].workerName { workers[name] = nil }
    updateIndexes(of: id, from: self[id].admission, to: .closed)
    unflushedByteCount -= self[id].unflushedByteCount
    slots[id.slot] = Connection(
      generation: id.generation &+ 1,
      admission: .closed,
      codec: .undecided,
      source: .network
    )
    freeSlots.append(id.slot)
  }

  private mutating func updateIndexes(of id: ConnectionID, from old: Admission, to new: Admission) {
    if old.isStranger != new.isStranger {
      if new.isStranger { pendingHandshakes.append(id) } else { pendingHandshakes.remove(id) }
    }
    if old.isMember != new.isMember {
      if new.isMember { memberIDs.append(id) } else { memberIDs.removeAll { $0 == id } }
    }
    if old.isClient != new.isClient, self[id].workerName == nil {
      clientCount += new.isClient ? 1 : -1
    }
  }

  // MARK: Sending

  /// Whether any client is queued to send replies or watch events.
  var hasPendingSends: Bool { !eventQueue.isEmpty || !dirtyClients.isEmpty }

  /// Returns whether a connection is a client's and has unsent output.
  func hasPendingClientOutput(_ id: ConnectionID) -> Bool {
    self[id].admission.isClient
      && (self[id].outbox.pendingByteCount > 0 || self[id].flow.hasDeliveries
        || !self[id].flow.deferredQueries.isEmpty || self[id].flow.needsResume)
  }

  mutating func scheduleFlush(_ id: ConnectionID) {
    guard !self[id].isDirty else { return }
    self[id].isDirty = true
    if self[id].admission.isMember { dirtyMembers.append(id) } else { dirtyClients.append(id) }
  }

  /// Flushes member connections, so that peers can work in parallel with the rest of the turn.
  mutating func sendToMembers(into steps: inout StepQueue) {
    for id in dirtyMembers where contains(id) {
      self[id].isDirty = false
      steps.append(.send(id))
    }
    dirtyMembers.clear()
  }

  /// Flushes the pending connections, except those with only watch events to send.
  mutating func sendDirty(into steps: inout StepQueue, workLimit: Int) {
    sendToMembers(into: &steps)
    var work = 0
    while work < workLimit, let id = dirtyClients.popFirst() {
      guard contains(id) else { continue }
      self[id].isDirty = false
      let byteCount = self[id].outbox.pendingByteCount
      work += byteCount == 0 ? WorkBudget.stepCost : Server.systemCallCost + byteCount
      steps.append(.send(id))
    }
  }

  /// Queues a connection for ``sendEvents(into:limit:)``.
  mutating func markEventsPending(_ id: ConnectionID) {
    guard !self[id].hasEvents else { return }
    self[id].hasEvents = true
    eventQueue.append(id)
  }

  /// Flushes watch events on up to `limit` connections.
  ///
  /// The limit keeps watch fan-out from delaying replies and Raft messages. A busy node coalesces
  /// events from later writes into one send, and an idle node sends them immediately.
  mutating func sendEvents(into steps: inout StepQueue, limit: Int) {
    var sendCount = 0
    while sendCount < limit, let id = eventQueue.popFirst() {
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

  func route(for session: SessionID, of user: UInt64 = 0) -> SessionRoute? {
    guard let route = sessionRoutes[RouteKey(session: session, user: user)],
      contains(route.connection)
    else { return nil }
    return route
  }

  /// Directs a session's lock events to `id`, replacing any previous route.
  mutating func route(
    _ session: SessionID,
    of user: UInt64 = 0,
    to id: ConnectionID,
    credential: Credential
  ) {
    let key = RouteKey(session: session, user: user)
    self[id].routes.lastSession = session
    self[id].routes.lastCredential = credential
    let previous = sessionRoutes.updateValue((id, credential), forKey: key)?.connection
    guard previous != id else { return }
    if let previous, contains(previous) {
      self[previous].routes.keys.removeAll { $0 == key }
      self[previous].routes.keys.releaseSpareCapacity()
      // Invalidate the cache so that the route is updated if the session moves back.
      self[previous].routes.lastSession = .zero
    }
    self[id].routes.keys.append(key)
    if self[id].routes.keys.count > Self.maxSessionsPerConnection {
      sessionRoutes[self[id].routes.keys.removeFirst()] = nil
    }
  }

  // MARK: Accounting

  mutating func didFlush(_ id: ConnectionID, leaving byteCount: Int) {
    unflushedByteCount += byteCount - self[id].unflushedByteCount
    self[id].unflushedByteCount = byteCount
  }

  func report(into status: inout NodeStatus) {
    status[.connections] = UInt64(count)
    status[.clientConnections] = UInt64(clientCount)
    status[.sendBufferBytes] = UInt64(unflushedByteCount)
  }
}

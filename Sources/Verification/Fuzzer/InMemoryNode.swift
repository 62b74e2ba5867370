package import RoostBase
import RoostCodec
import RoostEtcdSnapshot
package import RoostRaft
import RoostReplica
package import RoostServer
package import RoostStore
import RoostWire

/// A server with an instant disk and in-memory connections, for tests and `kvfuzz`.
package struct InMemoryNode: Sendable {
  /// The remote end of a connection.
  package struct Socket: Sendable {
    /// The bytes that the server hasn't read yet.
    package var unsent: ArraySlice<UInt8> = []
    package var received: [UInt8] = []
    /// The size of ``received`` at which the server's sends block.
    package var readLimit = Int.max
    package var isOpen = true
  }

  package var server: Server
  package private(set) var now = Instant(nanoseconds: 1_000_000_000)
  /// Whether disk writes stay pending.
  package var isDiskStalled = false
  /// Whether snapshots are saved at once, as opposed to never.
  package var finishesSaves = true
  /// Whether to trap after a turn that breaks one of the server's invariants.
  package var checksInvariants = true
  /// The number of sent bytes to report as unacknowledged by the peer's TCP stack.
  package var unacknowledgedByteCount = 0
  package private(set) var sockets: [ConnectionID: Socket] = [:]
  /// The open connections, oldest first.
  private var openIDs: [ConnectionID] = []
  private var completions: [StorageCompletion] = []

  package init(
    _ settings: ServerSettings,
    initialState: InitialState,
    state: ReplicatedState = ReplicatedState(),
    random: (replica: SplitMix64, server: SplitMix64) = (SplitMix64(seed: 1), SplitMix64(seed: 2))
  ) {
    let replica = Replica(
      id: settings.id,
      settings: RaftConfiguration(),
      initialState: initialState,
      state: state,
      random: random.replica,
      now: now
    )
    var settings = settings
    settings.makeEtcdSnapshot = EtcdSnapshotStream.make
    server = Server(settings, replica: replica, random: random.server, now: now)
  }

  package subscript(id: ConnectionID) -> Socket {
    get { sockets[id] ?? Socket() }
    _modify {
      if sockets[id] == nil { openIDs.append(id) }
      yield &sockets[id, default: Socket()]
    }
  }

  /// Accepts a connection, which must not exceed the connection limit.
  package mutating func connect(from source: ConnectionSource = .network) -> ConnectionID {
    guard let id = server.didAccept(from: source) else {
      preconditionFailure("the server rejected a connection")
    }
    self[id] = Socket()
    return id
  }

  /// Closes a connection from the remote end.
  package mutating func disconnect(_ id: ConnectionID) {
    if self[id].isOpen { server.didDisconnect(id, because: nil) }
    close(id)
  }

  /// Advances the clock and runs one turn, passing each step to `observe` after performing it.
  package mutating func turn(
    after duration: Duration = .milliseconds(1),
    observe: (Step, inout Server) -> Void = { _, _ in }
  ) {
    now = now.advanced(by: duration)
    server.beginTurn(now: now)
    for id in openIDs {
      if !self[id].unsent.isEmpty { server.markReadable(id) }
      if self[id].readLimit > 0 { server.markWritable(id) }
    }
    while let step = server.next() {
      perform(step)
      observe(step, &server)
    }
    // Checking a crowd after every turn would take quadratic time.
    if checksInvariants, openIDs.count <= 32, let violation = server.invariantViolation {
      preconditionFailure(violation)
    }
  }

  private mutating func close(_ id: ConnectionID) {
    self[id].isOpen = false
    self[id].unsent = []
    openIDs.removeAll { $0 == id }
  }

  private mutating func perform(_ step: Step) {
    switch step {
    case .receive(let id, let byteLimit):
      let bytes = self[id].unsent.prefix(byteLimit)
      guard !bytes.isEmpty else { return }
      self[id].unsent = self[id].unsent.dropFirst(bytes.count)
      server.didReceive(bytes.span, on: id)
      if bytes.count == byteLimit, !self[id].unsent.isEmpty { server.markReadable(id) }
    case .send(let id):
      let room = max(self[id].readLimit - self[id].received.count, 0)
      var output: [UInt8] = []
      server.send(on: id) { bytes, offset in
        let sent = bytes[offset...].prefix(room - output.count)
        output += sent
        return sent.count
      }
      self[id].received += output
    case .close(let id): close(id)
    case .inspect(let id):
      let count = unacknowledgedByteCount
      let total = count + self[id].unsent.count
      server.didInspect(id, unacknowledgedByteCount: count, bufferByteCount: total)
    case .store(.write(let write)): completions.append(.persisted(write.ticket))
    case .store(.save(let snapshot)) where finishesSaves:
      let descriptor = SnapshotDescriptor(metadata: snapshot.mark, byteCount: 1, checksum: 0)
      completions.append(.saved(descriptor))
    case .store(.compute(let body)): completions.append(body())
    case .pollStorage where !isDiskStalled:
      server.handleStorageCompletions(completions)
      completions = []
    default: break
    }
  }
}

extension InitialState {
  /// The state of the only member of a new cluster.
  package static var singleMember: InitialState {
    let member = Member(NodeID(1), contact: Array("127.0.0.1:7401".utf8))
    return InitialState(metadata: SnapshotMetadata(bootstrap: Membership(bootstrap: [member])))
  }
}

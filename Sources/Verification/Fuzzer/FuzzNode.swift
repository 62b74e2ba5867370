import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// The client's end of a simulated connection.
final class FuzzSocket {
  let id: ConnectionID
  var unsent: ArraySlice<UInt8> = []
  var received: [UInt8] = []
  /// The number of bytes that arrive per turn, or more if the backlog is long.
  var fragmentSize = Int.max
  /// The maximum number of bytes that the client reads per turn.
  var readLimit = Int.max
  var isOpen = true

  init(_ id: ConnectionID) { self.id = id }
}

/// A single-node cluster with an instant disk, which checks the cost of each turn.
final class FuzzNode {
  var server: Server
  var report = FuzzReport()
  var maxTurnWork: Int
  /// The limit on the server's client memory.
  ///
  /// Replies may fill the pool twice over, and a few connections may overdraw it.
  var maxClientMemory: Int
  var isDiskStalled = false
  private(set) var now = Instant(nanoseconds: 1_000_000_000)
  private var sockets: [FuzzSocket] = []
  private var completions: [StorageCompletion] = []
  private var lastRequestID: UInt64 = 0
  private let meters: FuzzMeters
  private let initialResidentSize: UInt64

  init(frontends: [Frontend], meters: FuzzMeters, random: inout SplitMix64) {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { address in
      address.split(separator: ":").first.map { String($0) }
    }
    settings.frontends = frontends
    settings.auditsWrites = random.chance(1, in: 4)
    if random.chance(1, in: 2) { settings.maxClientBufferBytes = 2 << 20 }
    if random.chance(1, in: 4) { settings.turnBudget = 256 << 10 }
    let member = Member(NodeID(1), contact: Array("127.0.0.1:7401".utf8))
    let replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      initialState: InitialState(
        incarnation: Incarnation(0),
        metadata: SnapshotMetadata(bootstrap: Membership(bootstrap: [member]))
      ),
      state: ReplicatedState(),
      random: random.split(),
      now: now
    )
    server = Server(settings, replica: replica, random: random.split(), now: now)
    maxTurnWork = server.maxTurnWork
    maxClientMemory = 2 * settings.maxClientBufferBytes + 64 << 20
    self.meters = meters
    initialResidentSize = meters.residentByteCount()
  }

  /// Whether the server has nothing to do until a timer fires or a client acts.
  var isIdle: Bool { server.nextDeadline > now }

  func fail(_ violation: FuzzReport.Violation, _ message: String) {
    guard report.violations[violation] == nil else { return }
    report.violations[violation] = "turn \(report.turnTimes.count): \(message)"
  }

  func connect(from source: ConnectionSource) -> FuzzSocket {
    guard let id = server.didAccept(from: source) else {
      preconditionFailure("the fuzzer must stay below the connection limit")
    }
    sockets.append(FuzzSocket(id))
    return sockets[sockets.count - 1]
  }

  func disconnect(_ socket: FuzzSocket) {
    if socket.isOpen { server.didDisconnect(socket.id, because: nil) }
    socket.isOpen = false
  }

  /// Advances the clock and runs one turn.
  func turn(after duration: Duration) {
    now = now.advanced(by: duration)
    sockets.removeAll { !$0.isOpen }
    let start = meters.cpuNanoseconds()
    server.setWallTime(1_700_000_000_000 + Int64(now.nanoseconds / 1_000_000))
    server.beginTurn(now: now)
    for socket in sockets {
      if !socket.unsent.isEmpty { server.markReadable(socket.id) }
      if socket.readLimit > 0 { server.markWritable(socket.id) }
    }
    while let step = server.next() { perform(step) }
    report.turnTimes.append(meters.cpuNanoseconds() - start)

    if server.turnWork > maxTurnWork {
      fail(.workBudget, "did \(server.turnWork) units of work; the limit is \(maxTurnWork)")
    }
    let memory = server.clientMemoryByteCount
    if memory > maxClientMemory {
      fail(.clientMemory, "clients hold \(memory) bytes; the limit is \(maxClientMemory)")
    }
    guard report.turnTimes.count % 16 == 0 else { return }
    let resident = meters.residentByteCount()
    if resident > initialResidentSize + meters.maxResidentGrowth {
      fail(.residentMemory, "resident size grew from \(initialResidentSize) to \(resident) bytes")
    }
  }

  private func perform(_ step: Step) {
    switch step {
    case .receive(let id, let byteLimit):
      guard let socket = socket(id), !socket.unsent.isEmpty else { return }
      let fragmentSize = max(socket.fragmentSize, socket.unsent.count / 8)
      let bytes = socket.unsent.prefix(min(byteLimit, fragmentSize))
      socket.unsent.removeFirst(bytes.count)
      server.didReceive(bytes.span, on: id)
      if bytes.count == byteLimit, !socket.unsent.isEmpty { server.markReadable(id) }
    case .send(let id):
      guard let socket = socket(id) else { return }
      server.send(on: id) { bytes, offset in
        let sent = bytes[offset...].prefix(max(socket.readLimit - socket.received.count, 0))
        socket.received += sent
        return sent.count
      }
    case .close(let id): socket(id)?.isOpen = false
    case .connect(let id, _): server.didDisconnect(id, because: "connection refused")
    case .inspect(let id): server.didInspect(id, unacknowledgedByteCount: 0)
    case .store(.write(let write)): completions.append(.persisted(write.ticket))
    case .store(.save(let snapshot)):
      let descriptor = SnapshotDescriptor(metadata: snapshot.mark, byteCount: 1, checksum: 0)
      completions.append(.saved(descriptor, isSelfContained: true))
    case .pollStorage where !isDiskStalled:
      server.handleStorageCompletions(completions)
      completions = []
    default: break
    }
  }

  private func socket(_ id: ConnectionID) -> FuzzSocket? { sockets.first { $0.id == id } }

  // MARK: Well-behaved requests

  /// Returns a frame for a command, with a new one-shot ID unless `identity` is given.
  func frame(_ command: Command, identity: RequestIdentity? = nil) -> [UInt8] {
    lastRequestID += 1
    let expiry = ClusterTime(server.clusterTime.rawValue + 30_000_000_000)
    let oneShot = RequestIdentity.oneShot(OneShotID(high: 5, low: lastRequestID), expiry: expiry)
    return NativeDialect.frame(.request, Request(identity ?? oneShot, command).encoded())
  }

  /// Sends one frame on a new connection, as `user` or else as the data directory's owner.
  ///
  /// - Returns: The reply, or `nil` if none arrives within two seconds and 2,000 turns.
  func call(_ frame: [UInt8], as user: FuzzUser?, afterTurn: () -> Void = {}) -> Reply? {
    let socket = connect(from: user == nil ? .dataDirectory : .loopback)
    defer { disconnect(socket) }
    socket.unsent += NativeDialect.greeting(token: user?.token) + frame
    for _ in 0..<2000 {
      turn(after: .milliseconds(1))
      afterTurn()
      var (dialect, buffer) = (NativeDialect(), socket.received[...])
      if let body = dialect.takeReplies(from: &buffer).dropFirst(user == nil ? 0 : 1).first {
        return try? Reply(decodingAll: body)
      }
    }
    return nil
  }

  /// Runs a command that must succeed.
  @discardableResult
  func execute(
    _ command: Command,
    as user: FuzzUser? = nil,
    identity: RequestIdentity? = nil
  )
    -> Reply
  {
    let reply = call(frame(command, identity: identity), as: user)
    guard let reply, reply.isSuccess else {
      preconditionFailure("fuzzer setup failed: \(String(describing: reply))")
    }
    return reply
  }
}

extension Reply {
  var isSuccess: Bool { if case .failure = self { false } else { true } }
}

import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// A test driver for a single server that completes disk writes immediately and records all output.
struct ServerDriver {
  var server: Server
  private(set) var now = Instant(nanoseconds: 1_000_000_000)
  private var pendingCompletions: [StorageCompletion] = []
  /// The bytes sent on each connection.
  private(set) var sent: [ConnectionID: [UInt8]] = [:]
  /// Connections whose peer has stopped reading, so sends make no progress.
  var blockedConnections: Set<ConnectionID> = []
  /// Whether log writes stay pending.
  var isDiskStalled = false
  /// The unread input of each connection.
  private var incoming: [ConnectionID: [UInt8]] = [:]
  /// The connections that the server read from, in order.
  private(set) var reads: [ConnectionID] = []
  private(set) var dialed: [(id: ConnectionID, address: String)] = []
  private(set) var closed: [ConnectionID] = []
  private(set) var logLines: [String] = []
  private(set) var auditLines: [AuditLine] = []
  /// The number of sent bytes to report as unacknowledged by the peer's TCP stack.
  var unacknowledgedByteCount = 0

  init(
    voters: [UInt64] = [1],
    incarnation: UInt64 = 0,
    state: ReplicatedState = ReplicatedState(),
    configure: (inout ServerSettings) -> Void = { _ in }
  ) {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { $0.isEmpty ? nil : $0 }
    settings.frontends = [.http(routes: [.etcdGateway]), .etcd, .redis]
    configure(&settings)
    let members = voters.map {
      Member(NodeID($0), incarnation: Incarnation(incarnation), contact: Array("m\($0)".utf8))
    }
    let term = Term(state.appliedIndex == .zero ? 0 : 1)
    let replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      initialState: InitialState(
        incarnation: Incarnation(incarnation),
        hardState: HardState(term: term),
        metadata: SnapshotMetadata(
          index: state.appliedIndex,
          term: term,
          time: state.time,
          membership: members.isEmpty ? .none : Membership(bootstrap: members)
        )
      ),
      state: state,
      random: SplitMix64(seed: 1),
      now: now
    )
    server = Server(settings, replica: replica, random: SplitMix64(seed: 2), now: now)
  }

  /// Advances the clock by `duration` and runs one event loop iteration.
  mutating func turn(after duration: Duration = .milliseconds(1)) {
    now = now.advanced(by: duration)
    server.beginTurn(now: now)
    for id in incoming.keys.sorted(by: { $0.token < $1.token }) { server.markReadable(id) }
    while let step = server.next() { perform(step) }
  }

  private mutating func perform(_ step: Step) {
    switch step {
    case .receive(let id, let byteLimit):
      reads.append(id)
      guard let bytes = incoming.removeValue(forKey: id) else { return }
      server.didReceive(bytes.span.extracting(first: min(byteLimit, bytes.count)), on: id)
      guard bytes.count > byteLimit else { return }
      incoming[id] = Array(bytes[byteLimit...])
      server.markReadable(id)
    case .send(let id):
      let isBlocked = blockedConnections.contains(id)
      var output: [UInt8] = []
      server.send(on: id) { bytes, offset in
        if isBlocked { return 0 }
        output += bytes[offset...]
        return bytes.count - offset
      }
      sent[id, default: []] += output
    case .connect(let id, let address): dialed.append((id, address))
    case .close(let id): closed.append(id)
    case .store(.write(let write)): pendingCompletions.append(.persisted(write.ticket))
    case .store, .listen, .notify, .yield, .returnMemory: break
    case .pollStorage:
      guard !isDiskStalled else { return }
      server.handleStorageCompletions(pendingCompletions)
      pendingCompletions = []
    case .inspect(let id): server.didInspect(id, unacknowledgedByteCount: unacknowledgedByteCount)
    case .log(let line): logLines.append(line.text)
    case .audit(let line): auditLines.append(line)
    case .exitOutdated(let reason): logLines.append(reason)
    }
  }

  /// Removes and returns the bytes sent on a connection.
  mutating func takeSent(on id: ConnectionID) -> [UInt8] { sent.removeValue(forKey: id) ?? [] }

  mutating func receive(_ bytes: [UInt8], on id: ConnectionID) {
    if !bytes.isEmpty { incoming[id, default: []] += bytes }
  }

  /// Opens a client connection and performs the handshake.
  mutating func connectClient(from source: ConnectionSource = .network) -> ConnectionID? {
    guard let id = server.didAccept(from: source) else { return nil }
    receive(Hello(role: .client, cluster: .zero).encoded(), on: id)
    turn()
    return id
  }

  /// Completes the handshake of an outbound connection on behalf of the remote member.
  mutating func completeHandshake(_ id: ConnectionID, as member: UInt64) {
    server.didConnect(id)
    let reply = HelloReply(
      result: .accepted,
      cluster: ClusterID(7),
      node: NodeID(member),
      leader: .zero,
      clusterTime: .zero
    )
    receive(reply.encoded(), on: id)
    turn()
  }

  /// Returns the kinds of the frames sent on a connection after the handshake.
  func sentFrameKinds(on id: ConnectionID, after handshakeByteCount: Int) -> [FrameKind] {
    var kinds: [FrameKind] = []
    let bytes = sent[id, default: []]
    var input = bytes.span.extracting(droppingFirst: min(handshakeByteCount, bytes.count))
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      input = input.extracting(droppingFirst: header.bodyByteCount)
      kinds.append(header.kind)
    }
    return kinds
  }
}

extension [UInt8] {
  static func frame(_ kind: FrameKind, _ correlationID: UInt64, _ body: [UInt8] = []) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: correlationID) { $0 += body }
    return bytes
  }
}

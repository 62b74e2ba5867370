import RoostCodec
import RoostEtcd
import RoostFuzzer
import RoostHTTP
import RoostRedis
import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// An in-memory node that records the steps of its server.
struct ServerDriver {
  var node: InMemoryNode
  /// Connections whose peer has stopped reading, so sends make no progress.
  var blockedConnections: Set<ConnectionID> = [] {
    didSet {
      for id in oldValue { node[id].readLimit = .max }
      for id in blockedConnections { node[id].readLimit = 0 }
    }
  }
  /// The connections that the server read from, in order.
  private(set) var reads: [ConnectionID] = []
  private(set) var dialed: [(id: ConnectionID, address: String)] = []
  private(set) var closed: [ConnectionID] = []
  private(set) var logLines: [String] = []
  private(set) var auditLines: [AuditLine] = []

  init(
    voters: [UInt64] = [1],
    incarnation: UInt64 = 0,
    identity: ClusterIdentity = .zero,
    lostLogEnd: LogPosition = .start,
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
    let initialState = InitialState(
      incarnation: Incarnation(incarnation),
      hardState: HardState(term: term),
      metadata: SnapshotMetadata(
        index: state.appliedIndex,
        term: term,
        time: state.time,
        membership: members.isEmpty ? .none : Membership(bootstrap: members, identity: identity)
      ),
      lastPositionBeforeCorruption: lostLogEnd
    )
    node = InMemoryNode(settings, initialState: initialState, state: state)
  }

  var server: Server {
    _read { yield node.server }
    _modify { yield &node.server }
  }

  var now: Instant { node.now }
  /// The bytes sent on each connection.
  var sent: [ConnectionID: [UInt8]] { node.sockets.mapValues(\.received).filter { !$1.isEmpty } }

  /// Advances the clock by `duration` and runs one event loop iteration.
  mutating func turn(after duration: Duration = .milliseconds(1)) {
    var steps: [Step] = []
    node.turn(after: duration) { step, _ in steps.append(step) }
    for step in steps {
      switch step {
      case .receive(let id, _): reads.append(id)
      case .connect(let id, let address): dialed.append((id, address))
      case .close(let id): closed.append(id)
      case .log(let line): logLines.append(line.text)
      case .audit(let line): auditLines.append(line)
      case .exit(let error): logLines.append(error.message)
      default: break
      }
    }
  }

  /// Removes and returns the bytes sent on a connection.
  mutating func takeSent(on id: ConnectionID) -> [UInt8] {
    defer { node[id].received = [] }
    return node[id].received
  }

  mutating func receive(_ bytes: [UInt8], on id: ConnectionID) { node[id].unsent += bytes }

  /// Opens a client connection and performs the handshake.
  mutating func connectClient(from source: ConnectionSource = .network) -> ConnectionID? {
    guard let id = server.didAccept(from: source) else { return nil }
    receive(Hello(role: .client, cluster: .zero).encoded(), on: id)
    turn()
    return id
  }

  /// Completes the handshake of an outbound connection on behalf of the remote member.
  mutating func completeHandshake(
    _ id: ConnectionID,
    as member: UInt64,
    identity: ClusterIdentity = .zero
  ) {
    server.didConnect(id)
    let reply = HelloReply(
      result: .accepted,
      cluster: ClusterID(7),
      identity: identity,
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

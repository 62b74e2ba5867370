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

/// One server whose steps a test performs: writes are durable at once, and what it sends is kept.
struct LoneServer {
  var server: Server
  private(set) var now = Instant(nanoseconds: 1_000_000_000)
  private var durable: [StorageCompletion] = []
  /// What has left on each connection.
  private(set) var sent: [ConnectionID: [UInt8]] = [:]
  /// Connections on which nothing leaves: nobody reads at the other end.
  var stuck: Set<ConnectionID> = []
  /// What comes on connections, until it is read.
  private var incoming: [ConnectionID: [UInt8]] = [:]
  /// Connections in the order in which they were read, dialled and closed.
  private(set) var reads: [ConnectionID] = []
  private(set) var dialled: [(id: ConnectionID, address: String)] = []
  private(set) var closed: [ConnectionID] = []
  private(set) var lines: [String] = []
  private(set) var audit: [String] = []
  /// What the other side's system has not acknowledged.
  var unacknowledged = 0

  init(
    voters: [UInt64] = [1],
    incarnation: UInt64 = 0,
    change: (inout ServerSettings) -> Void = { _ in }
  ) {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { $0.isEmpty ? nil : $0 }
    settings.frontends = [.http(routes: [.etcdGateway]), .etcd, .redis]
    change(&settings)
    let members = voters.map { Member(NodeID($0), contact: Array("m\($0)".utf8)) }
    let replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      restored: InitialState(
        incarnation: Incarnation(incarnation),
        mark: SnapshotMetadata(bootstrap: members.isEmpty ? .none : Membership(bootstrap: members))
      ),
      state: ReplicatedState(),
      random: SplitMix64(seed: 1),
      now: now
    )
    server = Server(settings, replica: replica, random: SplitMix64(seed: 2), now: now)
  }

  /// Takes one turn, so long after the last.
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
      let isStuck = stuck.contains(id)
      var taken: [UInt8] = []
      server.send(on: id) { bytes, offset in
        if isStuck { return 0 }
        taken += bytes[offset...]
        return bytes.count - offset
      }
      sent[id, default: []] += taken
    case .connect(let id, let address): dialled.append((id, address))
    case .close(let id): closed.append(id)
    case .store(.write(let write)): durable.append(.persisted(write.ticket))
    case .store, .listen, .notify, .yield, .returnMemory: break
    case .pollStorage:
      server.handleStorageCompletions(durable)
      durable = []
    case .inspect(let id): server.didInspect(id, unacknowledgedByteCount: unacknowledged)
    case .log(let line): lines.append(line.text)
    case .audit(let line): audit.append(String(decoding: line.members, as: UTF8.self))
    case .exitOutdated(let reason): lines.append(reason)
    }
  }

  /// Forgets and answers what has left on a connection.
  mutating func takeSent(on id: ConnectionID) -> [UInt8] { sent.removeValue(forKey: id) ?? [] }

  mutating func receive(_ bytes: [UInt8], on id: ConnectionID) {
    incoming[id, default: []] += bytes
  }

  /// A client that has greeted.
  mutating func client(from source: ConnectionSource = .network) -> ConnectionID? {
    guard let id = server.didAccept(from: source) else { return nil }
    receive(Hello(role: .client, cluster: .zero).encoded(), on: id)
    turn()
    return id
  }

  /// Lets the member at the other end of a dialled connection greet.
  mutating func greet(_ id: ConnectionID, as member: UInt64) {
    server.didConnect(id)
    let reply = HelloReply(
      verdict: .accepted,
      cluster: ClusterID(7),
      node: NodeID(member),
      leader: .zero,
      clusterTime: .zero
    )
    receive(reply.encoded(), on: id)
    turn()
  }

  /// The kinds of the frames that have left on a connection, behind the greeting.
  func kinds(on id: ConnectionID, after greeting: Int) -> [FrameKind] {
    var kinds: [FrameKind] = []
    let bytes = sent[id, default: []]
    var input = bytes.span.extracting(droppingFirst: min(greeting, bytes.count))
    while let header = try? FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit) {
      input = input.extracting(droppingFirst: header.bodyByteCount)
      kinds.append(header.kind)
    }
    return kinds
  }
}

extension [UInt8] {
  static func frame(_ kind: FrameKind, _ correlation: UInt64, _ body: [UInt8] = []) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrame(kind, correlationID: correlation) { $0 += body }
    return bytes
  }
}

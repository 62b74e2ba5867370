import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostRestore
import RoostServer
import RoostSimulation
import RoostStorage
import RoostStore
import RoostWire
import Testing

/// Servers with simulated disks, on a network that by default delivers everything in the next turn.
///
/// With TLS, each server has a member certificate for its own address.
final class ServerNetwork {
  /// A running server.
  final class Host {
    let address: String
    let disk: SimulatedDisk
    var server: Server
    fileprivate let storage: Storage
    fileprivate var unread: [ConnectionID: [UInt8]] = [:]
    fileprivate var inTransit: [(id: ConnectionID, bytes: [UInt8], arrival: Instant)] = []
    /// The remote end of each connection to another host.
    fileprivate var remotes: [ConnectionID: (address: String, id: ConnectionID)] = [:]
    /// The connections that end once their input has been read.
    fileprivate var hungUp: [ConnectionID] = []
    /// The bytes sent on each connection that a test opened.
    fileprivate(set) var output: [ConnectionID: [UInt8]] = [:]
    fileprivate var storageRequests: [StorageRequest] = []
    fileprivate var backup: [UInt8] = []
    /// The bytes that other hosts have sent to this one, in order.
    fileprivate(set) var peerInput: [(id: ConnectionID, bytes: [UInt8])] = []
    fileprivate(set) var dialCount = 0
    fileprivate(set) var logLines: [String] = []

    fileprivate init(
      at address: String,
      _ disk: SimulatedDisk,
      _ server: Server,
      _ storage: Storage
    ) {
      self.address = address
      self.disk = disk
      self.server = server
      self.storage = storage
    }

    var consensus: Consensus { server.replica.consensus }
    var identity: ClusterIdentity { consensus.membership.identity }
    var state: ReplicatedState { server.replica.state }
  }

  private(set) var hosts: [UInt64: Host] = [:]
  /// The nodes that run no turns, although their connections stay open.
  var frozen: Set<UInt64> = []
  /// The nodes whose storage requests don't start.
  var hungDisks: Set<UInt64> = []
  /// The number of bytes that a host with a slow link reads from a peer in one turn.
  var slowLinks: [UInt64: Int] = [:]
  /// The pairs of nodes whose connections open, but deliver nothing.
  var cutLinks: Set<Set<UInt64>> = []
  /// The time that bytes take from one host to another.
  var latency = Duration.zero
  var turnInterval = Duration.milliseconds(10)
  private let peers: [ServerSettings.Peer]
  private let usesTLS: Bool
  private let raft: RaftConfiguration
  private var now = Instant(nanoseconds: 1_000_000_000)
  private var random = SplitMix64(seed: 1)

  /// Starts `count` empty nodes at the addresses m1, m2, and so on.
  init(
    count: UInt64 = 3,
    usesTLS: Bool = false,
    raft: RaftConfiguration = RaftConfiguration(),
    configure: (inout ServerSettings) -> Void = { _ in }
  ) throws {
    peers = (1...count).map { ServerSettings.Peer(id: NodeID($0), address: "m\($0)") }
    self.usesTLS = usesTLS
    self.raft = raft
    for id in 1...count { try start(id, configure: configure) }
    try run(for: .milliseconds(200))
  }

  subscript(id: UInt64) -> Host {
    guard let host = hosts[id] else { preconditionFailure("node \(id) isn't running") }
    return host
  }

  // MARK: Hosts

  func start(
    _ id: UInt64,
    at address: String? = nil,
    on disk: SimulatedDisk = SimulatedDisk(),
    incarnation: Incarnation? = nil,
    configure: (inout ServerSettings) -> Void = { _ in }
  ) throws {
    var settings = ServerSettings(id: NodeID(id), cluster: ClusterID(7)) { $0.isEmpty ? nil : $0 }
    settings.peers = peers
    settings.encryption = usesTLS ? .required : .off
    settings.isLoopback = { [usesTLS] _ in !usesTLS }
    configure(&settings)
    let loader = StateLoader()
    let (journal, recovered, state) = try loader.openJournal(
      on: disk,
      as: JournalIdentity(cluster: settings.cluster, node: settings.id),
      incarnation: incarnation ?? Incarnation(random.next() | 1),
      settings: .tiny,
      wasMoved: false
    )
    var replica = Replica(
      id: settings.id,
      settings: raft,
      initialState: InitialState(recovered),
      state: state,
      random: SplitMix64(seed: random.next()),
      now: now
    )
    replica.didStart(from: recovered.snapshot?.descriptor, appliedByteCount: 0)
    let server = Server(
      settings,
      replica: replica,
      random: SplitMix64(seed: random.next()),
      now: now
    )
    hosts[id] = Host(at: address ?? "m\(id)", disk, server, Storage(journal, loader))
  }

  /// Stops a node and returns its disk.
  @discardableResult
  func stop(_ id: UInt64) -> SimulatedDisk {
    let host = self[id]
    for connection in host.remotes.keys.sorted(by: { $0.token < $1.token }) {
      hangUp(connection, of: host)
    }
    hosts[id] = nil
    host.disk.finish()
    return host.disk
  }

  /// Runs every host for `duration`, and calls `observe` after each turn.
  func run(for duration: Duration, observe: (Host) -> Void = { _ in }) throws {
    let end = now.advanced(by: duration)
    while now < end {
      now = now.advanced(by: turnInterval)
      for id in hosts.keys.sorted() where !frozen.contains(id) {
        try turn(self[id])
        observe(self[id])
      }
    }
  }

  // MARK: Clients

  /// Performs a handshake, which uses TLS if the network does and the source is TCP.
  func connect(
    to id: UInt64,
    from source: ConnectionSource = .dataDirectory,
    certificate: PeerCertificate? = nil,
    sending hello: Hello = Hello(role: .client, cluster: .zero)
  ) throws -> (id: ConnectionID, result: HandshakeResult) {
    let host = self[id]
    let accepted = host.server.didAccept(from: source)
    let connection = try #require(accepted)
    if usesTLS, source == .network || source == .loopback {
      host.server.didCompleteTLSHandshake(connection, certificate)
    }
    host.unread[connection] = hello.encoded()
    try run(for: .milliseconds(10))
    let bytes = host.output.removeValue(forKey: connection) ?? []
    return (
      connection, try HelloReply(decodingAll: Array(bytes.prefix(HelloReply.byteCount))).result
    )
  }

  func write(_ bytes: [UInt8], to id: UInt64, over connection: ConnectionID) {
    self[id].unread[connection, default: []] += bytes
  }

  /// Sends a frame and returns the body of the reply, by default over the admin socket.
  func call(
    _ kind: FrameKind,
    _ body: [UInt8],
    on id: UInt64,
    over connection: ConnectionID? = nil
  ) throws -> [UInt8] {
    let host = self[id]
    let connection = try connection ?? connect(to: id).id
    write(.frame(kind, 1, body), to: id, over: connection)
    for _ in 0..<500 where host.output[connection] == nil { try run(for: .milliseconds(10)) }
    let bytes = host.output.removeValue(forKey: connection)
    return Array(try #require(bytes, "no reply").dropFirst(FrameHeader.byteCount))
  }

  func send(_ request: InitRequest, to id: UInt64 = 1) throws -> InitReply {
    try InitReply(decodingAll: try call(.initialize, request.encoded(), on: id))
  }

  /// Repeats a request as `kvctl init` does, and returns the last reply.
  ///
  /// This gives up after 20 requests, and doesn't wait for the new cluster to elect a leader.
  func requestCreation(through id: UInt64 = 1, from backup: [UInt8] = []) throws -> InitReply {
    var request = InitRequest()
    request.backupByteCount = UInt64(backup.count)
    var reply = try send(request, to: id)
    for _ in 0..<20 where ![.refused, .creating, .exists].contains(reply.stage) {
      request.identity = reply.identity
      request.offset = reply.offset
      request.part = Array(backup.dropFirst(Int(reply.offset)).prefix(backup.count / 3 + 1))
      reply = try send(request, to: id)
    }
    return reply
  }

  /// Creates a cluster that node 1 leads.
  func createCluster() throws {
    let reply = try requestCreation()
    try #require([.creating, .exists].contains(reply.stage), "\(reply)")
    try run(for: .seconds(2))
    try administer(.transferLeadership(NodeID(1)))
  }

  /// Sends an admin request to node 1, and waits until the other nodes have seen its result.
  func administer(_ request: AdminRequest) throws {
    let reply = try Reply(decodingAll: try call(.admin, request.encoded(), on: 1))
    try #require(reply.errorCode == nil, "\(request): \(reply)")
    try run(for: .milliseconds(200))
  }

  func change(_ update: MemberUpdate) throws { try administer(.change(MembershipChange([update]))) }

  /// Returns a request with a new one-shot ID.
  func request(_ command: Command) -> Request {
    let expiry = ClusterTime(self[1].server.clusterTime.rawValue + 30_000_000_000)
    return Request(.oneShot(OneShotID(high: 1, low: random.next()), expiry: expiry), command)
  }

  /// Runs a command through node 1.
  func execute(_ command: Command) throws {
    let reply = try Reply(decodingAll: try call(.request, request(command).encoded(), on: 1))
    try #require(reply.errorCode == nil, "\(command): \(reply)")
    try run(for: .milliseconds(200))
  }

  // MARK: Steps

  private func host(at address: String) -> Host? { hosts.values.first { $0.address == address } }

  private func turn(_ host: Host) throws {
    while let (id, bytes, arrival) = host.inTransit.first, arrival <= now {
      host.unread[id, default: []] += bytes
      host.inTransit.removeFirst()
    }
    host.server.beginTurn(now: now)
    for id in host.hungUp where host.unread[id] == nil {
      host.server.didDisconnect(id, because: nil)
    }
    host.hungUp.removeAll { host.unread[$0] == nil }
    for id in host.unread.keys.sorted(by: { $0.token < $1.token }) { host.server.markReadable(id) }
    var dials: [(ConnectionID, String)] = []
    while let step = host.server.next() {
      if case .connect(let id, let address) = step { dials.append((id, address)) }
      try perform(step, on: host)
    }
    for (id, address) in dials { dial(address, on: id, from: host) }
  }

  private func perform(_ step: Step, on host: Host) throws {
    switch step {
    case .receive(let id, var byteLimit):
      if host.remotes[id] != nil, let limit = slowLinks[host.server.settings.id.rawValue] {
        byteLimit = min(byteLimit, limit)
      }
      guard let unread = host.unread.removeValue(forKey: id) else { return }
      if unread.count > byteLimit { host.unread[id] = Array(unread[byteLimit...]) }
      let bytes = unread.prefix(byteLimit)
      host.server.didReceive(bytes.span, on: id)
    case .send(let id):
      var sent: [UInt8] = []
      host.server.send(on: id) { bytes, offset in
        sent += bytes[offset...]
        return bytes.count - offset
      }
      guard !sent.isEmpty else { return }
      guard let remote = host.remotes[id] else {
        host.output[id, default: []] += sent
        return
      }
      guard let peer = self.host(at: remote.address),
        !cutLinks.contains(Set([host, peer].map(\.server.settings.id.rawValue)))
      else { return }
      peer.inTransit.append((remote.id, sent, now.advanced(by: latency)))
      peer.peerInput.append((remote.id, sent))
    case .close(let id): hangUp(id, of: host)
    case .inspect(let id):
      host.server.didInspect(id, unacknowledgedByteCount: 0, bufferByteCount: 0)
    case .store(let request): host.storageRequests.append(request)
    case .pollStorage:
      guard !hungDisks.contains(host.server.settings.id.rawValue) else { return }
      for request in host.storageRequests { host.storage.perform(request) }
      host.storageRequests = []
      host.disk.finish()
      host.server.handleStorageCompletions(try host.storage.takeResults())
    case .restore(.write(let bytes, let offset), _):
      host.backup = host.backup.prefix(Int(offset)) + bytes
    case .restore(.load, let identity):
      let seed = try BackupContent(of: "backup", in: InMemoryFile(host.backup)).seed()
      host.server.didLoadBackup(.loaded(seed.initialData), for: identity)
    case .log(let line): host.logLines.append(line.text)
    default: break
    }
  }

  private func dial(_ address: String, on id: ConnectionID, from host: Host) {
    host.dialCount += 1
    let source: ConnectionSource = usesTLS ? .network : .loopback
    guard let peer = self.host(at: address), let accepted = peer.server.didAccept(from: source)
    else {
      return host.server.didDisconnect(id, because: "connection refused", wasRefused: true)
    }
    host.remotes[id] = (address, accepted)
    peer.remotes[accepted] = (host.address, id)
    if usesTLS {
      host.server.didCompleteTLSHandshake(id, .member(address))
      peer.server.didCompleteTLSHandshake(accepted, .member(host.address))
    }
    host.server.didConnect(id)
  }

  private func hangUp(_ id: ConnectionID, of host: Host) {
    host.unread[id] = nil
    host.inTransit.removeAll { $0.id == id }
    host.hungUp.removeAll { $0 == id }
    guard let remote = host.remotes.removeValue(forKey: id),
      let peer = self.host(at: remote.address)
    else { return }
    peer.remotes[remote.id] = nil
    peer.hungUp.append(remote.id)
  }
}

extension PeerCertificate {
  static func member(_ hosts: String...) -> PeerCertificate {
    PeerCertificate(commonName: hosts[0], canBeMember: true, hosts: hosts)
  }

  static func client(_ name: String) -> PeerCertificate {
    PeerCertificate(commonName: name, canBeMember: false, hosts: [])
  }
}

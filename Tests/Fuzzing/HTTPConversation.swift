import RoostBase
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// Bytes of a stranger on the port of a whole node, beside a client that does nothing wrong.
///
/// The node leads a cluster of one. Whatever the stranger sends, the other client's next request is answered.
struct HTTPConversation {
  private var server: Server
  private var now = Instant(nanoseconds: 1_000_000_000)
  private var durable: [StorageCompletion] = []
  private var incoming: [ConnectionID: [UInt8]] = [:]
  private var sent: [ConnectionID: [UInt8]] = [:]

  /// A node that has elected itself; each conversation begins with a copy of it.
  private static let elected: HTTPConversation = {
    var conversation = HTTPConversation()
    while !conversation.server.replica.consensus.isLeader {
      conversation.turn(after: .milliseconds(50))
    }
    conversation.turn()
    return conversation
  }()

  private init() {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { $0.isEmpty ? nil : $0 }
    settings.frontends = [.http(routes: [.etcdGateway]), .etcd, .redis]
    let members = [Member(NodeID(1), contact: Array("m1".utf8))]
    let replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      restored: InitialState(mark: SnapshotMetadata(bootstrap: Membership(bootstrap: members))),
      state: ReplicatedState(),
      random: SplitMix64(seed: 1),
      now: now
    )
    server = Server(settings, replica: replica, random: SplitMix64(seed: 2), now: now)
  }

  /// The first byte says into how many pieces the rest is cut, and how much time passes between them.
  static func hold(with bytes: [UInt8]) {
    guard let first = bytes.first else { return }
    var conversation = elected
    let stranger = conversation.accept()
    let client = conversation.accept()
    let text = bytes.dropFirst()
    let pieceLength = max(text.count / (Int(first & 7) + 1), 1)
    var start = text.startIndex
    while start < text.endIndex {
      let end = min(start + pieceLength, text.endIndex)
      conversation.incoming[stranger, default: []] += text[start..<end]
      conversation.turn(after: .milliseconds(1 << Int(first >> 5)))
      start = end
    }
    // Deadlines pass, leases end, waiting requests give up.
    for _ in 0..<8 { conversation.turn(after: .seconds(2)) }
    conversation.incoming[client] = Array("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)
    conversation.turn()
    let answer = conversation.sent[client, default: []]
    precondition(answer.starts(with: "HTTP/1.1 200 OK".utf8), "a stranger disturbs nobody else")
  }

  private mutating func accept() -> ConnectionID {
    guard let id = server.didAccept() else { preconditionFailure("there is room for two") }
    // A client that has said nothing is sent away after some seconds, so both say something.
    incoming[id] = Array("GET /v1/members HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)
    turn()
    precondition(sent.removeValue(forKey: id) != nil, "a request is answered")
    return id
  }

  private mutating func turn(after duration: Duration = .milliseconds(1)) {
    now = now.advanced(by: duration)
    server.beginTurn(now: now)
    for id in incoming.keys.sorted(by: { $0.token < $1.token }) { server.markReadable(id) }
    while let step = server.next() { perform(step) }
  }

  private mutating func perform(_ step: Step) {
    switch step {
    case .receive(let id, let byteLimit):
      guard let bytes = incoming.removeValue(forKey: id) else { return }
      server.didReceive(bytes.span.extracting(first: min(byteLimit, bytes.count)), on: id)
      guard bytes.count > byteLimit else { return }
      incoming[id] = Array(bytes[byteLimit...])
      server.markReadable(id)
    case .send(let id):
      var taken: [UInt8] = []
      server.send(on: id) { bytes, offset in
        taken += bytes[offset...]
        return bytes.count - offset
      }
      sent[id, default: []] += taken
    case .store(.write(let write)): durable.append(.persisted(write.ticket))
    case .pollStorage:
      server.handleStorageCompletions(durable)
      durable = []
    case .inspect(let id): server.didInspect(id, unacknowledgedByteCount: 0)
    case .close(let id): incoming[id] = nil
    case .connect, .store, .listen, .yield, .log, .audit, .notify, .returnMemory: break
    case .exitOutdated(let reason): preconditionFailure("a client can't end a node: \(reason)")
    }
  }
}

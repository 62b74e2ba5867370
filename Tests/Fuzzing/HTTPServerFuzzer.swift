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

/// A fuzz target that sends arbitrary bytes to the leader of a single-node cluster.
///
/// Regardless of the input, the server must still respond to a well-behaved client on another
/// connection.
struct HTTPServerFuzzer {
  private var server: Server
  private var now = Instant(nanoseconds: 1_000_000_000)
  private var pendingCompletions: [StorageCompletion] = []
  private var incoming: [ConnectionID: [UInt8]] = [:]
  private var sent: [ConnectionID: [UInt8]] = [:]

  /// A fuzzer whose server has already become leader, copied at the start of each run.
  private static let template: HTTPServerFuzzer = {
    var fuzzer = HTTPServerFuzzer()
    while !fuzzer.server.replica.consensus.isLeader {
      fuzzer.runTurn(after: .milliseconds(50))
    }
    fuzzer.runTurn()
    return fuzzer
  }()

  private init() {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { $0.isEmpty ? nil : $0 }
    settings.frontends = [.http(routes: [.etcdGateway]), .etcd, .redis]
    let members = [Member(NodeID(1), contact: Array("m1".utf8))]
    let replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      initialState: InitialState(
        metadata: SnapshotMetadata(bootstrap: Membership(bootstrap: members))
      ),
      state: ReplicatedState(),
      random: SplitMix64(seed: 1),
      now: now
    )
    server = Server(settings, replica: replica, random: SplitMix64(seed: 2), now: now)
  }

  /// Runs one input, whose first byte sets the number of chunks and the delay between them.
  static func run(with bytes: [UInt8]) {
    guard let controlByte = bytes.first else { return }
    var fuzzer = template
    let attacker = fuzzer.accept()
    let client = fuzzer.accept()
    let payload = bytes.dropFirst()
    let chunkLength = max(payload.count / (Int(controlByte & 7) + 1), 1)
    var start = payload.startIndex
    while start < payload.endIndex {
      let end = min(start + chunkLength, payload.endIndex)
      fuzzer.incoming[attacker, default: []] += payload[start..<end]
      fuzzer.runTurn(after: .milliseconds(1 << Int(controlByte >> 5)))
      start = end
    }
    // Advance the clock so that leases expire and pending requests time out.
    for _ in 0..<8 { fuzzer.runTurn(after: .seconds(2)) }
    fuzzer.incoming[client] = Array("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)
    fuzzer.runTurn()
    let response = fuzzer.sent[client, default: []]
    precondition(response.starts(with: "HTTP/1.1 200 OK".utf8), "input broke another connection")
  }

  private mutating func accept() -> ConnectionID {
    guard let id = server.didAccept() else { preconditionFailure("server rejected the connection") }
    // Send a request so that the handshake timeout doesn't close the connection.
    incoming[id] = Array("GET /v1/members HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8)
    runTurn()
    precondition(sent.removeValue(forKey: id) != nil, "no response to the initial request")
    return id
  }

  private mutating func runTurn(after duration: Duration = .milliseconds(1)) {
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
      var output: [UInt8] = []
      server.send(on: id) { bytes, offset in
        output += bytes[offset...]
        return bytes.count - offset
      }
      sent[id, default: []] += output
    case .store(.write(let write)): pendingCompletions.append(.persisted(write.ticket))
    case .pollStorage:
      server.handleStorageCompletions(pendingCompletions)
      pendingCompletions = []
    case .inspect(let id): server.didInspect(id, unacknowledgedByteCount: 0)
    case .close(let id): incoming[id] = nil
    case .connect, .store, .listen, .yield, .log, .audit, .notify, .returnMemory: break
    case .exitOutdated(let reason): preconditionFailure("client input stopped the node: \(reason)")
    }
  }
}

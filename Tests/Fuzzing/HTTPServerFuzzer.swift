import RoostBase
import RoostCodec
import RoostEtcd
import RoostFuzzer
import RoostHTTP
import RoostRaft
import RoostRedis
import RoostReplica
import RoostServer
import RoostStore
import RoostWire

/// A fuzz target that sends arbitrary bytes to the leader of a single-node cluster.
///
/// Regardless of the input, the server must still respond to a well-behaved client on another
/// connection.
enum HTTPServerFuzzer {
  /// A node that has already become leader, copied at the start of each run.
  private static let template: InMemoryNode = {
    var settings = ServerSettings(id: NodeID(1), cluster: ClusterID(7)) { $0.isEmpty ? nil : $0 }
    settings.frontends = [.http(routes: [.etcdGateway]), .etcd, .redis]
    var node = InMemoryNode(settings, initialState: .singleMember)
    while !node.server.replica.consensus.isLeader { node.turn(after: .milliseconds(50)) }
    node.turn()
    return node
  }()

  /// Runs one input, whose first byte sets the number of chunks and the delay between them.
  static func run(with bytes: [UInt8]) {
    guard let controlByte = bytes.first else { return }
    var node = template
    let attacker = node.connect()
    let client = node.connect()
    // Send a request so that the handshake timeout doesn't close the connections.
    for id in [attacker, client] { expectResponse(to: "/v1/members", on: id, &node) }
    var payload = bytes.dropFirst()
    let chunkLength = max(payload.count / (Int(controlByte & 7) + 1), 1)
    while !payload.isEmpty {
      node[attacker].unsent += payload.prefix(chunkLength)
      payload = payload.dropFirst(chunkLength)
      node.turn(after: .milliseconds(1 << Int(controlByte >> 5)), observe: rejectExit)
    }
    // Advance the clock so that leases expire and pending requests time out.
    for _ in 0..<8 { node.turn(after: .seconds(2), observe: rejectExit) }
    expectResponse(to: "/livez", on: client, &node)
  }

  private static func expectResponse(
    to path: String,
    on id: ConnectionID,
    _ node: inout InMemoryNode
  ) {
    node[id].received = []
    node[id].unsent += "GET \(path) HTTP/1.1\r\nHost: localhost\r\n\r\n".utf8
    // A status round ends after the server has read its input, so that reply takes a second turn.
    for _ in 0..<2 where node[id].received.isEmpty { node.turn(observe: rejectExit) }
    precondition(node[id].received.starts(with: "HTTP/1.1 200 OK".utf8), "no response for \(path)")
  }

  private static func rejectExit(_ step: Step, _: inout Server) {
    guard case .exit(let reason) = step else { return }
    preconditionFailure("client input stopped the node: \(reason)")
  }
}

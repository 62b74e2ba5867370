import RoostBase
import RoostCodec

/// The discovery commands of Redis Sentinel, which present the leader as the master of one service.
///
/// No replicas are listed. Every node accepts writes and reports the role `master`, so a client
/// that checks a replica's role would reject it.
enum SentinelCommands {
  static let specs: [String: CommandSpec] = [
    "SENTINEL": .control(-2, runsImmediately: false, sentinel).costing(requests: 16).with(
      subcommands: [
        "GET-MASTER-ADDR-BY-NAME": 3, "MASTER": 3, "MASTERS": 2, "SENTINELS": 3, "REPLICAS": 3,
        "SLAVES": 3, "CKQUORUM": 3, "MYID": 2,
      ]
    )
  ]

  static let serviceName = "roost"

  @Sendable private static func sentinel(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let subcommand = command.keyword(1)
    switch subcommand {
    case "MYID": return .text(runID(of: scope.node.node))
    case "MASTERS":
      guard let leader = try confirmedLeader(&scope) else { return .array([]) }
      return .array([describeMaster(leader, scope.node)])
    case _ where command[2].elementsEqual(serviceName.utf8):
      return try describeService(subcommand, origin: command.origin, &scope)
    case "GET-MASTER-ADDR-BY-NAME": return .nullArray
    default: throw .failure("ERR No such master with that name")
    }
  }

  private static func describeService(
    _ subcommand: String,
    origin: RedisCommand.Origin,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    if subcommand == "REPLICAS" || subcommand == "SLAVES" { return .array([]) }
    if subcommand == "SENTINELS" {
      let node = scope.node
      let others = node.members.filter { $0.id != node.node }.compactMap { SentinelNode($0) }
      return .array(others.map { describe($0, name: runID(of: $0.id), flags: "sentinel") })
    }
    guard let leader = try confirmedLeader(&scope) else {
      guard subcommand != "CKQUORUM", origin == .client else {
        throw .failure("NOQUORUM this node is not in contact with a leader")
      }
      // Clients ask the next Sentinel after a lost connection, but some give up after an error.
      scope.session.hasQuit = true
      return .omitted
    }
    switch subcommand {
    case "MASTER": return describeMaster(leader, scope.node)
    case "CKQUORUM": return .status("OK a quorum of nodes follows the leader")
    default: return .array([.text(leader.host), .text(leader.port)])
    }
  }

  /// Returns the leader after confirming that it has a quorum, or `nil` if there is none.
  ///
  /// The confirmation waits for an election. A client that has just lost its connection therefore
  /// gets the new leader instead of the failed one.
  private static func confirmedLeader(
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> SentinelNode? {
    guard case .hasQuorum(true) = try scope.transaction.result(of: .quorum),
      let leader = SentinelNode(leaderOf: scope.node)
    else { return nil }
    scope.session.reportedLeader = leader
    return leader
  }

  private static func describeMaster(_ leader: SentinelNode, _ node: NodeInfo) -> RedisReply {
    let details = [
      "role-reported", "master", "config-epoch", "\(node.term)", "num-slaves", "0",
      "num-other-sentinels", "\(node.members.count { $0.id != node.node })",
      "quorum", "\(node.members.count / 2 + 1)",
    ]
    return describe(leader, name: serviceName, flags: "master", details: details)
  }

  /// Returns a node's fields in Sentinel's order, because Predis looks them up by position.
  private static func describe(
    _ node: SentinelNode,
    name: String,
    flags: String,
    details: [String] = []
  ) -> RedisReply {
    let fields = [
      "name", name, "ip", node.host, "port", node.port, "runid", runID(of: node.id), "flags", flags,
    ]
    return .map((fields + details).map { .text($0) })
  }

  /// Formats a node ID as the 40 hexadecimal digits that identify a Redis server.
  private static func runID(of node: NodeID) -> String {
    let digits = String(node.rawValue, radix: 16)
    return String(repeating: "0", count: 40 - digits.utf8.count) + digits
  }
}

/// A member's advertised address, in the form that Sentinel clients expect.
struct SentinelNode: Equatable, Sendable {
  let id: NodeID
  /// A host name or an IP address, without brackets.
  let host: String
  let port: String

  init?(_ member: NodeInfo.Member) {
    guard let colon = member.address.lastIndex(of: ":") else { return nil }
    id = member.id
    host = String(member.address[..<colon].filter { $0 != "[" && $0 != "]" })
    port = String(member.address[colon...].dropFirst())
  }

  init?(leaderOf node: NodeInfo) {
    guard let leader = node.members.first(where: { $0.id == node.leader }) else { return nil }
    self.init(leader)
  }
}

import RoostBase
import RoostCodec
import RoostWire

/// Server introspection and administration commands.
enum ServerCommands {
  static let specs: [String: CommandSpec] = [
    "COMMAND": .readOnly(-1, command), "CONFIG": .control(-2, runsImmediately: false, configure),
    "INFO": .readOnly(-1, info).costing(requests: 2),
    "ROLE": .control(1, runsImmediately: false, role), "TIME": .readOnly(1, time),
    "WAIT": .control(3, runsImmediately: false, wait), "CLUSTER": .readOnly(-2, cluster),
    "MODULE": .readOnly(-2, modules),
  ]

  private static let commandList = RedisReply.array(
    CommandSpec.all.keys.sorted().map { .text($0.lowercased()) }
  )

  /// Handles COMMAND without returning metadata, because clients fall back to built-in tables.
  @Sendable private static func command(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    switch command.count > 1 ? command.keyword(1) : "" {
    case "COUNT": .integer(Int64(CommandSpec.all.count))
    case "DOCS": .map([])
    case "LIST": commandList
    default: .array([])
    }
  }

  @Sendable private static func configure(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    switch command.keyword(1) {
    case "GET" where command.count > 2: return .map([])
    case "RESETSTAT": return .ok
    default:
      throw .failure("ERR unsupported CONFIG command: configure Roost with flags (see kvd --help)")
    }
  }

  @Sendable private static func info(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let node = scope.node
    return .text(
      """
      # Server\r
      redis_version:\(ConnectionCommands.serverVersion)\r
      redis_mode:standalone\r
      server_name:roost\r
      arch_bits:64\r
      roost_cluster:\(node.cluster)\r
      roost_node:\(node.node)\r
      \r
      # Clients\r
      \r
      # Persistence\r
      loading:0\r
      aof_enabled:1\r
      \r
      # Replication\r
      role:master\r
      connected_slaves:0\r
      master_repl_offset:\(node.revision)\r
      \r
      # Cluster\r
      cluster_enabled:0\r

      """
    )
  }

  @Sendable private static func role(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    .array([.text("master"), .integer(Int64(clamping: scope.node.revision.rawValue)), .array([])])
  }

  @Sendable private static func time(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let (seconds, milliseconds) = scope.wallTime.quotientAndRemainder(dividingBy: 1000)
    return .array([.text(String(seconds)), .text(String(milliseconds * 1000))])
  }

  /// Handles WAIT without blocking, because acknowledged writes are already durable on a quorum.
  @Sendable private static func wait(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    _ = try command.integer(1)
    guard let timeout = Int64(redis: command[2]) else {
      throw .failure("ERR timeout is not an integer or out of range")
    }
    guard timeout >= 0 else { throw .failure("ERR timeout is negative") }
    try scope.transaction.requireNoWrites()
    return .integer(Int64(scope.node.members.count(where: \.isVoter) / 2))
  }

  @Sendable private static func cluster(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    throw .failure("ERR This instance has cluster support disabled")
  }

  @Sendable private static func modules(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply { .array([]) }
}

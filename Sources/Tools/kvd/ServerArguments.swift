import RoostCLI
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
import RoostNode
import Synchronization

/// Converts the merged options of `kvd` to a node configuration.
enum ServerArguments {
  /// Returns the node's configuration, or `nil` after handling `--check-config`.
  static func parse(_ options: Arguments) throws(NodeError) -> NodeConfiguration? {
    var arguments = options
    guard !arguments.has("yes") else { throw .usage("--yes requires --force-new-cluster") }
    let frontends = try OptionReader.mapUsageError { () throws(UsageError) in
      if arguments.flag("dev") { try addDevelopmentDefaults(to: &arguments) }
      ServerLog.isJSON.store(try arguments.string("log-format") == "json", ordering: .relaxed)
      return try readFrontends(&arguments)
    }
    var configuration = try OptionReader.read(&arguments)
    configuration.frontends = frontends
    configuration.isStandalone = true
    configuration.log = { ServerLog.write($0, $1) }
    guard arguments.flag("check-config") else { return configuration }
    do { try configuration.check() } catch { throw error.located(in: arguments) }
    print("the configuration is valid")
    return nil
  }

  /// Reads the options of `--force-new-cluster`, ignoring those that configure a running node.
  static func parseRecovery(
    _ options: Arguments
  ) throws(NodeError) -> QuorumRecoveryCommand.RecoveryArguments {
    var arguments = options
    return try OptionReader.mapUsageError { () throws(UsageError) in
      guard !arguments.has("restore") else {
        throw UsageError("--force-new-cluster and --restore are mutually exclusive")
      }
      let hasCluster = arguments.has("cluster") || arguments.has("cluster-id")
      let cluster = hasCluster ? try OptionReader.readClusterID(&arguments) : nil
      return QuorumRecoveryCommand.RecoveryArguments(
        path: try arguments.string("data-dir"),
        cluster: cluster,
        isConfirmed: arguments.flag("yes"),
        salvages: arguments.flag("salvage"),
        revisionBump: try arguments.number(of: "bump-revision") ?? 0
      )
    }
  }

  private static func addDevelopmentDefaults(to arguments: inout Arguments) throws(UsageError) {
    if let option = ["peers", "join"].first(where: { arguments.has($0) }) {
      throw UsageError("--dev runs a single node, so it conflicts with --\(option)")
    }
    var address = try arguments.value(of: "listen") ?? "127.0.0.1"
    if let listen = HostAddress(address), listen.isWildcard { address = "127.0.0.1:\(listen.port)" }
    let id = try arguments.number(of: "id") ?? 1
    let defaults = [
      "--id=1", "--peers=\(id)=\(address)", "--cluster=dev", "--bootstrap",
      "--data-dir=\(ServerOptions.developmentDirectory)",
    ]
    arguments.addDefaults(
      from: Arguments(defaults, options: ServerOptions.all),
      alternatives: [["cluster", "cluster-id"]]
    )
  }

  private static func readFrontends(_ arguments: inout Arguments) throws(UsageError) -> [Frontend] {
    var names: Set<String> = []
    let list = try arguments.string("protocols")
    for name in list.split(separator: ",", omittingEmptySubsequences: false) {
      let trimmed = name.split(whereSeparator: \.isWhitespace).joined(separator: " ")
      let value = ArgumentValue(trimmed, for: "--protocols")
      names.insert(try value.choice(of: ServerOptions.protocols))
    }
    let hosts = try arguments.value(of: "http-host")?.split(separator: ",").map(String.init) ?? []
    var frontends: [Frontend] = []
    if names.contains("http") {
      frontends.append(.http(hosts: hosts, routes: names.contains("etcd") ? [.etcdGateway] : []))
    }
    if names.contains("etcd") { frontends.append(.etcd) }
    if names.contains("redis") { frontends.append(.redis) }
    return frontends
  }

  static func exitCode(for error: NodeError) -> Int32 {
    switch error.code {
    case .configuration: error.isUsageError ? NodeExitCode.usage : NodeExitCode.configuration
    case .listen, .hostNotReady: NodeExitCode.unavailable
    case .storage: NodeExitCode.data
    case .disk: NodeExitCode.inputOutput
    case .outdated: NodeExitCode.configuration
    case .system, .stopped, .missedCommands: NodeExitCode.system
    }
  }
}

import RoostBase
import RoostCLI
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
import RoostNode
import RoostPlatform
import Synchronization

/// Converts the merged options of `kvd` to a node configuration.
enum ServerArguments {
  /// Returns the node's configuration, or `nil` after handling `--check-config`.
  static func parse(_ options: Arguments) throws(NodeError) -> NodeConfiguration? {
    var arguments = options
    guard !arguments.has("yes") else { throw .usage("--yes requires --force-new-cluster") }
    var configuration = try mapUsageError { () throws(UsageError) in
      if arguments.flag("dev") { try addDevelopmentDefaults(to: &arguments) }
      return try readNode(&arguments)
    }
    configuration.startMode = try readStartMode(&arguments)
    try readMembers(&arguments, into: &configuration)
    guard arguments.flag("check-config") else { return configuration }
    try configuration.check()
    print("the configuration is valid")
    return nil
  }

  /// Reads the options of `--force-new-cluster`, ignoring those that configure a running node.
  static func parseRecovery(
    _ options: Arguments
  ) throws(NodeError) -> QuorumRecoveryCommand.RecoveryArguments {
    var arguments = options
    return try mapUsageError { () throws(UsageError) in
      guard !arguments.has("restore") else {
        throw UsageError("--force-new-cluster and --restore are mutually exclusive")
      }
      let hasCluster = arguments.has("cluster") || arguments.has("cluster-id")
      let cluster = hasCluster ? try readClusterID(&arguments) : nil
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

  /// Reads the peers, and derives the member ID and listen address if they aren't given.
  private static func readMembers(
    _ arguments: inout Arguments,
    into configuration: inout NodeConfiguration
  ) throws(NodeError) {
    let joins = arguments.flag("join")
    if joins, !arguments.has("peers") {
      guard arguments.has("id") else { throw .usage("--join requires --id or --peers") }
      return
    }
    let (list, hostName) = try mapUsageError { () throws(UsageError) in
      (try arguments.string("peers"), try arguments.value(of: "host-name") ?? Process.hostName)
    }
    configuration.peers = try parsePeers(list)
    var address = configuration.peers[configuration.id].flatMap { HostAddress($0) }
    if !arguments.has("id") {
      let match = try MemberLookup(peers: configuration.peers, hostName: hostName)
        .find(listeningOn: configuration.listen.flatMap { HostAddress($0) })
      configuration.id = match.id
      address = match.address
      // A host beyond the initial members shares their options, but must wait to be added.
      if configuration.peers[match.id] == nil { configuration.startMode = .join }
    } else if configuration.peers[configuration.id] == nil, !joins {
      let ids = configuration.peers.keys.sorted()
      throw .configuration("member ID \(configuration.id) is not among the peers \(ids)")
    }
    if configuration.listen == nil, let address, !address.isIPAddress {
      configuration.listen = address.wildcard
    }
  }

  /// Parses a peer list in which IDs and ports are optional.
  private static func parsePeers(_ list: String) throws(NodeError) -> [MemberID: String] {
    var entries = list.split(separator: ",").map { $0.split(separator: " ").joined(separator: " ") }
    guard list.isEmpty || entries.count(where: { !$0.isEmpty }) > list.count(where: { $0 == "," })
    else { throw .configuration("empty entry in --peers '\(list)'") }
    if !list.contains("=") { entries = entries.enumerated().map { "\($0 + 1)=\($1)" } }
    let peers = try NodeConfiguration.parsePeers(entries.joined(separator: ","))
      .mapValues { HostAddress.addingDefaultPort(to: $0) }
    let invalid = peers.values.sorted().first { HostAddress($0) == nil && !$0.hasPrefix("unix:") }
    guard let invalid else { return peers }
    throw .configuration(
      "invalid address '\(invalid)' in --peers: expected HOST[:PORT], [IPV6]:PORT, or unix:/path"
    )
  }

  /// Reads everything except the start mode and the peers, leaving the ID 0 if it isn't given.
  private static func readNode(_ arguments: inout Arguments) throws(UsageError) -> NodeConfiguration
  {
    ServerLog.isJSON.store(try arguments.string("log-format") == "json", ordering: .relaxed)
    var configuration = NodeConfiguration(
      id: MemberID(try arguments.number(of: "id") ?? 0),
      cluster: RoostClusterID(try readClusterID(&arguments)),
      peers: [:],
      dataDirectory: try arguments.string("data-dir")
    )
    configuration.clusterName = try arguments.value(of: "cluster") ?? ""
    configuration.listen = try arguments.value(of: "listen").map(HostAddress.addingDefaultPort)
    configuration.frontends = try readFrontends(&arguments)
    configuration.tls = try readTLS(&arguments)
    configuration.allowsRemote = arguments.flag("allow-remote")
    configuration.timing.heartbeat = try arguments.duration("heartbeat-interval")
    configuration.timing.election = try arguments.time(of: "election-timeout")
    configuration.usesIOUring = !arguments.flag("no-io-uring")
    configuration.allowsMovedData = arguments.flag("allow-moved-data")
    configuration.limits = try readLimits(&arguments)
    configuration.replacesMembersAutomatically = arguments.flag("auto-replace")
    configuration.auditsWrites = try arguments.value(of: "audit") != nil
    configuration.faultFile = try arguments.value(of: "fault-file")
    configuration.isStandalone = true
    configuration.log = { ServerLog.write($0, $1) }
    return configuration
  }

  private static func readStartMode(_ arguments: inout Arguments) throws(NodeError) -> StartMode {
    let bootstraps = arguments.flag("bootstrap")
    let joins = arguments.flag("join")
    let salvages = arguments.flag("salvage")
    let backup = try mapUsageError { () throws(UsageError) in try arguments.value(of: "restore") }
    let bump = try mapUsageError { () throws(UsageError) in
      try arguments.number(of: "bump-revision")
    }
    guard !(bootstraps && joins) else {
      throw .configuration("--bootstrap and --join are mutually exclusive")
    }
    if let backup {
      guard bootstraps else {
        throw .configuration(
          "--restore requires --bootstrap; to restore onto waiting nodes, run kvctl init --restore"
        )
      }
      let options = StartMode.RestoreOptions(salvages: salvages, revisionBump: bump ?? 0)
      return .restore(from: backup, options: options)
    }
    guard bump == nil else {
      throw .configuration("--bump-revision requires --restore or --force-new-cluster")
    }
    guard !salvages else {
      throw .configuration("--salvage requires --restore or --force-new-cluster")
    }
    return bootstraps ? .bootstrap : .join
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

  private static func readTLS(_ arguments: inout Arguments) throws(UsageError) -> NodeTLS? {
    guard ServerOptions.tls.contains(where: { arguments.has($0.name) }) else { return nil }
    var tls = NodeTLS(
      certificate: try arguments.path("tls-certificate"),
      key: try arguments.path("tls-key"),
      authority: try arguments.path("tls-ca")
    )
    if arguments.has("tls-peer-ca") { tls.memberAuthority = try arguments.path("tls-peer-ca") }
    tls.requiresClientCertificate = try arguments.value(of: "tls-clients") != nil
    tls.acceptsPlaintext = try arguments.string("tls") == "accept"
    return tls
  }

  private static func readLimits(_ arguments: inout Arguments) throws(UsageError) -> NodeLimits {
    var limits = NodeLimits()
    if arguments.flag("no-busy-poll") { limits.busyPollDuration = .zero }
    if arguments.has("max-storage-quota") {
      limits.maxStorageQuotaBytes = try arguments.size("max-storage-quota")
    }
    limits.snapshotBytes = try arguments.size("snapshot-threshold")
    limits.scrubBytesPerSecond = try arguments.size("scrub-rate")
    limits.scrubInterval = try arguments.duration("scrub-interval")
    limits.segmentBytes = try arguments.size("segment-size")
    guard limits.segmentBytes.isMultiple(of: 1 << 20) else {
      throw ArgumentValue(try arguments.string("segment-size"), for: "--segment-size")
        .invalid(expected: "a multiple of 1MiB")
    }
    limits.maxConnections = try arguments.integer("max-connections")
    limits.maxSendBufferBytes = try arguments.size("max-send-buffer")
    limits.handshakeTimeout = try arguments.duration("handshake-timeout")
    limits.frameTimeout = try arguments.duration("frame-timeout")
    return limits
  }

  private static func readClusterID(_ arguments: inout Arguments) throws(UsageError) -> UInt64 {
    guard arguments.has("cluster-id") else {
      let expected = "a name of letters, digits, '.', '_', or '-', other than 0"
      return try arguments.parse("cluster", expected: expected) { clusterID(named: $0) }
    }
    guard !arguments.has("cluster") else {
      throw UsageError("--cluster and --cluster-id are mutually exclusive")
    }
    let expected = "a nonzero ID of up to 16 hexadecimal digits; use --cluster for a name"
    return try arguments.parse("cluster-id", expected: expected) {
      UInt64($0, radix: 16).flatMap { $0 > 0 ? $0 : nil }
    }
  }

  /// Returns the ID of a named cluster, or `nil` if the name is invalid.
  ///
  /// Data directories store the result, so it must never change. A name that is a hexadecimal
  /// number is its own ID, so `--cluster` also accepts an ID that a node has printed.
  private static func clusterID(named name: String) -> UInt64? {
    let isValid = name.allSatisfy {
      $0.isASCII && ($0.isLetter || $0.isNumber || "._-".contains($0))
    }
    guard isValid, !name.isEmpty else { return nil }
    let digest = SHA256.hash(Array(name.utf8)[...])
    let id = UInt64(name, radix: 16) ?? digest.prefix(8).reduce(0) { $0 << 8 | UInt64($1) }
    return id > 0 ? id : nil
  }

  static func mapUsageError<Value>(
    _ body: () throws(UsageError) -> Value
  ) throws(NodeError) -> Value {
    do throws(UsageError) {
      return try body()
    } catch {
      throw .usage(error.message)
    }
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

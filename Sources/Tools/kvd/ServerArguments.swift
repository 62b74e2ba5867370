import RoostCLI
import RoostCodec
import RoostEtcd
import RoostHTTP
import RoostRedis
import RoostNode
import RoostPlatform
import Synchronization

/// Parses the command line and config file of `kvd`.
enum ServerArguments {
  /// Returns the node's configuration, or `nil` after handling `--check-config`.
  static func parse(_ commandLine: Arguments) throws(NodeError) -> NodeConfiguration? {
    var arguments = commandLine
    let path = try mapUsageError { () throws(UsageError) in
      try arguments.validate(allowingRepeats: false)
      try arguments.rejectExtraArguments()
      guard !arguments.has("yes") else { throw UsageError("--yes requires --force-new-cluster") }
      return try arguments.value(of: "config")
    }
    if let path { arguments.addDefaults(from: try readFile(path)) }
    var configuration = try mapUsageError { () throws(UsageError) in try readNode(&arguments) }
    configuration.startMode = try readStartMode(&arguments)
    if configuration.startMode != .join || arguments.has("peers") {
      let peers = try mapUsageError { () throws(UsageError) in try arguments.string("peers") }
      configuration.peers = try NodeConfiguration.parsePeers(peers)
    }
    guard arguments.flag("check-config") else { return configuration }
    try configuration.check()
    print("the configuration is valid")
    return nil
  }

  /// Reads the options of `--force-new-cluster`, ignoring those that configure a running node.
  static func parseRecovery(
    _ commandLine: Arguments
  ) throws(NodeError) -> QuorumRecoveryCommand.RecoveryArguments {
    var arguments = commandLine
    return try mapUsageError { () throws(UsageError) in
      try arguments.validate(allowingRepeats: false)
      try arguments.rejectExtraArguments()
      guard !arguments.has("restore") else {
        throw UsageError("--force-new-cluster and --restore are mutually exclusive")
      }
      guard !arguments.has("bump-revision") else {
        throw UsageError("--bump-revision requires --restore")
      }
      let cluster = try readClusterID(&arguments)
      return QuorumRecoveryCommand.RecoveryArguments(
        path: try arguments.string("data-dir"),
        cluster: cluster,
        isConfirmed: arguments.flag("yes"),
        salvages: arguments.flag("salvage"),
        maxMemoryBytes: arguments.has("max-memory") ? try arguments.size("max-memory") : nil
      )
    }
  }

  private static func readFile(_ path: String) throws(NodeError) -> Arguments {
    let bytes: [UInt8]
    do throws(SystemError) {
      bytes = try File.contents(of: path, limit: 1 << 20)
    } catch {
      throw .configuration("cannot read the config file: \(error)")
    }
    guard let text = String(validating: bytes, as: UTF8.self) else {
      throw .configuration("\(path) is not valid UTF-8")
    }
    let file = Arguments(configuration: text, path: path, options: ServerOptions.all)
    try mapUsageError { () throws(UsageError) in try file.validate(allowingRepeats: false) }
    if let option = ServerOptions.commandLineOnly.first(where: { file.has($0.name) }) {
      throw .usage("--\(option.name) in \(path) is only allowed on the command line")
    }
    return file
  }

  /// Reads everything except the start mode and the peers.
  private static func readNode(_ arguments: inout Arguments) throws(UsageError) -> NodeConfiguration
  {
    ServerLog.isJSON.store(try arguments.string("log-format") == "json", ordering: .relaxed)
    var configuration = NodeConfiguration(
      id: MemberID(try arguments.unsigned("id")),
      cluster: try readClusterID(&arguments),
      peers: [:],
      dataDirectory: try arguments.string("data-dir")
    )
    configuration.listen = try arguments.value(of: "listen")
    configuration.frontends = try readFrontends(&arguments)
    configuration.tls = try readTLS(&arguments)
    configuration.allowsRemote = arguments.flag("allow-remote")
    configuration.timing.heartbeat = try arguments.duration("heartbeat-interval")
    configuration.timing.election = try arguments.duration("election-timeout")
    configuration.usesIOUring = !arguments.flag("no-io-uring")
    configuration.allowsMovedData = arguments.flag("allow-moved-data")
    configuration.logRetention = try arguments.time(of: "log-retention")
    configuration.limits = try readLimits(&arguments)
    configuration.auditsWrites = try arguments.value(of: "audit") != nil
    configuration.faultFile = try arguments.value(of: "fault-file")
    configuration.log = { ServerLog.write($0, $1) }
    return configuration
  }

  private static func readStartMode(_ arguments: inout Arguments) throws(NodeError) -> StartMode {
    let (bootstraps, joins) = (arguments.flag("bootstrap"), arguments.flag("join"))
    let salvages = arguments.flag("salvage")
    let (backup, time) = try mapUsageError { () throws(UsageError) in
      (try arguments.value(of: "restore"), try arguments.value(of: "restore-until"))
    }
    let bump = try mapUsageError { () throws(UsageError) in
      try arguments.number(of: "bump-revision")
    }
    guard !(bootstraps && joins) else {
      throw .configuration("--bootstrap and --join are mutually exclusive")
    }
    if let backup {
      guard bootstraps else {
        throw .configuration(
          "--restore creates a new cluster and requires --bootstrap on every initial member"
        )
      }
      return .restore(from: backup, until: time, salvages: salvages, revisionBump: bump ?? 0)
    }
    guard bump == nil else { throw .configuration("--bump-revision requires --restore") }
    guard !salvages else {
      throw .configuration("--salvage requires --restore or --force-new-cluster")
    }
    guard time == nil else {
      throw .configuration("--restore-until requires --restore with the path of an archive")
    }
    return bootstraps ? .bootstrap : joins ? .join : .existing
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
      certificate: try arguments.string("tls-certificate"),
      key: try arguments.string("tls-key"),
      authority: try arguments.string("tls-ca")
    )
    tls.memberAuthority = try arguments.value(of: "tls-peer-ca")
    tls.requiresClientCertificate = try arguments.value(of: "tls-clients") != nil
    tls.acceptsPlaintext = try arguments.string("tls") == "accept"
    return tls
  }

  private static func readLimits(_ arguments: inout Arguments) throws(UsageError) -> NodeLimits {
    var limits = NodeLimits()
    if arguments.flag("no-busy-poll") { limits.busyPollDuration = .zero }
    if arguments.has("max-memory") { limits.maxMemoryBytes = try arguments.size("max-memory") }
    limits.snapshotBytes = try arguments.size("snapshot-threshold")
    limits.scrubBytesPerSecond = try arguments.size("scrub-rate")
    limits.segmentBytes = try arguments.size("segment-size")
    guard limits.segmentBytes.isMultiple(of: 1 << 20) else {
      throw ArgumentValue(try arguments.string("segment-size"), for: "--segment-size")
        .invalid(expected: "a multiple of 1MiB")
    }
    limits.maxConnections = try arguments.integer("max-connections")
    limits.maxWatches = try arguments.integer("max-watches")
    limits.maxWatchesPerConnection = max(limits.maxWatchesPerConnection, limits.maxWatches / 2)
    limits.maxSendBufferBytes = try arguments.size("max-send-buffer")
    limits.handshakeTimeout = try arguments.duration("handshake-timeout")
    limits.frameTimeout = try arguments.duration("frame-timeout")
    return limits
  }

  private static func readClusterID(_ arguments: inout Arguments) throws(UsageError) -> UInt64 {
    try arguments.parse("cluster-id", expected: "a nonzero ID of up to 16 hexadecimal digits") {
      UInt64($0, radix: 16).flatMap { $0 > 0 ? $0 : nil }
    }
  }

  private static func mapUsageError<Value>(
    _ body: () throws(UsageError) -> Value
  ) throws(NodeError) -> Value {
    do throws(UsageError) {
      return try body()
    } catch {
      throw .usage(error.message)
    }
  }

  static func exitCode(for error: NodeError) -> Int32 {
    switch error {
    case .usage: NodeExitCode.usage
    case .configuration: NodeExitCode.configuration
    case .listen: NodeExitCode.unavailable
    case .storage: NodeExitCode.data
    case .disk: NodeExitCode.inputOutput
    case .outdated: NodeExitCode.configuration
    case .system, .stopped, .missedCommands: NodeExitCode.system
    }
  }
}

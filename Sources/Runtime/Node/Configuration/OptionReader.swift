import RoostBase
package import RoostOptions
import RoostPlatform
import RoostValues

/// Converts the options that `kvd` shares with embedded nodes to a configuration.
package enum OptionReader {
  /// Reads every option that an embedded node can honor, and leaves the others unread.
  package static func read(_ arguments: inout Arguments) throws(NodeError) -> NodeConfiguration {
    do throws(NodeError) {
      var configuration = try mapUsageError { () throws(UsageError) in try readNode(&arguments) }
      configuration.startMode = try readStartMode(&arguments)
      try readMembers(&arguments, into: &configuration)
      return configuration
    } catch {
      throw error.located(in: arguments)
    }
  }

  package static func readFile(_ path: String) throws(NodeError) -> Arguments {
    let bytes: [UInt8]
    do throws(SystemError) {
      bytes = try File.contents(of: path, limit: 1 << 20)
    } catch {
      let message = "cannot read the config file: \(error)"
      throw error.isInputOutputError ? .disk(message) : .configuration(message)
    }
    guard let text = String(validating: bytes, as: UTF8.self) else {
      throw .configuration("\(path) is not valid UTF-8")
    }
    let file = Arguments(configuration: text, path: path, options: ServerOptions.all)
    try mapUsageError { () throws(UsageError) in
      try file.validate(allowingRepeats: false)
    }
    if let label = ServerOptions.notInConfigFile.compactMap({ file.labelInFile(of: $0.name) }).first
    {
      throw .usage("\(label) is not allowed in a config file")
    }
    return file
  }

  /// Reads the peers, and derives the member ID and listen address if they aren't given.
  private static func readMembers(
    _ arguments: inout Arguments,
    into configuration: inout NodeConfiguration
  ) throws(NodeError) {
    let joins = arguments.flag("join")
    let hostName = try mapUsageError { () throws(UsageError) in
      try arguments.value(of: "host-name") ?? Process.hostName
    }
    if joins, !arguments.has("peers") {
      guard arguments.has("id") else {
        throw .usage("--join requires --id or --peers").caused(by: "join")
      }
      return
    }
    let list = try mapUsageError { () throws(UsageError) in try arguments.string("peers") }
    do { configuration.peers = try parsePeers(list) } catch { throw error.caused(by: "peers") }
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
        .caused(by: "id", "peers")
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
    var configuration = NodeConfiguration(
      id: MemberID(try arguments.number(of: "id") ?? 0),
      cluster: RoostClusterID(try readClusterID(&arguments)),
      peers: [:],
      dataDirectory: try arguments.string("data-dir")
    )
    configuration.clusterName = try arguments.value(of: "cluster") ?? ""
    configuration.listen = try arguments.value(of: "listen").map(HostAddress.addingDefaultPort)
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
        .caused(by: "bootstrap", "join")
    }
    if let backup {
      guard bootstraps else {
        throw .configuration(
          "--restore requires --bootstrap; to restore onto waiting nodes, run kvctl init --restore"
        ).caused(by: "restore")
      }
      let options = StartMode.RestoreOptions(salvages: salvages, revisionBump: bump ?? 0)
      return .restore(from: backup, options: options)
    }
    guard bump == nil else {
      throw .configuration("--bump-revision requires --restore or --force-new-cluster")
        .caused(by: "bump-revision")
    }
    guard !salvages else {
      throw .configuration("--salvage requires --restore or --force-new-cluster")
    }
    return bootstraps ? .bootstrap : .join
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
      throw try arguments.invalid("segment-size", expected: "a multiple of 1MiB")
    }
    limits.maxConnections = try arguments.integer("max-connections")
    limits.maxSendBufferBytes = try arguments.size("max-send-buffer")
    limits.handshakeTimeout = try arguments.duration("handshake-timeout")
    limits.frameTimeout = try arguments.duration("frame-timeout")
    return limits
  }

  package static func readClusterID(_ arguments: inout Arguments) throws(UsageError) -> UInt64 {
    guard arguments.has("cluster-id") else {
      let expected = "a name of letters, digits, '.', '_', or '-', other than 0"
      return try arguments.parse("cluster", expected: expected) { clusterID(named: $0) }
    }
    guard !arguments.has("cluster") else {
      let labels = ["cluster", "cluster-id"].map { arguments.labelInFile(of: $0) ?? "--\($0)" }
      throw UsageError("\(labels[0]) and \(labels[1]) are mutually exclusive")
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

  package static func mapUsageError<Value>(
    _ body: () throws(UsageError) -> Value
  ) throws(NodeError) -> Value {
    do throws(UsageError) {
      return try body()
    } catch {
      throw .usage(error.message)
    }
  }
}

extension NodeError {
  /// Returns the error with the file and line of each option that caused it, if it has them.
  package func located(in arguments: Arguments) -> Self {
    let labels = options.compactMap(arguments.labelInFile).joined(separator: ", ")
    guard !labels.isEmpty else { return self }
    return Self(code: code, description: "\(description) (\(labels))", isUsageError: isUsageError)
  }
}

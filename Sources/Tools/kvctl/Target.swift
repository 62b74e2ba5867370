import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// The cluster, timeout, and output format selected by the common command-line options.
struct Target {
  static let options = connectionOptions + tlsOptions + formatOptions

  private static let connectionOptions = [
    Option("cluster", .text("NAME"), short: "c", help: "A saved cluster (see 'kvctl clusters')"),
    Option("endpoints", .text("A,B,C"), help: "Node addresses, instead of a saved cluster"),
    Option("token-file", .text("FILE"), help: "File that contains your access token"),
    Option(
      "timeout",
      .time,
      help: "How long to retry (default: fail immediately if the cluster is unreachable)"
    ),
  ]

  static let tlsOptions = [
    Option(
      "tls-ca",
      .text("FILE"),
      aliases: ["tls-authority"],
      help: "CA certificates for verifying nodes; enables TLS"
    ),
    Option("tls-certificate", .text("FILE"), help: "Client certificate"),
    Option("tls-key", .text("FILE"), help: "Client private key"),
  ]

  static let formatOptions = [
    Option(
      "output",
      .choice(Format.allCases.map(\.rawValue)),
      short: "o",
      help: "Output format (default: table, or tsv when piped)"
    ),
    Option("json", help: nil),
  ]

  let configuration: ClientConfiguration
  /// The name of the saved cluster, or `nil` if the endpoints came from elsewhere.
  let name: String?
  /// Whether no cluster was specified, so the default local endpoints are used.
  let usesDefaultEndpoints: Bool
  let format: Format
  /// The options that suggested commands need in order to target the same cluster.
  private let hintSuffix: String

  init(_ arguments: inout Arguments, sessionLifetime: Duration? = nil) throws(UsageError) {
    format = try Self.format(&arguments)
    let clusterOption = try arguments.value(of: "cluster")
    let endpoints = try arguments.value(of: "endpoints")
    var configuration = ClientConfiguration()
    let tls = try Self.tls(&arguments)
    if let endpoints = endpoints
      ?? (clusterOption == nil ? Process.environment("KVCTL_ENDPOINTS") : nil)
    {
      guard clusterOption == nil else { throw UsageError("--cluster conflicts with --endpoints") }
      configuration.endpoints = ClusterList.parseEndpoints(endpoints)
      guard !configuration.endpoints.isEmpty else {
        throw UsageError("endpoint list is empty", hint: "kvctl clusters")
      }
      configuration.tls = tls ?? .fromEnvironment()
      (name, usesDefaultEndpoints) = (nil, false)
    } else if let clusterName = clusterOption ?? Process.environment("KVCTL_CLUSTER") {
      guard let saved = try ClusterList.read()[clusterName] else {
        throw UsageError("saved cluster not found: \(clusterName)", hint: "kvctl clusters")
      }
      configuration.endpoints = saved.endpoints
      configuration.tls = tls ?? saved.tls
      (name, usesDefaultEndpoints) = (clusterName, false)
    } else if let current = try ClusterList.read().current {
      configuration.endpoints = current.endpoints
      configuration.tls = tls ?? current.tls
      (name, usesDefaultEndpoints) = (current.name, false)
    } else {
      configuration.tls = tls ?? .fromEnvironment()
      (name, usesDefaultEndpoints) = (nil, true)
    }
    hintSuffix = clusterOption.map { " -c \($0)" } ?? endpoints.map { " --endpoints \($0)" } ?? ""
    configuration.tokenFile =
      try arguments.value(of: "token-file") ?? Process.environment("ROOST_TOKEN_FILE")
      ?? name.flatMap { ClusterList.tokenFile(of: $0) }
    configuration.failsFast = true
    if let timeout = try arguments.time(of: "timeout") {
      // With an explicit timeout, keep retrying, since the servers may still be starting.
      configuration.timeout = timeout
      configuration.failsFast = false
    }
    // Most commands run without a session, because opening one costs a round trip and an fsync.
    configuration.sessionLifetime = sessionLifetime
    configuration.label = "\(Process.hostName) \(Process.id) kvctl"
    self.configuration = configuration
  }

  private init(_ other: Target, _ configuration: ClientConfiguration) {
    self.configuration = configuration
    (name, usesDefaultEndpoints, format, hintSuffix) = (
      other.name, other.usesDefaultEndpoints, other.format, other.hintSuffix
    )
  }

  /// Returns a copy with a modified client configuration.
  func with(_ change: (inout ClientConfiguration) -> Void) -> Target {
    var configuration = configuration
    change(&configuration)
    return Target(self, configuration)
  }

  /// Parses the TLS options, or returns `nil` if none were given.
  static func tls(_ arguments: inout Arguments) throws(UsageError) -> ClientTLS? {
    let authority = try arguments.value(of: "tls-ca")
    let certificate = try arguments.value(of: "tls-certificate")
    let key = try arguments.value(of: "tls-key")
    guard let authority else {
      guard certificate == nil, key == nil else {
        throw UsageError("--tls-certificate and --tls-key require --tls-ca")
      }
      return nil
    }
    return ClientTLS(authority: authority, certificate: certificate, key: key)
  }

  static func format(_ arguments: inout Arguments) throws(UsageError) -> Format {
    if arguments.flag("json") { return .json }
    let format = try arguments.value(of: "output").flatMap { Format(rawValue: $0) }
    return format ?? (Process.outputIsTerminal ? .table : .tsv)
  }

  /// Saves a token for later commands and returns its path, or `nil` if this isn't a saved cluster.
  func saveToken(_ token: String) throws -> String? {
    guard let name, let directory = ClusterList.tokenDirectory else { return nil }
    try WholeFile.makeDirectory(directory)
    try WholeFile.write(Array("\(token)\n".utf8), to: "\(directory)/\(name)")
    return "\(directory)/\(name)"
  }

  /// The name or endpoints that identify the cluster in confirmation prompts.
  var displayName: String { name ?? configuration.endpoints.joined(separator: ",") }

  /// Returns a kvctl command line that targets the same cluster.
  func hint(_ command: String) -> String { "kvctl \(command)\(hintSuffix)" }

  // MARK: Running commands

  /// Runs `body` against the cluster, printing any error and mapping it to an exit code.
  ///
  /// - Parameters:
  ///   - reportsDelay: Whether to explain delays on the terminal. Pass `false` for long-running
  ///     commands.
  ///   - body: The operation to run.
  /// - Returns: The exit code.
  func run(reportsDelay: Bool = true, _ body: (Cluster) async throws -> Int32) async -> Int32 {
    do {
      let cluster = try Cluster(configuration)
      let progressTask =
        reportsDelay && Process.errorIsTerminal ? Task { await reportDelay(cluster) } : nil
      defer { progressTask?.cancel() }
      return try await body(cluster)
    } catch let error as ClientError {
      return report(error)
    } catch let error as SystemError {
      Diagnostic("\(error)").emit(asJSON: format.isJSON)
      return ExitCode.failed
    } catch {
      Diagnostic("\(error)").emit(asJSON: format.isJSON)
      return ExitCode.unknownOutcome
    }
  }

  private func reportDelay(_ cluster: Cluster) async {
    let line = ProgressLine()
    let start = ContinuousClock.now
    defer { line.clear() }
    try? await Task.sleep(for: .milliseconds(600))
    while !Task.isCancelled {
      let status = await cluster.status(within: .milliseconds(300)).status
      let reason =
        status.map { ClusterVerdict($0) }
        .map { $0.level == .healthy ? "no response yet" : $0.finding } ?? "cluster unreachable"
      if Task.isCancelled { return }
      line.show(
        "waiting for \(HumanFormat.time((ContinuousClock.now - start).wholeNanoseconds)): \(reason)"
      )
      try? await Task.sleep(for: .milliseconds(400))
    }
  }

  // MARK: Error reporting

  func report(_ error: ClientError) -> Int32 {
    var diagnostic = Diagnostic(error.description)
    diagnostic.code = error.number.flatMap { ErrorCode(rawValue: $0)?.name }
    diagnostic.isOutcomeUnknown = error.mayHaveHappened
    var code = ExitCode.failed
    let isUnreachable =
      error.code == .timedOut && error.number == nil && Self.isClusterUnreachable(error)
    switch isUnreachable ? .unreachable : error.code {
    case .unreachable:
      code = ExitCode.unreachable
      diagnostic.details = Self.describeEndpoints(error)
      if usesDefaultEndpoints {
        diagnostic.details.append(
          "No cluster is selected, so the default local endpoints were used."
        )
      }
      diagnostic.hint = isLocal ? "./cluster.sh start" : hint("status")
    case .noQuorum where error.number == nil:
      code = ExitCode.noQuorum
      diagnostic.details = Self.describeEndpoints(error)
      diagnostic.hint = hint("doctor")
    case .timedOut where error.number == nil: diagnostic.details = Self.describeEndpoints(error)
    case .invalid where error.number == nil, .tooLarge where error.number == nil:
      code = ExitCode.usage
    case .permissionDenied: code = ExitCode.permissionDenied
    case .compacted: code = ExitCode.compacted
    default: break
    }
    if code != ExitCode.usage, code != ExitCode.compacted {
      diagnostic.details.append(
        error.mayHaveHappened
          ? "the request may have been applied, or may be applied later; check before retrying"
          : "nothing was changed"
      )
    }
    diagnostic.emit(asJSON: format.isJSON)
    return error.mayHaveHappened ? ExitCode.unknownOutcome : code
  }

  private var isLocal: Bool {
    configuration.endpoints.allSatisfy { $0.hasPrefix("127.") || $0.hasPrefix("unix:") }
  }

  private static func isClusterUnreachable(_ error: ClientError) -> Bool {
    error.endpoints.allSatisfy { $0.failure != nil }
  }

  private static func describeEndpoints(_ error: ClientError) -> [String] {
    let width = error.endpoints.map(\.address.count).max() ?? 0
    return error.endpoints.map { endpoint in
      let padding = String(repeating: " ", count: width - endpoint.address.count)
      return "  \(endpoint.address)\(padding)  \(endpoint.failure ?? "connected, but no response")"
    }
  }
}

extension Duration {
  var milliseconds: Int64 {
    components.seconds * 1000 + components.attoseconds / 1_000_000_000_000_000
  }

  /// The duration in human-readable form, such as `0.4 ms`, `41 s`, or `6 h`.
  var displayText: String { HumanFormat.time(wholeNanoseconds) }
}

import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// The cluster, identity, and timeout selected by the common command-line options.
struct Target {
  static let options = connectionOptions + tlsOptions

  /// The admin socket of a node that was installed from the package.
  static let packageSocket = "/var/lib/roost/admin.socket"

  static let tokenOption = Option(
    "token-file",
    .text("FILE"),
    help: "File that contains your access token"
  )

  private static let connectionOptions = [
    Option(
      "cluster",
      .text("NAME"),
      short: "c",
      help: "A saved cluster (see 'kvctl cluster list')"
    ),
    Option("endpoints", .text("A,B,C"), help: "Node addresses: HOST:PORT, HOST, or a URL"),
    tokenOption,
    Option(
      "timeout",
      .time,
      help: "How long to retry (default: fail immediately if the cluster is unreachable)"
    ),
  ]

  static let tlsOptions = [
    Option("tls-ca", .text("FILE"), help: "CA certificates for verifying nodes; enables TLS"),
    Option("tls-certificate", .text("FILE"), help: "Client certificate"),
    Option("tls-key", .text("FILE"), help: "Client private key"),
  ]

  private(set) var configuration = ClientConfiguration()
  /// The name of the saved cluster, or `nil` if the endpoints don't belong to one.
  let name: String?
  /// Whether no cluster was specified, so the default local endpoints are used.
  let usesDefaultEndpoints: Bool
  /// The credentials from the options and the environment.
  private let explicitFiles: CredentialFiles
  /// Whether a child process needs the addresses in addition to any saved cluster's name.
  private let passesEndpoints: Bool
  /// The options that suggested commands need in order to target the same cluster.
  private let hintSuffix: String

  init(_ arguments: inout Arguments) throws(UsageError) {
    let clusterOption = try arguments.value(of: "cluster")
    let endpoints = try arguments.value(of: "endpoints")
    let saved: ClusterList.Item?
    let addressText =
      endpoints ?? (clusterOption == nil ? Process.environment("ROOST_ENDPOINTS") : nil)
    if let addressText {
      guard clusterOption == nil else { throw UsageError("--cluster conflicts with --endpoints") }
      let list = EndpointList(addressText)
      guard !list.addresses.isEmpty else {
        throw UsageError("endpoint list is empty", hint: "kvctl cluster list")
      }
      if endpoints == nil { try Self.requireClusterVariable(toMatch: list.addresses) }
      // Explicit addresses must work even if the saved clusters are unreadable.
      saved = (try? ClusterList.read())?.cluster(containing: list.addresses)
      configuration.endpoints = list.addresses
    } else {
      saved = try Self.savedCluster(named: clusterOption ?? Process.environment("ROOST_CLUSTER"))
      configuration.endpoints = saved?.endpoints ?? configuration.endpoints
    }
    name = saved?.name
    hintSuffix = clusterOption.map { " -c \($0)" } ?? endpoints.map { " --endpoints \($0)" } ?? ""
    let options = try CredentialFiles.options(&arguments)
    explicitFiles = options.overriding(.environment)
    let files = explicitFiles.completed(from: saved)
    if let saved {
      try Self.requireEnvironment(toSuit: saved)
      // Another CA is acceptable only if it was meant for these addresses, with its own identity.
      let isIndependent = files == explicitFiles && (addressText ?? options.authority) != nil
      if !isIndependent, files.hasOtherAuthority(than: saved) {
        throw UsageError(
          "\(files.authority ?? "") differs from the CA of the saved cluster '\(saved.name)'",
          hint:
            "remove \(options.authority == nil ? "ROOST_TLS_CA" : "--tls-ca"), or use its cluster"
        )
      }
    }
    configuration.tls = try files.tls()
    configuration.tokenFile = files.token
    if let addressText { try EndpointList(addressText).validate(usesTLS: files.authority != nil) }
    let isSelected = saved != nil || addressText != nil
    let usesSocket = !isSelected && Self.prefers(Self.packageSocket, over: configuration)
    if usesSocket { configuration.endpoints = ["unix:" + Self.packageSocket] }
    usesDefaultEndpoints = !isSelected && !usesSocket
    passesEndpoints =
      addressText != nil || usesSocket || saved != nil && configuration.tls != saved?.tls
    try configureCalls(&arguments)
  }

  private mutating func configureCalls(_ arguments: inout Arguments) throws(UsageError) {
    configuration.failsFast = true
    configuration.prefersFirstEndpoint = true
    let variables = ["ROOST_TIMEOUT": Process.environment("ROOST_TIMEOUT") ?? ""]
    arguments.addDefaults(
      from: Arguments(environment: variables, prefix: "ROOST_", options: Self.options)
    )
    if let timeout = try arguments.time(of: "timeout") {
      // With an explicit timeout, keep retrying, since the servers may still be starting.
      configuration.timeout = timeout
      configuration.failsFast = false
    }
    // Most commands run without a session, because opening one costs a round trip and an fsync.
    configuration.sessionLifetime = nil
    configuration.label = "\(Process.hostName) \(Process.id) kvctl"
  }

  /// Returns whether to use an admin socket instead of the default endpoints.
  ///
  /// The socket grants full access, so it never replaces an identity that the user chose.
  static func prefers(_ socket: String, over configuration: ClientConfiguration) -> Bool {
    configuration.tls == nil && configuration.tokenFile == nil && WholeFile.exists(socket)
  }

  /// Throws if `ROOST_CLUSTER` names a cluster that has none of the addresses in `ROOST_ENDPOINTS`.
  ///
  /// One is enough, since members may have been removed since the variables were set.
  private static func requireClusterVariable(toMatch addresses: [String]) throws(UsageError) {
    guard let name = Process.environment("ROOST_CLUSTER") else { return }
    let saved = try ClusterList.read()[name]?.endpoints.map { $0.lowercased() } ?? []
    guard !addresses.contains(where: { saved.contains($0.lowercased()) }) else { return }
    throw UsageError(
      "ROOST_ENDPOINTS doesn't match the saved cluster '\(name)' in ROOST_CLUSTER",
      hint: "unset one of the variables, or pass -c or --endpoints"
    )
  }

  /// Throws if the environment has credentials, and names another cluster than the selected one.
  private static func requireEnvironment(toSuit saved: ClusterList.Item) throws(UsageError) {
    guard CredentialFiles.environment != CredentialFiles() else { return }
    var namesOther = Process.environment("ROOST_CLUSTER").map { $0 != saved.name } ?? false
    if let text = Process.environment("ROOST_ENDPOINTS") {
      let addresses = Set(EndpointList(text).addresses.map { $0.lowercased() })
      if addresses.isDisjoint(with: saved.endpoints.map { $0.lowercased() }) { namesOther = true }
    }
    guard namesOther else { return }
    throw UsageError(
      "the credentials in the environment are for another cluster than '\(saved.name)'",
      hint: "unset ROOST_TLS_CA ROOST_TLS_CERTIFICATE ROOST_TLS_KEY ROOST_TOKEN_FILE"
    )
  }

  /// Returns the saved cluster with the given name, or the current one if `name` is `nil`.
  private static func savedCluster(named name: String?) throws(UsageError) -> ClusterList.Item? {
    let list = try ClusterList.read()
    guard let name else { return list.current }
    guard let saved = list[name] else {
      throw UsageError("saved cluster not found: \(name)", hint: "kvctl cluster list")
    }
    return saved
  }

  /// Returns a copy with a modified client configuration.
  func with(_ change: (inout ClientConfiguration) -> Void) -> Target {
    var copy = self
    change(&copy.configuration)
    return copy
  }

  /// Returns the variables that give a child process this cluster and identity in any directory.
  ///
  /// Saved settings are passed only as the cluster's name, so that a child never sends them to
  /// another cluster. A variable without a value must be removed from the child's environment.
  func childEnvironment() throws -> [String: [UInt8]?] {
    let endpoints = try configuration.endpoints.map { address in
      guard address.hasPrefix("unix:") else { return address }
      return "unix:" + (try Process.absolutePath(String(address.dropFirst("unix:".count))))
    }
    let needsAuthority = (explicitFiles.authority ?? explicitFiles.certificate) != nil
    let files = [
      "ROOST_TLS_CA": needsAuthority ? configuration.tls?.authority : nil,
      "ROOST_TLS_CERTIFICATE": explicitFiles.certificate, "ROOST_TLS_KEY": explicitFiles.key,
      "ROOST_TOKEN_FILE": explicitFiles.token,
    ]
    let addresses = passesEndpoints ? endpoints.joined(separator: ",") : nil
    return try files.mapValues { try $0.map { try Process.absolutePath($0) } }
      .merging(["ROOST_CLUSTER": name, "ROOST_ENDPOINTS": addresses]) { $1 }
      .mapValues { $0.map { Array($0.utf8) } }
  }

  /// The name or endpoints that identify the cluster in confirmation prompts.
  var displayName: String { name ?? configuration.endpoints.joined(separator: ",") }

  /// Returns a kvctl command line that targets the same cluster.
  func hint(_ command: String) -> String { "kvctl \(command)\(hintSuffix)" }

  /// Returns a `cluster.sh` command line that targets the same cluster.
  func scriptHint(_ command: String) -> String {
    // The script's default is ROOST_CLUSTER, or else `main`.
    let isDefault = name == "main" && Process.environment("ROOST_CLUSTER") == nil
    return "./cluster.sh \(command)" + (name.flatMap { isDefault ? nil : " --name \($0)" } ?? "")
  }

  // MARK: Running commands

  /// Waits until one of the addresses is resolved, or until every lookup has failed or timed out.
  ///
  /// Without `--timeout`, a command would otherwise take a slow name server for a failed cluster.
  static func resolveAny(of addresses: [String]) async {
    let (finishedNames, continuation) = AsyncStream<HostName>.makeStream()
    for address in addresses {
      guard case .name(let name)? = Destination(address) else { return }
      Resolver.shared.lookUp(name) { continuation.yield(name) }
    }
    // This allows for two dead entries in resolv.conf.
    let timer = Task {
      try await Task.sleep(for: .seconds(12))
      continuation.finish()
    }
    defer { timer.cancel() }
    for await name in finishedNames.prefix(addresses.count)
    where !Resolver.shared.addresses(of: name).isEmpty { return }
  }

  /// Runs `body` with a new client.
  ///
  /// - Parameters:
  ///   - reportsDelay: Whether to explain delays on the terminal. Pass `false` for commands that
  ///     run for long or ask questions.
  ///   - permission: The permission that the command needs, if `body` only prepares for it with
  ///     requests that need less.
  ///   - body: The operation to run.
  /// - Returns: The result of `body`.
  /// - Throws: The error of `body`, or `RoostError` if the configuration is invalid.
  func run<Value>(
    reportsDelay: Bool = true,
    requiring permission: String? = nil,
    _ body: (ClusterClient) async throws -> Value
  ) async throws -> Value {
    let cluster = try ClusterClient(configuration)
    let progressTask =
      reportsDelay && ProgressLine().isVisible ? Task { await reportDelay(cluster) } : nil
    defer { progressTask?.cancel() }
    do { return try await body(cluster) } catch let error as RoostError {
      guard let permission, error.number == ErrorCode.permissionDenied.rawValue else { throw error }
      let message = "\(error); this command requires '\(permission)'"
      throw RoostError(error.code, message, number: error.number)
    }
  }

  private func reportDelay(_ cluster: ClusterClient) async {
    let line = ProgressLine()
    let start = ContinuousClock.now
    defer { line.clear() }
    try? await Task.sleep(for: .milliseconds(600))
    while !Task.isCancelled {
      let status = await cluster.status(within: .milliseconds(300)).status
      // A distant member's status takes over 300 ms, so a late one doesn't explain the delay.
      let problem = status.flatMap { Diagnosis($0).mainProblem }
      let explanation = problem?.severity == .info ? nil : problem?.message
      let reason = status == nil ? "cluster unreachable" : explanation ?? "no response yet"
      if Task.isCancelled { return }
      line.show("waiting for \((ContinuousClock.now - start).displayText): \(reason)")
      try? await Task.sleep(for: .milliseconds(400))
    }
  }

  // MARK: Error reporting

  /// Describes an error of the client library.
  ///
  /// - Parameters:
  ///   - error: The error to describe.
  ///   - partialOutcome: Lines that describe what the command's earlier requests changed.
  ///   - quorumHint: The command to suggest if the cluster is running but has no leader.
  /// - Returns: The error with its exit code, outcome, and hint.
  func diagnostic(
    for error: RoostError,
    partialOutcome: [String]? = nil,
    quorumHint: String? = nil
  ) -> Diagnostic {
    let codeName = error.number.flatMap { ErrorCode(rawValue: $0)?.name } ?? error.code.rawValue
    var diagnostic = Diagnostic(error.summary, code: codeName)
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
      diagnostic.hint = unreachableHint(error)
    case .noQuorum:
      code = ExitCode.noQuorum
      diagnostic.details = Self.describeEndpoints(error)
      diagnostic.hint = quorumHint ?? hint("doctor")
    case .timedOut where error.number == nil:
      diagnostic.details = Self.describeEndpoints(error)
      diagnostic.hint = quorumHint
    case .invalid where error.number == nil, .tooLarge where error.number == nil:
      code = ExitCode.usage
    case .permissionDenied: code = ExitCode.permissionDenied
    case .fenced: code = ExitCode.fenced
    case .compacted: code = ExitCode.compacted
    default: break
    }
    if error.summary.hasSuffix(ErrorCode.notMember.message) {
      diagnostic.details.append("If the cluster is new, create it with '\(hint("init"))'.")
      diagnostic.hint = hint("doctor")
    }
    diagnostic.exitCode = error.mayHaveHappened ? ExitCode.unknownOutcome : code
    if let partialOutcome { return diagnostic.afterChange(partialOutcome) }
    if code != ExitCode.usage, code != ExitCode.compacted {
      diagnostic.details.append(
        error.mayHaveHappened
          ? "the request may have been applied, or may be applied later; check before retrying"
          : "nothing was changed"
      )
    }
    return diagnostic
  }

  /// Whether the cluster may be one that the `cluster.sh` in the working directory manages.
  var isScriptManaged: Bool {
    (name != nil || usesDefaultEndpoints) && WholeFile.exists("cluster.sh")
      && configuration.endpoints.allSatisfy { $0.hasPrefix("127.") }
  }

  /// Returns the next step after no server responded, which is never another cluster command.
  private func unreachableHint(_ error: RoostError) -> String {
    let reasons = error.endpoints.compactMap { $0.failure?.lowercased() }
    let words = reasons.flatMap { $0.split { !$0.isLetter } }
    if words.contains("tls") || words.contains("certificate") {
      return "check --tls-ca, --tls-certificate, and --tls-key, or the files saved for the cluster"
    }
    if isScriptManaged { return scriptHint("start") }
    if usesDefaultEndpoints {
      return "select a cluster with --endpoints HOST:PORT, or start a node with 'kvd --dev'"
    }
    return "check the addresses and that kvd is running there ('systemctl status roost')"
  }

  private static func isClusterUnreachable(_ error: RoostError) -> Bool {
    error.endpoints.allSatisfy { $0.failure != nil }
  }

  private static func describeEndpoints(_ error: RoostError) -> [String] {
    let width = error.endpoints.map(\.address.count).max() ?? 0
    return error.endpoints.map { endpoint in
      let padding = String(repeating: " ", count: width - endpoint.address.count)
      return "  \(endpoint.address)\(padding)  \(endpoint.failure ?? "connected, but no response")"
    }
  }
}

extension Duration {
  var milliseconds: UInt64 { wholeNanoseconds / 1_000_000 }

  /// The duration in human-readable form, such as `0.4 ms`, `41 s`, or `6 h`.
  var displayText: String { HumanFormat.time(wholeNanoseconds) }
}

import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Which cluster is meant, how patient the user is, and what answers look like: the options that every command knows.
struct Target {
  static let options = connectionOptions + tlsOptions + formatOptions

  private static let connectionOptions = [
    Option("cluster", .text("NAME"), short: "c", help: "A saved cluster (see 'kvctl clusters')"),
    Option("endpoints", .text("A,B,C"), help: "Node addresses, instead of a saved cluster"),
    Option("token-file", .text("FILE"), help: "File that contains your access token"),
    Option(
      "timeout",
      .time,
      help: "How long to retry. By default, an unreachable cluster fails immediately"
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
  /// How the cluster is called in the list; nil if its nodes were named.
  let name: String?
  /// Nothing was chosen, so this machine is asked.
  let isGuessed: Bool
  let format: Format
  /// What a hint must add to mean the same cluster.
  private let suffix: String

  init(_ arguments: inout Arguments, sessionLifetime: Duration? = nil) throws(UsageError) {
    format = try Self.format(&arguments)
    let named = try arguments.value(of: "cluster")
    let endpoints = try arguments.value(of: "endpoints")
    var configuration = ClientConfiguration()
    let tls = try Self.tls(&arguments)
    if let endpoints = endpoints ?? (named == nil ? Process.environment("KVCTL_ENDPOINTS") : nil) {
      guard named == nil else { throw UsageError("--cluster or --endpoints: one of them") }
      configuration.endpoints = ClusterList.endpoints(endpoints)
      guard !configuration.endpoints.isEmpty else {
        throw UsageError("no endpoint is named", hint: "kvctl clusters")
      }
      configuration.tls = tls ?? .fromEnvironment()
      (name, isGuessed) = (nil, false)
    } else if let wanted = named ?? Process.environment("KVCTL_CLUSTER") {
      guard let found = try ClusterList.read()[wanted] else {
        throw UsageError("there is no cluster \(wanted) in the list", hint: "kvctl clusters")
      }
      configuration.endpoints = found.endpoints
      configuration.tls = tls ?? found.tls
      (name, isGuessed) = (wanted, false)
    } else if let chosen = try ClusterList.read().chosen {
      configuration.endpoints = chosen.endpoints
      configuration.tls = tls ?? chosen.tls
      (name, isGuessed) = (chosen.name, false)
    } else {
      configuration.tls = tls ?? .fromEnvironment()
      (name, isGuessed) = (nil, true)
    }
    suffix = named.map { " -c \($0)" } ?? endpoints.map { " --endpoints \($0)" } ?? ""
    configuration.tokenFile =
      try arguments.value(of: "token-file") ?? Process.environment("ROOST_TOKEN_FILE")
      ?? name.flatMap { ClusterList.tokenFile(of: $0) }
    configuration.failsFast = true
    if let timeout = try arguments.time(of: "timeout") {
      // Somebody who names a time wants to wait: the servers may just be starting.
      configuration.timeout = timeout
      configuration.failsFast = false
    }
    // A command makes few requests: a session would cost it a round trip and a sync.
    configuration.sessionLifetime = sessionLifetime
    configuration.label = "\(Process.host) \(Process.id) kvctl"
    self.configuration = configuration
  }

  private init(_ other: Target, _ configuration: ClientConfiguration) {
    self.configuration = configuration
    (name, isGuessed, format, suffix) = (other.name, other.isGuessed, other.format, other.suffix)
  }

  /// The same with another configuration.
  func with(_ change: (inout ClientConfiguration) -> Void) -> Target {
    var configuration = configuration
    change(&configuration)
    return Target(self, configuration)
  }

  /// The files that options name.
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

  /// Keeps a token where later commands find it; answers where, or nil if the cluster has no name.
  func saveToken(_ token: String) throws -> String? {
    guard let name, let folder = ClusterList.tokenFolder else { return nil }
    try WholeFile.makeDirectory(folder)
    try WholeFile.write(Array("\(token)\n".utf8), to: "\(folder)/\(name)")
    return "\(folder)/\(name)"
  }

  /// What the cluster is called in a question: it must be clear which one is meant.
  var title: String { name ?? configuration.endpoints.joined(separator: ",") }

  /// A command that asks the same cluster.
  func hint(_ command: String) -> String { "kvctl \(command)\(suffix)" }

  // MARK: Asking

  /// Runs `body` against the cluster; what fails is told, and becomes the exit code.
  ///
  /// - Parameters:
  ///   - isShort: Whether it should be over at once: then somebody who waits at a terminal is told why it is not.
  ///   - body: What is asked.
  /// - Returns: The exit code.
  func run(isShort: Bool = true, _ body: (Cluster) async throws -> Int32) async -> Int32 {
    do {
      let cluster = try Cluster(configuration)
      let telling = isShort && Process.errorIsTerminal ? Task { await reportDelay(cluster) } : nil
      defer { telling?.cancel() }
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
        .map { $0.level == .fine ? "no answer yet" : $0.finding } ?? "no node answers"
      if Task.isCancelled { return }
      line.show(
        "waiting for \(HumanFormat.time((ContinuousClock.now - start).wholeNanoseconds)): \(reason)"
      )
      try? await Task.sleep(for: .milliseconds(400))
    }
  }

  // MARK: Failures

  func report(_ error: ClientError) -> Int32 {
    var complaint = Diagnostic(error.description)
    complaint.code = error.number.flatMap { ErrorCode(rawValue: $0)?.name }
    complaint.isOutcomeUnknown = error.mayHaveHappened
    var code = ExitCode.failed
    let isUnheard =
      error.code == .timedOut && error.number == nil && Self.isClusterUnreachable(error)
    switch isUnheard ? .unreachable : error.code {
    case .unreachable:
      code = ExitCode.unreachable
      complaint.details = Self.endpoints(error)
      if isGuessed {
        complaint.details.append("No cluster is chosen, so this machine was asked.")
      }
      complaint.hint = isLocal ? "./cluster.sh start" : hint("status")
    case .noQuorum where error.number == nil:
      code = ExitCode.noQuorum
      complaint.details = Self.endpoints(error)
      complaint.hint = hint("doctor")
    case .timedOut where error.number == nil: complaint.details = Self.endpoints(error)
    case .invalid where error.number == nil, .tooLarge where error.number == nil:
      code = ExitCode.usage
    case .permissionDenied: code = ExitCode.permissionDenied
    case .compacted: code = ExitCode.compacted
    default: break
    }
    if code != ExitCode.usage, code != ExitCode.compacted {
      complaint.details.append(
        error.mayHaveHappened
          ? "nobody knows whether it was done, or still will be: look before you ask again"
          : "nothing was changed"
      )
    }
    complaint.emit(asJSON: format.isJSON)
    return error.mayHaveHappened ? ExitCode.unknownOutcome : code
  }

  private var isLocal: Bool {
    configuration.endpoints.allSatisfy { $0.hasPrefix("127.") || $0.hasPrefix("unix:") }
  }

  private static func isClusterUnreachable(_ error: ClientError) -> Bool {
    error.endpoints.allSatisfy { $0.failure != nil }
  }

  private static func endpoints(_ error: ClientError) -> [String] {
    let width = error.endpoints.map(\.address.count).max() ?? 0
    return error.endpoints.map { tried in
      let padding = String(repeating: " ", count: width - tried.address.count)
      return "  \(tried.address)\(padding)  \(tried.failure ?? "connected, but gave no answer")"
    }
  }
}

extension Duration {
  var milliseconds: Int64 {
    components.seconds * 1000 + components.attoseconds / 1_000_000_000_000_000
  }

  /// As a person says it: `0.4 ms`, `41 s`, `6 h`.
  var displayText: String { HumanFormat.time(wholeNanoseconds) }
}

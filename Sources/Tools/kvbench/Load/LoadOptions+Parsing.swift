import RoostCLI
import RoostPlatform

extension LoadOptions {
  /// Returns the option table, whose defaults depend on the workload.
  static func optionTable(for workload: Workload) -> [Option] {
    let defaults = LoadOptions(workload)
    return defaults.rateOptions + defaults.dataOptions + defaults.clusterOptions
  }

  private static func count(
    _ name: String,
    _ range: ClosedRange<UInt64>,
    _ value: Int,
    _ help: String
  ) -> Option {
    Option(name, .integer(range), default: "\(value)", help: help)
  }

  private var rateOptions: [Option] {
    [
      Self.count("clients", 1...1_000_000, clients, "Concurrent requests"),
      Option(
        "connections",
        .integer(1...60_000),
        help: "Connections (default: one per client, up to 100)"
      ),
      Option(
        "outstanding",
        .integer(1...1_000_000),
        help: "Concurrent requests per connection; overrides --clients"
      ),
      Option("rate", .decimal(0.001...1e9), help: "Requests per second, sent open-loop"),
      Option("seconds", .decimal(0.001...1e9), default: "\(seconds)", help: "Seconds to measure"),
      Option("warmup", .decimal(0...1e9), default: "\(warmUp)", help: "Seconds to warm up"),
    ]
  }

  private var dataOptions: [Option] {
    [
      Self.count("keys", 1...1_000_000_000, Int(keys), "Number of keys"),
      Self.count("key-bytes", 8...8192, keyBytes, "Key size"),
      Self.count("value-bytes", 0...1_048_576, valueBytes, "Value size"),
      Self.count("leases", 1...1_000_000, leases, "Leases in 'lease'"),
      Option("freeze", help: "Stop the leader in 'failover', which leaves its connections open"),
      Option("no-fill", help: "Assume that the keys already exist"),
    ]
  }

  private var clusterOptions: [Option] {
    [
      Option(
        "endpoints",
        .text("LIST"),
        help: "Addresses of a running cluster (default: start a local one)"
      ),
      Option("pids", .text("LIST"), help: "Server process IDs, for measuring CPU time and memory"),
      Option(
        "system",
        .choice(System.allCases.map(\.rawValue)),
        default: system.rawValue,
        help: "The system under test"
      ),
      Self.count("replicas", 0...8, replicas, "Redis replicas that must acknowledge each write"),
      Option("data-dir", .text("DIR"), help: "Directory for the local cluster (default: $TMPDIR)"),
      Option("server", .text("OPTIONS"), help: "Extra options for each local kvd"),
      Option(
        "tls-ca",
        .text("FILE"),
        help: "Connect with TLS; pass a local cluster's certificates with --server"
      ),
      Option("tag", .text("TEXT"), help: "Label to include in the JSON output"),
      Option("quiet", help: "Don't show progress"),
    ]
  }

  /// Parses the arguments that follow the workload's name.
  init(_ workload: Workload, parsing commandLine: [String]) throws(LoadError) {
    self.init(workload)
    var arguments = Arguments(commandLine, options: Self.optionTable(for: workload))
    do throws(UsageError) {
      try arguments.validate()
      try read(&arguments)
      try arguments.finish()
    } catch {
      throw LoadError(error.message)
    }
    try validate()
  }

  private mutating func read(_ arguments: inout Arguments) throws(UsageError) {
    clients = try arguments.integer("clients")
    connections = arguments.has("outstanding") ? 1 : min(clients, 100)
    if let count = try arguments.number(of: "connections") { connections = Int(count) }
    if let count = try arguments.number(of: "outstanding") { clients = Int(count) * connections }
    connections = min(connections, clients)
    keys = try arguments.unsigned("keys")
    keyBytes = try arguments.integer("key-bytes")
    valueBytes = try arguments.integer("value-bytes")
    leases = try arguments.integer("leases")
    replicas = try arguments.integer("replicas")
    seconds = try arguments.decimal("seconds")
    warmUp = try arguments.decimal("warmup")
    if arguments.has("rate") { rate = try arguments.decimal("rate") }
    freezesLeader = arguments.flag("freeze")
    prefillsKeys = !arguments.flag("no-fill")
    isQuiet = arguments.flag("quiet")
    tag = try arguments.value(of: "tag") ?? ""
    dataDirectory = try arguments.value(of: "data-dir")
    caPath = try arguments.value(of: "tls-ca")
    serverOptions = try arguments.value(of: "server")?.split(separator: " ").map(String.init) ?? []
    endpoints = try Self.list("endpoints", of: "addresses", &arguments) { SocketAddress($0) }
    processes = try Self.list("pids", of: "process IDs", &arguments) { Int32($0) }
    system = try arguments.parse("system", expected: "a system name") { System(rawValue: $0) }
  }

  private func validate() throws(LoadError) {
    guard system.supportedWorkloads.contains(workload) else {
      throw LoadError("workload '\(workload.rawValue)' is not supported for \(system)")
    }
    guard system == .roost || !endpoints.isEmpty else {
      throw LoadError("--endpoints is required for \(system); kvbench can only start roost")
    }
    let requestsPerConnection = (clients + connections - 1) / connections
    guard system != .roost || requestsPerConnection <= RoostConnection.window else {
      throw LoadError(
        "\(requestsPerConnection) requests per connection exceed the session window of "
          + "\(RoostConnection.window); increase --connections"
      )
    }
    guard workload != .watch || valueBytes >= 16 else {
      throw LoadError(
        "watch requires --value-bytes of at least 16 for a timestamp, got \(valueBytes)"
      )
    }
  }

  private static func list<Element>(
    _ name: String,
    of description: String,
    _ arguments: inout Arguments,
    _ element: (String) -> Element?
  ) throws(UsageError) -> [Element] {
    guard arguments.has(name) else { return [] }
    return try arguments.parse(name, expected: "comma-separated \(description)") { text in
      let components = text.split(separator: ",").map(String.init)
      let elements = components.compactMap(element)
      return elements.count == components.count ? elements : nil
    }
  }
}

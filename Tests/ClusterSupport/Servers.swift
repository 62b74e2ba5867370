import RoostBase
package import RoostWire
package import RoostClient
import Foundation
package import TestSupport
package import Testing

/// A cluster of real `kvd` processes that listen on Unix sockets in a temporary directory.
///
/// Clusters with a CA use random loopback addresses instead, because a certificate can't name a
/// Unix socket. Call `shutDown()` to kill the processes and delete the directory.
package final class Servers {
  package let directory: String
  package let count: Int
  /// The cluster ID in hexadecimal, as passed on the command line.
  package var clusterID: String
  private let options: [String]
  /// The `ulimit` option to apply when starting a node.
  private var ulimitOption: String?
  /// The CA that signs the nodes' certificates.
  package let authority: TestCertificateAuthority?
  private let usesAuthentication: Bool
  /// The TLS mode for nodes started from now on: `require`, `accept`, or `nil` to disable TLS.
  package var tlsMode: String?
  private let subnet = "127.\(Int.random(in: 1...254)).\(Int.random(in: 0...255))"
  private var processes: [Int: TestProcess] = [:]
  private var mounts: [String] = []
  /// The nodes whose election timeout outlasts any stall of the machine.
  private var patientNodes: Set<Int>

  /// The directory that contains `kvd` and `kvctl`, which `ROOST_BIN_DIR` overrides.
  package static let binaryDirectory =
    ProcessInfo.processInfo.environment["ROOST_BIN_DIR"]
    .flatMap { $0.isEmpty ? nil : URL(filePath: $0).path } ?? buildDirectory

  /// Starts `count` nodes.
  ///
  /// If `diskMegabytes` is set, each node gets a tmpfs of that size.
  package init(
    _ count: Int,
    _ options: [String] = [],
    clusterID: String = "e2e0",
    diskMegabytes: Int? = nil,
    openFiles: Int? = nil,
    authority: TestCertificateAuthority? = nil,
    tlsMode: String? = "require",
    patientNodes: Set<Int> = []
  ) throws {
    self.count = count
    self.patientNodes = patientNodes
    usesAuthentication = Security.isEnabled && authority == nil
    self.authority = authority ?? Security.authority
    // Tests that use the wire protocol directly connect without TLS.
    self.tlsMode = usesAuthentication ? "accept" : tlsMode
    self.clusterID = clusterID
    // Use small segments to save disk space, because every node preallocates two of them.
    // Except in full-scale runs, disable busy polling to leave CPU time for concurrent tests.
    self.options = options + ["--segment-size", "16MiB"] + scaled(["--no-busy-poll"], full: [])
    ulimitOption = openFiles.map { "-n \($0)" }
    // Keep the path short, because Unix socket paths have a length limit.
    directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
    if let diskMegabytes {
      for node in 1...count { try mount(node, diskMegabytes) }
    }
    for node in 1...count { try issueCertificate(node) }
    for node in 1...count { try start(node, ["--bootstrap"]) }
    if usesAuthentication {
      try Security.enableAuthentication(through: "unix:\(directory)/d1/admin.socket")
    }
  }

  /// Starts three nodes whose leader changes only if it is stopped, killed, or told to.
  package static func withStableLeader() async throws -> Servers {
    // The first election would take a whole timeout. Node 1 therefore starts with a short one, and
    // hands over its leadership when it restarts.
    let servers = try Servers(3, patientNodes: [2, 3, 4])
    do {
      _ = try await servers.leader()
      try #require(servers.stop(1) == 0)
      servers.patientNodes.insert(1)
      try servers.start(1)
      _ = try await servers.leader()
    } catch {
      servers.shutDown()
      throw error
    }
    return servers
  }

  /// Issues a new certificate for a node if the cluster has a CA.
  package func issueCertificate(_ node: Int) throws {
    let hosts = ["IP:\(subnet).\(node)", "DNS:kv.example.org"]
    _ = try authority?.issueCertificate("node-\(node)", hosts: hosts, file: "\(subnet).\(node)")
  }

  private func options(of node: Int) -> [String] {
    let timeout = patientNodes.contains(node) ? ["--election-timeout", "10s"] : []
    return options + certificateOptions(node) + timeout
  }

  private func certificateOptions(_ node: Int) -> [String] {
    guard let authority, let tlsMode else { return [] }
    let basePath = "\(authority.directory)/\(subnet).\(node)"
    return [
      "--tls-ca", authority.certificate, "--tls-certificate", basePath + ".pem", "--tls-key",
      basePath + ".key", "--tls", tlsMode,
    ]
  }

  package func shutDown() {
    for process in processes.values { process.signal(SIGKILL) }
    for process in processes.values { process.waitForExit() }
    for mount in mounts { _ = try? Self.run("/usr/bin/umount", ["-l", mount]) }
    try? FileManager.default.removeItem(atPath: directory)
  }

  // MARK: Resource limits

  private func mount(_ node: Int, _ megabytes: Int) throws {
    let path = "\(directory)/d\(node)"
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
    let options = ["-t", "tmpfs", "-o", "size=\(megabytes)m,mode=0700", "tmpfs", path]
    try #require(try Self.run("/usr/bin/mount", options) == 0)
    mounts.append(path)
    // Verify the size limit. If it were ignored, filling the disk would exhaust the host's memory.
    let size = try FileManager.default.attributesOfFileSystem(forPath: path)[.systemSize]
    try #require(((size as? NSNumber)?.intValue ?? .max) <= megabytes << 20)
  }

  /// Runs a system executable and returns its exit code, or -1 if it isn't installed.
  private static func run(_ program: String, _ arguments: [String]) throws -> Int32 {
    guard FileManager.default.isExecutableFile(atPath: program) else { return -1 }
    return try TestProcess(program, arguments).waitForExit()
  }

  /// Fills a node's disk, leaving at most a few pages free.
  package func fillDisk(of node: Int) throws {
    let path = "\(directory)/d\(node)/ballast"
    _ = FileManager.default.createFile(atPath: path, contents: nil)
    let file = try #require(FileHandle(forWritingAtPath: path))
    let block = Data(count: 1 << 16)
    while (try? file.write(contentsOf: block)) != nil {}
    try? file.close()
  }

  package func freeDiskSpace(of node: Int) throws {
    try FileManager.default.removeItem(atPath: "\(directory)/d\(node)/ballast")
  }

  package func processID(of node: Int) throws -> Int32 {
    try #require(processes[node]).id
  }

  /// Lowers a running node's file descriptor limit to `count`.
  package func limitDescriptors(of node: Int, to count: Int) throws {
    let arguments = ["--pid", "\(try processID(of: node))", "--nofile=\(count):"]
    try #require(try Self.run("/usr/bin/prlimit", arguments) == 0)
  }

  /// Restarts a node with its virtual memory limited to `byteCount` bytes.
  package func restart(_ node: Int, withMemory byteCount: Int) throws {
    crash(node)
    ulimitOption = "-v \(byteCount >> 10)"
    defer { ulimitOption = nil }
    try start(node)
  }

  package func isRunning(_ node: Int) -> Bool { processes[node]?.isRunning ?? false }

  /// Returns a node's resident set size in bytes.
  package func residentBytes(of node: Int) throws -> Int {
    let pid = try processID(of: node)
    let text = try String(contentsOfFile: "/proc/\(pid)/statm", encoding: .utf8)
    let pages = text.split(separator: " ").dropFirst().first.flatMap { Int($0) } ?? 0
    return pages * sysconf(Int32(_SC_PAGESIZE))
  }

  /// Returns the number of file descriptors that a node has open.
  package func descriptorCount(of node: Int) throws -> Int {
    let pid = try processID(of: node)
    return try FileManager.default.contentsOfDirectory(atPath: "/proc/\(pid)/fd").count
  }

  package func endpoint(_ node: Int) -> String {
    authority == nil ? "unix:\(directory)/n\(node)" : "\(subnet).\(node):17101"
  }

  /// Returns the size of a node's partially received snapshot, or 0 if there is none.
  package func partialSnapshotSize(of node: Int) -> Int {
    let dataDirectory = URL(fileURLWithPath: "\(directory)/d\(node)")
    let names = (try? FileManager.default.contentsOfDirectory(atPath: dataDirectory.path)) ?? []
    let sizes = names.filter { $0.hasSuffix(".snapshot.new") }.map { name in
      let path = dataDirectory.appendingPathComponent(name).path
      return (try? FileManager.default.attributesOfItem(atPath: path)[.size] as? Int) ?? 0
    }
    return sizes.max() ?? 0
  }

  /// Returns an alternate listen address for a node.
  package func alternateEndpoint(_ node: Int) -> String {
    authority == nil ? "unix:\(directory)/other\(node)" : "\(subnet).\(node):17102"
  }

  package var endpoints: [String] { (1...count).map { endpoint($0) } }

  package func log(_ node: Int) -> String {
    (try? String(contentsOfFile: "\(directory)/n\(node).log", encoding: .utf8)) ?? ""
  }

  package func anyLog(contains text: String) -> Bool {
    (1...count).contains { log($0).contains(text) }
  }

  /// Waits until a node's log contains `text`.
  package func waitForLog(
    of node: Int,
    toContain text: String,
    sourceLocation: SourceLocation = #_sourceLocation
  ) async throws {
    try await eventually(sourceLocation: sourceLocation, { log(node) }) { $0.contains(text) }
  }

  /// Waits until a node accepts connections and its status satisfies `condition`.
  package func waitForStatus(
    of node: Int,
    sourceLocation: SourceLocation = #_sourceLocation,
    _ condition: (NodeStatus) -> Bool = { _ in true }
  ) async throws {
    try await eventually(sourceLocation: sourceLocation) {
      try? WireClient(to: endpoint(node)).status()
    } satisfies: {
      $0.map(condition) ?? false
    }
  }

  /// Starts a node with `--join`, either before or after it's added to the cluster.
  package func join(_ node: Int) throws {
    if node > count { try issueCertificate(node) }
    try run(node, ["--join", "--listen", endpoint(node)])
  }

  package func start(_ node: Int, _ extraArguments: [String] = []) throws {
    let peers = (1...count).map { "\($0)=\(endpoint($0))" }.joined(separator: ",")
    try run(node, ["--peers", peers] + extraArguments)
  }

  /// Starts a node on a different address from the one in the peer list.
  package func start(_ node: Int, at address: String) throws {
    try start(node, ["--listen", address])
  }

  /// Starts a second process with a node's ID and an empty directory, which the caller must stop.
  package func startTwin(of node: Int, at address: String) throws -> TestProcess {
    let arguments = [
      "--id", "\(node)", "--cluster-id", clusterID, "--data-dir", "\(directory)/twin\(node)",
      "--join", "--listen", address,
    ]
    return try TestProcess(
      Self.binaryDirectory + "/kvd",
      arguments + options(of: node),
      environment: Kvctl.environment,
      standardError: .file("\(directory)/twin\(node).log")
    )
  }

  private func run(_ node: Int, _ extraArguments: [String]) throws {
    var program = Self.binaryDirectory + "/kvd"
    var arguments = [
      "--id", "\(node)", "--cluster-id", clusterID, "--data-dir", "\(directory)/d\(node)",
    ]
    arguments += options(of: node) + extraArguments
    if let ulimitOption {
      // Symbolicating the backtrace of an expected crash takes seconds.
      let script = "ulimit \(ulimitOption) && SWIFT_BACKTRACE=enable=no exec \"$0\" \"$@\""
      arguments = ["-c", script, program] + arguments
      program = "/bin/sh"
    }
    processes[node] = try TestProcess(
      program,
      arguments,
      environment: Kvctl.environment,
      standardError: .file("\(directory)/n\(node).log")
    )
  }

  /// Kills a node with SIGKILL and waits for it to exit.
  package func crash(_ node: Int) {
    processes[node]?.signal(SIGKILL)
    processes[node]?.waitForExit()
  }

  /// Stops a node with SIGTERM and returns its exit code, or `nil` if it wasn't running.
  package func stop(_ node: Int) -> Int32? {
    guard let process = processes[node], process.isRunning else { return nil }
    process.signal(SIGTERM)
    return process.waitForExit()
  }

  /// Sends SIGTERM to a node without waiting for it to exit.
  package func beginShutdown(_ node: Int) { signal(SIGTERM, to: node) }

  /// Returns the CPU time that a node has used, in 10 ms ticks.
  package func cpuTicks(of node: Int) throws -> Int {
    let pid = try processID(of: node)
    let line = try String(contentsOfFile: "/proc/\(pid)/stat", encoding: .utf8)
    let fields = line.split(separator: ")").last?.split(separator: " ") ?? []
    return [11, 12].compactMap { Int(fields[$0]) }.reduce(0, +)
  }

  /// Waits for a node to exit and returns its exit code.
  package func waitForExit(of node: Int) -> Int32? {
    processes[node]?.waitForExit()
  }

  /// Sends SIGSTOP to a node and waits until it has stopped, because signal delivery is
  /// asynchronous.
  package func pause(_ node: Int) throws {
    signal(SIGSTOP, to: node)
    guard let process = processes[node] else { return }
    while process.isRunning {
      let path = "/proc/\(process.id)/stat"
      let line = try String(contentsOfFile: path, encoding: .utf8)
      // The state field follows the parenthesized executable name.
      if line.split(separator: ")").last?.hasPrefix(" T") == true { return }
      usleep(1000)
    }
  }

  package func resume(_ node: Int) { signal(SIGCONT, to: node) }

  /// Sends SIGHUP to make a node reload its certificates.
  package func reloadCertificates(_ node: Int) { signal(SIGHUP, to: node) }

  private func signal(_ signalNumber: Int32, to node: Int) { processes[node]?.signal(signalNumber) }

  /// Returns a client configuration for the given nodes, or for all nodes by default.
  package func configuration(of nodes: [Int]? = nil) -> ClientConfiguration {
    var configuration =
      usesAuthentication ? ClientConfiguration.fromEnvironment() : ClientConfiguration()
    configuration.endpoints = nodes.map { $0.map { endpoint($0) } } ?? endpoints
    configuration.prefersFirstEndpoint = true
    // On a busy machine, an election can outlast the default timeouts.
    configuration.timeout = patience
    configuration.sessionLifetime = patience
    return configuration
  }

  /// Creates a client for the given nodes, or for all nodes by default.
  package func client(of nodes: [Int]? = nil, timeout: Duration = patience) throws -> ClusterClient
  {
    var configuration = configuration(of: nodes)
    configuration.timeout = timeout
    return try ClusterClient(configuration)
  }

  /// Creates a TLS client without a client certificate.
  package func encryptedClient() throws -> ClusterClient {
    var configuration = configuration()
    configuration.tls = authority.map { ClientTLS(authority: $0.certificate) }
    return try ClusterClient(configuration)
  }

  /// Returns the states of the given nodes, or of all nodes by default, once each has responded.
  package func states(of nodes: [Int]? = nil) async throws -> [MemberState] {
    let cluster = try client(of: nodes)
    let reports = try await eventually({ await cluster.admin.status() }) {
      $0.allSatisfy { $0.status != nil }
    }
    return reports.compactMap(\.status)
  }

  /// Returns the highest term that any node reports.
  package func term() async throws -> UInt64 { try await states().map(\.term).max() ?? 0 }

  /// Waits until all initial members that are running agree on a leader, and returns its ID.
  package func leader(using client: ClusterClient? = nil) async throws -> Int {
    let cluster = try client ?? self.client()
    let observed = try await eventually {
      (leader: await agreedLeader(cluster), logs: (1...count).map { log($0) })
    } satisfies: {
      $0.leader != nil
    }
    return try #require(observed.leader)
  }

  /// Waits until a node has synced all committed entries, which it may apply before that.
  package func waitForSync(
    of node: Int,
    sourceLocation: SourceLocation = #_sourceLocation
  ) async throws {
    try await eventually(sourceLocation: sourceLocation) {
      // The admin socket needs no credentials if the test has enabled authentication.
      (1...count).compactMap {
        try? WireClient(to: "unix:\(directory)/d\($0)/admin.socket").status()
      }
    } satisfies: { states in
      guard let leader = states.first(where: { $0.role == .leader }), leader.committed > .zero
      else { return false }
      return leader.members.contains { $0.id.rawValue == node && $0.matchIndex >= leader.committed }
    }
  }

  private func agreedLeader(_ cluster: ClusterClient) async -> Int? {
    let states = await cluster.admin.status().compactMap(\.status)
    guard states.count == (1...count).count(where: isRunning),
      let leader = states.first(where: { $0.role == .leader }),
      states.allSatisfy({ $0.role == .nonMember || $0.leader == leader.id && $0.applied > 0 })
    else { return nil }
    return Int(leader.id.rawValue)
  }
}

/// The exit code and output of a completed `kvctl` invocation.
package struct Kvctl {
  /// The environment in which `kvctl` waits for a slow machine.
  ///
  /// It omits the user's settings for `kvctl` and `kvd`, which are meant for another cluster.
  package static var environment: [String: String] {
    let kept = Security.isEnabled ? ["ROOST_TLS_CA", "ROOST_TOKEN_FILE"] : []
    var variables = ProcessInfo.processInfo.environment.filter { name, _ in
      kept.contains(name) || !["ROOST_", "KVD_"].contains(where: name.hasPrefix)
    }
    variables["ROOST_TIMEOUT"] = "50s"
    return variables
  }

  /// The variables that restore the default timeout, for commands that expect no response.
  package static let defaultTimeout = ["ROOST_TIMEOUT": ""]

  package let code: Int32
  package let output: String
  package let standardError: String

  package init(
    _ arguments: [String],
    endpoints: [String],
    input: String? = nil,
    environment: [String: String] = [:]
  ) throws {
    let endpointArguments =
      endpoints.isEmpty ? [] : ["--endpoints", endpoints.joined(separator: ",")]
    let result = try TestProcess.run(
      Servers.binaryDirectory + "/kvctl",
      endpointArguments + arguments,
      environment: Self.environment.merging(environment) { $1 },
      input: input ?? ""
    )
    code = result.code
    output = result.output
    standardError = result.standardError
  }
}

/// A `kvctl` process that runs in the background.
package final class KvctlProcess {
  private let process: TestProcess
  private let path = "/tmp/roost-kvctl-\(UUID().uuidString.prefix(8))"

  package init(_ arguments: [String], endpoints: [String]) throws {
    // Redirect to files, because an orphaned child process could hold a pipe open.
    process = try TestProcess(
      Servers.binaryDirectory + "/kvctl",
      ["--endpoints", endpoints.joined(separator: ",")] + arguments,
      environment: Kvctl.environment,
      output: .file(path + ".out"),
      standardError: .file(path + ".err")
    )
  }

  package func signal(_ signalNumber: Int32) { process.signal(signalNumber) }
  /// The standard error output so far.
  package func errorOutput() throws -> String {
    try String(contentsOfFile: path + ".err", encoding: .utf8)
  }

  deinit {
    kill()
    process.waitForExit()
    for suffix in [".out", ".err"] { try? FileManager.default.removeItem(atPath: path + suffix) }
  }

  package func kill() { signal(SIGKILL) }

  /// Waits for the process to exit and returns its exit code and output.
  package func waitForExit() async -> (code: Int32, output: String, standardError: String) {
    // `eventually` records the timeout as a test failure.
    do { try await eventually { !process.isRunning } } catch { kill() }
    let outputs = [".out", ".err"].map {
      (try? String(contentsOfFile: path + $0, encoding: .utf8)) ?? ""
    }
    return (process.waitForExit(), outputs[0], outputs[1])
  }
}

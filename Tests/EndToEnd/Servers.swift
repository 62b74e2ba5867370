import RoostWire
import RoostClient
import Foundation
import TestSupport
import Testing

/// Real `kvd` processes on unix sockets in a folder of their own, killed and removed at the end.
///
/// Those with an authority have addresses of this machine that nobody else uses, since no certificate names a unix socket.
final class Servers {
  let folder: String
  let count: Int
  /// The cluster's number, as the command line has it.
  var cluster: String
  private let options: [String]
  /// The option of `ulimit` that nodes are started with.
  private var limit: String?
  /// Who signs the nodes' certificates.
  let authority: Authority?
  private let checksRights: Bool
  /// Whether nodes that start from now on speak TLS: `require`, `accept`, or nil for not at all.
  var encryption: String?
  private let network = "127.\(Int.random(in: 1...254)).\(Int.random(in: 0...255))"
  private var processes: [Int: Program] = [:]
  private var mounts: [String] = []

  /// Where the programs of this build are.
  static let programs: String = {
    let arguments = CommandLine.arguments
    if let place = arguments.firstIndex(of: "--test-bundle-path"), place + 1 < arguments.count {
      return URL(fileURLWithPath: arguments[place + 1]).deletingLastPathComponent().path
    }
    let own = URL(fileURLWithPath: "/proc/self/exe").resolvingSymlinksInPath()
    return own.deletingLastPathComponent().path
  }()

  /// Options for tests that assume the leader doesn't change when the machine stalls briefly.
  static let stableLeader = ["--election", "1000"]

  /// Whether each node has a small disk of its own.
  private(set) var hasOwnDisks = false

  /// Starts `count` nodes; with `diskMegabytes` each in a file system of that size, if the machine lets us mount one.
  init(
    _ count: Int,
    _ options: [String] = [],
    cluster: String = "e2e0",
    diskMegabytes: Int? = nil,
    openFiles: Int? = nil,
    authority: Authority? = nil,
    encryption: String? = "require"
  ) throws {
    self.count = count
    checksRights = Security.isOn && authority == nil
    self.authority = authority ?? Security.authority
    // Tests that speak the protocol themselves do so without encryption.
    self.encryption = checksRights ? "accept" : encryption
    self.cluster = cluster
    // Every node preallocates two segments, and spinning takes CPU time from concurrent tests.
    self.options = options + ["--segment-mb", "16"] + scaled(["--no-spin"], full: [])
    limit = openFiles.map { "-n \($0)" }
    // Short, since the path of a unix socket is.
    folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: folder, withIntermediateDirectories: true)
    if let diskMegabytes {
      hasOwnDisks = true
      for node in 1...count { hasOwnDisks = try mount(node, diskMegabytes) && hasOwnDisks }
    }
    for node in 1...count { try certify(node) }
    for node in 1...count { try start(node, ["--found"]) }
    if checksRights { try Security.checkRights(through: "unix:\(folder)/d1/admin.socket") }
  }

  /// Signs a new certificate for a node, if there is an authority.
  func certify(_ node: Int) throws {
    let hosts = ["IP:\(network).\(node)", "DNS:kv.example.org"]
    _ = try authority?.identity("node-\(node)", hosts: hosts, file: "\(network).\(node)")
  }

  private func certificateOptions(_ node: Int) -> [String] {
    guard let authority, let encryption else { return [] }
    let files = "\(authority.folder)/\(network).\(node)"
    return [
      "--tls-authority", authority.certificate, "--tls-certificate", files + ".pem", "--tls-key",
      files + ".key", "--tls", encryption,
    ]
  }

  func end() {
    for process in processes.values { process.signal(SIGKILL) }
    for process in processes.values { process.end() }
    for mount in mounts { _ = try? Self.run("/usr/bin/umount", ["-l", mount]) }
    try? FileManager.default.removeItem(atPath: folder)
  }

  // MARK: Small disks

  private func mount(_ node: Int, _ megabytes: Int) throws -> Bool {
    let path = "\(folder)/d\(node)"
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
    let options = ["-t", "tmpfs", "-o", "size=\(megabytes)m,mode=0700", "tmpfs", path]
    guard try Self.run("/usr/bin/mount", options) == 0 else { return false }
    mounts.append(path)
    // Where the size isn't kept, filling the disk would fill the machine.
    let found = try FileManager.default.attributesOfFileSystem(forPath: path)[.systemSize]
    return (found as? NSNumber).map { $0.intValue <= megabytes << 20 } ?? false
  }

  /// Runs a program of the system; -1 if there is none.
  private static func run(_ program: String, _ arguments: [String]) throws -> Int32 {
    guard FileManager.default.isExecutableFile(atPath: program) else { return -1 }
    return try Program(program, arguments).end()
  }

  /// Takes all room on a node's disk but a few pages.
  func fillDisk(of node: Int) throws {
    let path = "\(folder)/d\(node)/ballast"
    _ = FileManager.default.createFile(atPath: path, contents: nil)
    let file = try #require(FileHandle(forWritingAtPath: path))
    let block = Data(count: 1 << 16)
    while (try? file.write(contentsOf: block)) != nil {}
    try? file.close()
  }

  func emptyDisk(of node: Int) throws {
    try FileManager.default.removeItem(atPath: "\(folder)/d\(node)/ballast")
  }

  func processNumber(of node: Int) throws -> Int32 {
    try #require(processes[node]).id
  }

  /// Takes from a process that runs the right to have more than `count` descriptors.
  func limitDescriptors(of node: Int, to count: Int) throws {
    let arguments = ["--pid", "\(try processNumber(of: node))", "--nofile=\(count):\(count)"]
    try #require(try Self.run("/usr/bin/prlimit", arguments) == 0)
  }

  /// Starts a node anew, with so much memory that it may ask for.
  func restart(_ node: Int, withMemory byteCount: Int) throws {
    crash(node)
    limit = "-v \(byteCount >> 10)"
    defer { limit = nil }
    try start(node)
  }

  func isRunning(_ node: Int) -> Bool { processes[node]?.isRunning ?? false }

  /// The memory that a process holds.
  func residentBytes(of node: Int) throws -> Int {
    let number = try processNumber(of: node)
    let text = try String(contentsOfFile: "/proc/\(number)/statm", encoding: .utf8)
    return (text.split(separator: " ").dropFirst().first.flatMap { Int($0) } ?? 0) * 4096
  }

  /// How many descriptors a process has open.
  func descriptorCount(of node: Int) throws -> Int {
    let number = try processNumber(of: node)
    return try FileManager.default.contentsOfDirectory(atPath: "/proc/\(number)/fd").count
  }

  func endpoint(_ node: Int) -> String {
    authority == nil ? "unix:\(folder)/n\(node)" : "\(network).\(node):17101"
  }

  /// How much there is of a snapshot that a node receives.
  func partialByteCount(of node: Int) -> Int {
    let folder = URL(fileURLWithPath: "\(folder)/d\(node)")
    let names = (try? FileManager.default.contentsOfDirectory(atPath: folder.path)) ?? []
    let sizes = names.filter { $0.hasSuffix(".partial") }.map { name in
      let path = folder.appendingPathComponent(name).path
      return (try? FileManager.default.attributesOfItem(atPath: path)[.size] as? Int) ?? 0
    }
    return sizes.max() ?? 0
  }

  /// Another address at which a node can listen.
  func otherEndpoint(_ node: Int) -> String {
    authority == nil ? "unix:\(folder)/other\(node)" : "\(network).\(node):17102"
  }

  var endpoints: [String] { (1...count).map { endpoint($0) } }

  func log(_ node: Int) -> String {
    (try? String(contentsOfFile: "\(folder)/n\(node).log", encoding: .utf8)) ?? ""
  }

  func anyLog(contains words: String) -> Bool { (1...count).contains { log($0).contains(words) } }

  /// Waits until a node's log contains `text`.
  func waitForLog(
    of node: Int,
    toContain text: String,
    sourceLocation: SourceLocation = #_sourceLocation
  ) async throws {
    try await eventually(sourceLocation: sourceLocation, { log(node) }) { $0.contains(text) }
  }

  /// Waits until a node accepts connections and its status satisfies `condition`.
  func waitForStatus(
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

  /// Starts a node that waits to be added, or one that was.
  func join(_ node: Int) throws {
    if node > count { try certify(node) }
    try run(node, ["--join", "--listen", endpoint(node)])
  }

  func start(_ node: Int, _ more: [String] = []) throws {
    let peers = (1...count).map { "\($0)=\(endpoint($0))" }.joined(separator: ",")
    try run(node, ["--peers", peers] + more)
  }

  /// Starts a node at another address than the others know.
  func start(_ node: Int, at address: String) throws { try start(node, ["--listen", address]) }

  private func run(_ node: Int, _ more: [String]) throws {
    var program = Self.programs + "/kvd"
    var words = ["--id", "\(node)", "--cluster", cluster, "--data", "\(folder)/d\(node)"]
    words += options + certificateOptions(node) + more
    if let limit {
      // Symbolicating the backtrace of an expected crash takes seconds.
      let script = "ulimit \(limit) && SWIFT_BACKTRACE=enable=no exec \"$0\" \"$@\""
      words = ["-c", script, program] + words
      program = "/bin/sh"
    }
    processes[node] = try Program(program, words, complaints: .file("\(folder)/n\(node).log"))
  }

  /// Ends a process as a crash would, and waits until it is gone.
  func crash(_ node: Int) {
    processes[node]?.signal(SIGKILL)
    processes[node]?.end()
  }

  /// Ends a process politely, and answers its exit code.
  func stop(_ node: Int) -> Int32? {
    guard let process = processes[node], process.isRunning else { return nil }
    process.signal(SIGTERM)
    return process.end()
  }

  /// The processor time that a process has used, in hundredths of a second.
  func processorTicks(of node: Int) throws -> Int {
    let number = try processNumber(of: node)
    let line = try String(contentsOfFile: "/proc/\(number)/stat", encoding: .utf8)
    let fields = line.split(separator: ")").last?.split(separator: " ") ?? []
    return [11, 12].compactMap { Int(fields[$0]) }.reduce(0, +)
  }

  /// Waits until a process ends by itself, and answers its exit code.
  func waitForEnd(of node: Int) -> Int32? {
    processes[node]?.end()
  }

  /// Stops a process, and returns once it has stopped: the signal alone only asks for it.
  func pause(_ node: Int) throws {
    signal(SIGSTOP, to: node)
    guard let process = processes[node] else { return }
    while process.isRunning {
      let path = "/proc/\(process.id)/stat"
      let line = try String(contentsOfFile: path, encoding: .utf8)
      // The state stands behind the program's name, which is in parentheses.
      if line.split(separator: ")").last?.hasPrefix(" T") == true { return }
      usleep(1000)
    }
  }

  func resume(_ node: Int) { signal(SIGCONT, to: node) }

  /// Lets a process look at its certificates.
  func hangUp(_ node: Int) { signal(SIGHUP, to: node) }

  private func signal(_ number: Int32, to node: Int) { processes[node]?.signal(number) }

  /// What a client of all nodes has to know, or of some.
  func configuration(of nodes: [Int]? = nil) -> ClientConfiguration {
    var configuration =
      checksRights ? ClientConfiguration.fromEnvironment() : ClientConfiguration()
    configuration.endpoints = nodes.map { $0.map { endpoint($0) } } ?? endpoints
    // On a busy machine an election may take as long as a client would wait for it.
    configuration.quorumTimeout = .seconds(30)
    configuration.timeout = .seconds(30)
    return configuration
  }

  /// A client of all nodes, or of some.
  func client(of nodes: [Int]? = nil, timeout: Duration = .seconds(30)) throws -> Cluster {
    var configuration = configuration(of: nodes)
    configuration.timeout = timeout
    return try Cluster(configuration)
  }

  /// A client over TLS, which shows no certificate.
  func encryptedClient() throws -> Cluster {
    var configuration = configuration()
    configuration.tls = authority.map { ClientTLS(authority: $0.certificate) }
    return try Cluster(configuration)
  }

  /// The newest term that any node knows.
  func term() async throws -> UInt64 {
    try await client().admin.status().compactMap(\.status?.term).max() ?? 0
  }

  /// Waits until every running founder follows the same leader, and returns that leader.
  func leader(using client: Cluster? = nil) async throws -> Int {
    let cluster = try client ?? self.client()
    let observed = try await eventually {
      (leader: await agreedLeader(cluster), logs: (1...count).map { log($0) })
    } satisfies: {
      $0.leader != nil
    }
    return try #require(observed.leader)
  }

  private func agreedLeader(_ cluster: Cluster) async -> Int? {
    let states = await cluster.admin.status().compactMap(\.status)
    guard states.count == (1...count).count(where: isRunning),
      let leader = states.first(where: { $0.role == .leader }),
      states.allSatisfy({ $0.role == .outsider || $0.leader == leader.id && $0.applied > 0 })
    else { return nil }
    return Int(leader.id)
  }
}

/// Runs `kvctl` and answers what it said.
struct Kvctl {
  let code: Int32
  let output: String
  let complaint: String

  init(_ arguments: [String], endpoints: [String], input: String? = nil) throws {
    let named = endpoints.isEmpty ? [] : ["--endpoints", endpoints.joined(separator: ",")]
    let said = try Program.run(Servers.programs + "/kvctl", named + arguments, input: input ?? "")
    (code, output, complaint) = (said.code, said.output, said.complaint)
  }
}

/// A `kvctl` that runs beside the test.
final class KvctlProcess {
  private let process: Program
  private let path = "/tmp/roost-kvctl-\(UUID().uuidString.prefix(8))"

  init(_ arguments: [String], endpoints: [String]) throws {
    // Files, since what the process leaves behind could hold a pipe open.
    process = try Program(
      Servers.programs + "/kvctl",
      ["--endpoints", endpoints.joined(separator: ",")] + arguments,
      output: .file(path + ".out"),
      complaints: .file(path + ".err")
    )
  }

  func signal(_ number: Int32) { process.signal(number) }
  /// The standard error output so far.
  func errorOutput() throws -> String { try String(contentsOfFile: path + ".err", encoding: .utf8) }

  deinit {
    kill()
    process.end()
    for suffix in [".out", ".err"] { try? FileManager.default.removeItem(atPath: path + suffix) }
  }

  func kill() { signal(SIGKILL) }

  /// Waits until it has ended, and answers what it said.
  func end() async -> (code: Int32, output: String, complaint: String) {
    // `eventually` records the timeout as a test failure.
    do { try await eventually { !process.isRunning } } catch { kill() }
    let said = [".out", ".err"].map {
      (try? String(contentsOfFile: path + $0, encoding: .utf8)) ?? ""
    }
    return (process.end(), said[0], said[1])
  }
}

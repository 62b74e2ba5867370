import ClusterSupport
import Foundation
import TestSupport
import Testing

/// A temporary working directory with its own saved clusters and loopback addresses.
///
/// Node N uses the files that `kvctl setup` wrote for it, keeps its data in `dN`, and logs to
/// `logN`.
final class Workspace {
  let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  private let subnet = "127.\(Int.random(in: 1...254)).\(Int.random(in: 0...255))"
  private var processes: [TestProcess] = []
  private var nodes: [Int: TestProcess] = [:]

  init() throws {
    try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
  }

  deinit {
    for process in processes {
      process.signal(SIGKILL)
      process.waitForExit()
    }
    try? FileManager.default.removeItem(atPath: directory)
  }

  func host(_ number: Int) -> String { "\(subnet).\(number)" }
  func address(_ node: Int) -> String { "\(host(node)):17101" }

  /// Returns the addresses of nodes, separated by spaces.
  func addresses(_ nodes: [Int]) -> String { nodes.map(address).joined(separator: " ") }

  /// Returns the path of a node's files within the setup directory.
  func files(of node: Int) -> String { "hosts/\(host(node))_17101" }

  /// Returns the command that runs `kvctl` with a user's certificate, or with none.
  static func kvctl(as user: String?) -> String {
    guard let user else {
      // A CA alone would keep the admin's saved certificate, so use a copy of the list without it.
      let copy = "sed -E 's/ tls-(certificate|key)=[^ ]+//g' home/clusters > anonymous/clusters"
      return "mkdir -p anonymous && \(copy) && ROOST_HOME=anonymous kvctl"
    }
    let stem = "roost-setup/clients/\(user)"
    return "kvctl --tls-ca roost-setup/ca.pem --tls-certificate \(stem).pem --tls-key \(stem).key"
  }

  // MARK: Commands

  func run(_ line: String) throws -> ShellCommand {
    let environment = ["ROOST_HOME": directory + "/home"]
    return try ShellCommand("cd \(directory); \(line)", endpoints: [], environment: environment)
  }

  /// Runs a command and checks its exit code and that its output contains `text`.
  func expect(
    _ line: String,
    code: Int32 = 0,
    _ text: String = "",
    sourceLocation: SourceLocation = #_sourceLocation
  ) throws {
    let result = try run(line)
    let isExpected = result.matches(code, text)
    let logs = try isExpected ? "" : run("tail -n 15 log?").output
    try #require(isExpected, "\(line): \(result)\n\(logs)", sourceLocation: sourceLocation)
  }

  /// Repeats a command until it has the given exit code and its output contains `text`.
  func waitFor(
    _ line: String,
    code: Int32 = 0,
    _ text: String = "",
    sourceLocation: SourceLocation = #_sourceLocation
  ) async throws {
    try await eventually(sourceLocation: sourceLocation) {
      try run("unset ROOST_TIMEOUT; " + line)
    } satisfies: {
      $0.matches(code, text)
    }
  }

  // MARK: Nodes

  /// Starts `kvd` from a shell, after any variable assignments or commands in `prefix`.
  @discardableResult
  func startNode(_ options: String, prefix: String = "") throws -> TestProcess {
    let kvd = "'\(Servers.binaryDirectory)/kvd' --no-busy-poll --segment-size 16MiB"
    let line = "cd \(directory); \(prefix) exec \(kvd) \(options)"
    let process = try TestProcess("/bin/bash", ["-c", line])
    processes.append(process)
    return process
  }

  /// Returns the options that select a node's config file and data directory.
  func options(of node: Int) -> String {
    "--config roost-setup/\(files(of: node))/roost.conf --data-dir d\(node)"
  }

  func start(_ ids: [Int], _ extraOptions: String = "") throws {
    for id in ids {
      nodes[id] = try startNode(
        "\(options(of: id)) --election-timeout 1s \(extraOptions) 2> log\(id)"
      )
    }
  }

  func crash(_ ids: [Int]) {
    for id in ids { nodes[id]?.signal(SIGKILL) }
    for id in ids { nodes[id]?.waitForExit() }
  }

  func reloadCertificates(_ ids: [Int]) { for id in ids { nodes[id]?.signal(SIGHUP) } }

  /// Kills nodes and deletes their data.
  func wipe(_ ids: [Int]) throws {
    crash(ids)
    for id in ids { try FileManager.default.removeItem(atPath: "\(directory)/d\(id)") }
  }

  /// Creates a secure cluster in which the key `greeting` has the value `hello`.
  func createCluster(of count: Int) throws {
    try expect("kvctl setup \(addresses(Array(1...count)))")
    try start(Array(1...count))
    try expect("kvctl init", "Created the cluster")
    try expect("kvctl put greeting hello")
  }

  func addMembers(_ ids: [Int]) async throws {
    try expect("kvctl setup --add \(addresses(ids))", "kvctl member add \(addresses(ids))")
    try start(ids)
    try await waitUntilEmptyAndListening(ids)
    try expect("kvctl member add \(addresses(ids)) -o table", "has joined as a voter")
  }

  func waitUntilEmptyAndListening(_ ids: [Int]) async throws {
    for id in ids {
      try await waitFor(
        "kvctl status --endpoints unix:d\(id)/admin.socket",
        code: 6,
        "empty and waiting"
      )
    }
  }
}

extension ShellCommand {
  fileprivate func matches(_ expectedCode: Int32, _ text: String) -> Bool {
    code == expectedCode && (text.isEmpty || (output + standardError).contains(text))
  }
}

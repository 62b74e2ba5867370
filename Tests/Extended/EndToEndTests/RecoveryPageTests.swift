import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Runs the commands in Docs/operations/RECOVERY.md and compares their output with the guide.
///
/// Each section gets its own three-node cluster. The addresses `10.0.4.11` through `10.0.4.13` map
/// to Unix sockets in the cluster's directory.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode)
struct RecoveryPageTests {
  private struct Block {
    /// The last digit of each host's address, or only 0 if the commands can run on any host.
    let hosts: [Int]
    let commands: [String]
    let output: String?
  }

  private static func blocks(of section: String) throws -> [Block] {
    let root = repositoryRoot
    let page = try String(
      contentsOf: root.appendingPathComponent("Docs/operations/RECOVERY.md"),
      encoding: .utf8
    )
    let text = try #require(page.components(separatedBy: "\n## ").first { $0.hasPrefix(section) })
    let parts = text.components(separatedBy: "```")
    return try parts.indices.filter { parts[$0].hasPrefix("sh\n") }.map { (index) throws -> Block in
      // Join continuation lines.
      let lines = parts[index].replacing(#/ \\\n */#, with: " ").split(separator: "\n")
        .dropFirst().map(String.init)
      let hostComment = try #require(lines.first, "a shell block must start with a host comment")
      let hosts: [Int]
      switch hostComment {
      case "# anywhere": hosts = [0]
      case "# each host": hosts = [1, 2, 3]
      default: hosts = [try #require(Int(hostComment.suffix(1)))]
      }
      let next = index + 2 < parts.count ? parts[index + 2] : ""
      let hasOutput = parts[index + 1] == "\n\n" && next.hasPrefix("text\n")
      return Block(
        hosts: hosts,
        commands: Array(lines.dropFirst()),
        output: hasOutput ? String(next.dropFirst(5)) : nil
      )
    }
  }

  /// A shell session that emulates the hosts in the guide.
  private final class Terminal {
    let servers: Servers
    private var exports: [String] = []
    private var processes: [Int: TestProcess] = [:]

    init(_ servers: Servers) { self.servers = servers }

    func shutDown() {
      for process in processes.values {
        process.signal(SIGKILL)
        process.waitForExit()
      }
    }

    /// Replaces the guide's paths, addresses, and placeholders with those of the test cluster.
    private func substitutingTestValues(_ line: String, on host: Int) -> String {
      var line = line.replacing("/var/lib/roost", with: "\(servers.directory)/d\(host)")
      for node in 1...3 {
        line = line.replacing("10.0.4.1\(node):7401", with: servers.endpoint(node))
      }
      line = line.replacing("$ID", with: "\(host)")
      line = line.replacing("127.0.0.1:7501", with: servers.endpoint(4))
      for name in ["config.jsonl", "roost-scratch"] {
        line = line.replacing(name, with: "\(servers.directory)/\(name)")
      }
      return line.replacing("orders.roost", with: "\(servers.directory)/orders.roost")
    }

    /// Replaces the test cluster's data directory with the path that the guide uses.
    private func restoringGuidePaths(_ text: String, on host: Int) -> String {
      text.replacing("\(servers.directory)/d\(host)", with: "/var/lib/roost")
    }

    func execute(_ line: String, on host: Int) async throws -> String {
      let command = substitutingTestValues(line, on: host)
      if command.hasPrefix("export ") {
        exports.append(command)
        return ""
      }
      if command.hasPrefix("kvd "), !command.contains("--force-new-cluster") {
        processes[host]?.signal(SIGKILL)
        processes[host]?.waitForExit()
        processes[host] = try shell(
          "exec \(command) --segment-size 16MiB",
          output: "\(servers.directory)/m\(host).log"
        )
        return ""
      }
      let path = "\(servers.directory)/output"
      // Retry while recently started servers are still unavailable.
      let result = try await eventually { () -> (code: Int32, output: String, logs: [String]) in
        let code = try shell(command, output: path).waitForExit()
        let logs = (1...3).compactMap {
          try? String(contentsOfFile: "\(servers.directory)/m\($0).log", encoding: .utf8)
        }
        return (code: code, output: try String(contentsOfFile: path, encoding: .utf8), logs: logs)
      } satisfies: { result in
        result.code != 5 && result.code != 6 && !result.output.contains("cannot reach a node")
      }
      guard result.code == 0 else {
        throw Failure(command: command, output: result.output, code: result.code)
      }
      return restoringGuidePaths(result.output, on: host)
    }

    private func shell(_ command: String, output path: String) throws -> TestProcess {
      let lines = ["PATH='\(Servers.binaryDirectory)':$PATH"] + exports + [command]
      try Data().write(to: URL(fileURLWithPath: path))
      return try TestProcess(
        "/bin/bash",
        ["-c", lines.joined(separator: "\n")],
        output: .file(path),
        standardError: .file(path)
      )
    }
  }

  private struct Failure: Error {
    let command: String
    let output: String
    let code: Int32
  }

  /// Returns the lines of `text` with numbers and units masked, because they vary between runs.
  private static func masked(_ text: String) -> [String] {
    text.replacing(/[0-9][0-9a-f.,:]*( (B|KiB|MiB|GiB|ms|s)\b)?/, with: "#")
      .split(separator: "\n").map(String.init)
  }

  /// Runs a section's commands, and returns all of their output.
  @discardableResult
  private static func run(_ section: String, on terminal: Terminal) async throws -> String {
    let blocks = try blocks(of: section)
    #expect(!blocks.isEmpty)
    var allOutput = ""
    for block in blocks {
      var actualOutput = ""
      for host in block.hosts {
        for command in block.commands {
          actualOutput += try await terminal.execute(command, on: host)
        }
      }
      allOutput += actualOutput
      guard let output = block.output else { continue }
      #expect(masked(actualOutput) == masked(output), "\(block.commands)")
    }
    return allOutput
  }

  private static func withCluster(
    _ body: (Servers, Terminal) async throws -> Void
  ) async throws {
    let servers = try Servers(3, clusterID: "c1")
    let terminal = Terminal(servers)
    defer {
      terminal.shutDown()
      servers.shutDown()
    }
    _ = try await servers.leader()
    let cluster = try servers.client()
    for index in 0..<10 { try await cluster.put(Array("k\(index)".utf8), [7]) }
    // A backup may come from any node, so all of them must have applied the writes.
    for node in 1...3 { _ = try await servers.client(of: [node]).get(Array("k9".utf8)) }
    try await body(servers, terminal)
    // The data must survive every procedure.
    let entry = try await servers.client().get(Array("k9".utf8))
    #expect(entry?.value == [7])
  }

  // Invariants: K13.
  @Test(.slow) func backupProcedureMatchesGuide() async throws {
    try await Self.withCluster { _, terminal in
      _ = try await Self.run("Take a backup", on: terminal)
    }
  }

  // Invariants: K13.
  @Test func restoreProcedureMatchesGuide() async throws {
    try await Self.withCluster { servers, terminal in
      try await Self.run("Take a backup", on: terminal)
      for node in 1...3 {
        servers.crash(node)
        try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(node)")
      }
      try await Self.run("Restore a backup", on: terminal)
    }
  }

  // Invariants: K13.
  @Test(.slow) func undoingMistakeMatchesGuide() async throws {
    try await Self.withCluster { servers, terminal in
      let cluster = try servers.client()
      try await cluster.put("config/mode", "right")
      try await Self.run("Take a backup", on: terminal)
      try await cluster.put("config/mode", "wrong")
      try await Self.run("Copy keys from a backup", on: terminal)
      #expect(try await cluster.get("config/mode", as: String.self)?.value == "right")
    }
  }

  // Invariants: K13.
  @Test(.slow) func quorumRecoveryMatchesGuide() async throws {
    try await Self.withCluster { servers, terminal in
      try await servers.waitForSync(of: 3)
      for node in 1...3 { servers.crash(node) }
      for node in 1...2 {
        try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(node)")
      }
      let output = try await Self.run("Recover from quorum loss", on: terminal)
      #expect(output.contains("Members 1 and 2 will be removed permanently"))
      #expect(output.contains("Member 3 now forms a cluster. Old files: /var/lib/roost/before-"))
      #expect(output.contains("kvctl member add ADDRESS..."))
    }
  }
}

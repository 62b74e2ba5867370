import RoostClient
import Foundation
import TestSupport
import Testing

/// What Docs/operations/OPERATING.md tells an operator to type works, and prints what stands there.
///
/// Every chapter gets a cluster of three of its own. `10.0.4.11` to `.13` are sockets in its folder.
@Suite(.inTurn, Security.ownClusters)
struct OperatingPageTests {
  private struct Block {
    /// The last part of the machine's address; 0: anywhere.
    let machine: Int
    let commands: [String]
    let output: String?
  }

  private static func blocks(of chapter: String) throws -> [Block] {
    let root = repositoryRoot
    let page = try String(
      contentsOf: root.appendingPathComponent("Docs/operations/OPERATING.md"),
      encoding: .utf8
    )
    let text = try #require(page.components(separatedBy: "\n## ").first { $0.hasPrefix(chapter) })
    let parts = text.components(separatedBy: "```")
    return try parts.indices.filter { parts[$0].hasPrefix("sh\n") }.map { (place) throws -> Block in
      // A command may go on in the next line.
      let lines = parts[place].replacing(#/ \\\n */#, with: " ").split(separator: "\n")
        .dropFirst().map(String.init)
      let machine = try #require(lines.first, "a block says where it is typed")
      let number = machine == "# anywhere" ? 0 : try #require(Int(machine.suffix(1)))
      let next = place + 2 < parts.count ? parts[place + 2] : ""
      let isAnswered = parts[place + 1] == "\n\n" && next.hasPrefix("text\n")
      return Block(
        machine: number,
        commands: Array(lines.dropFirst()),
        output: isAnswered ? String(next.dropFirst(5)) : nil
      )
    }
  }

  /// A terminal on the page's machines.
  private final class Terminal {
    let servers: Servers
    private var exports: [String] = []
    private var started: [Int: Program] = [:]

    init(_ servers: Servers) { self.servers = servers }

    func end() {
      for process in started.values {
        process.signal(SIGKILL)
        process.end()
      }
    }

    /// A line of the page as it has to be typed here.
    private func here(_ line: String, on machine: Int) -> String {
      var line = line.replacing("/var/lib/roost", with: "\(servers.folder)/d\(machine)")
      for node in 1...3 {
        line = line.replacing("10.0.4.1\(node):7401", with: servers.endpoint(node))
      }
      line = line.replacing("MOMENT", with: ISO8601DateFormatter().string(from: Date()))
      return line.replacing("orders.roost", with: "\(servers.folder)/orders.roost")
    }

    /// What was printed here, as the page has it.
    private func there(_ text: String, on machine: Int) -> String {
      text.replacing("\(servers.folder)/d\(machine)", with: "/var/lib/roost")
    }

    func type(_ line: String, on machine: Int) async throws -> String {
      let command = here(line, on: machine)
      if command.hasPrefix("export ") {
        exports.append(command)
        return ""
      }
      if command.hasPrefix("kvd "), !command.contains("--force-new-cluster") {
        started[machine]?.signal(SIGKILL)
        started[machine]?.end()
        started[machine] = try shell(
          "exec \(command) --segment-mb 16",
          output: "\(servers.folder)/m\(machine).log"
        )
        return ""
      }
      let path = "\(servers.folder)/said"
      // Servers that were started a moment ago need a while.
      let result = try await eventually { () -> (code: Int32, output: String, logs: [String]) in
        let code = try shell(command, output: path).end()
        let logs = (1...3).compactMap {
          try? String(contentsOfFile: "\(servers.folder)/m\($0).log", encoding: .utf8)
        }
        return (code: code, output: try String(contentsOfFile: path, encoding: .utf8), logs: logs)
      } satisfies: { result in
        result.code != 5 && result.code != 6 && !result.output.contains("no server answers")
      }
      guard result.code == 0 else {
        throw Failure(command: command, said: result.output, code: result.code)
      }
      return there(result.output, on: machine)
    }

    private func shell(_ command: String, output path: String) throws -> Program {
      let lines = ["PATH=\(Servers.programs):$PATH"] + exports + [command]
      try Data().write(to: URL(fileURLWithPath: path))
      return try Program(
        "/bin/bash",
        ["-c", lines.joined(separator: "\n")],
        output: .file(path),
        complaints: .file(path)
      )
    }
  }

  private struct Failure: Error {
    let command: String
    let said: String
    let code: Int32
  }

  /// Text without its numbers and their units, which are never the same; how many files a log has depends on the moment.
  private static func masked(_ text: String) -> [String] {
    let lines = text.replacing(/[0-9][0-9a-f.,:]*( (B|KB|MB|GB|ms|s)\b)?/, with: "#")
      .split(separator: "\n").map(String.init)
    return lines.enumerated().filter { place, line in
      place == 0 || line != "reading #log" || lines[place - 1] != line
    }.map(\.element)
  }

  private static func run(_ chapter: String, on terminal: Terminal) async throws {
    let blocks = try blocks(of: chapter)
    #expect(!blocks.isEmpty)
    for block in blocks {
      var said = ""
      for command in block.commands { said += try await terminal.type(command, on: block.machine) }
      guard let output = block.output else { continue }
      #expect(masked(said) == masked(output), "\(block.commands)")
    }
  }

  private static func withCluster(
    _ options: [String] = [],
    _ body: (Servers, Terminal) async throws -> Void
  ) async throws {
    let servers = try Servers(3, options, cluster: "c1")
    let terminal = Terminal(servers)
    defer {
      terminal.end()
      servers.end()
    }
    _ = try await servers.leader()
    let cluster = try servers.client()
    for number in 0..<10 { try await cluster.put(Array("k\(number)".utf8), [7]) }
    // A backup may come from any node, so all of them must have applied the writes.
    for node in 1...3 { _ = try await servers.client(of: [node]).get(Array("k9".utf8)) }
    try await body(servers, terminal)
    // Whatever happened, the data is there.
    let found = try await servers.client().get(Array("k9".utf8))
    #expect(found?.value == [7])
  }

  // Invariants: K13.
  @Test(.timeLimit(.minutes(2))) func takeABackup() async throws {
    try await Self.withCluster { _, terminal in try await Self.run("Take a backup", on: terminal) }
  }

  // Invariants: K13.
  @Test(.timeLimit(.minutes(3))) func restoreABackup() async throws {
    try await Self.withCluster { servers, terminal in
      try await Self.run("Take a backup", on: terminal)
      for node in 1...3 {
        servers.crash(node)
        try FileManager.default.removeItem(atPath: "\(servers.folder)/d\(node)")
      }
      try await Self.run("Restore a backup", on: terminal)
    }
  }

  // Invariants: K13.
  @Test(.timeLimit(.minutes(3))) func anyMomentOfTheLastDays() async throws {
    try await Self.withCluster(["--keep-log", "7d"]) { servers, terminal in
      try await Task.sleep(for: .seconds(1))
      for node in 1...3 { servers.crash(node) }
      try await Self.run("Any moment of the last days", on: terminal)
    }
  }

  // Invariants: K13.
  @Test(.timeLimit(.minutes(3))) func theMajorityIsLost() async throws {
    try await Self.withCluster { servers, terminal in
      for node in 1...3 { servers.crash(node) }
      for node in 1...2 {
        try FileManager.default.removeItem(atPath: "\(servers.folder)/d\(node)")
      }
      try await Self.run("The majority is lost", on: terminal)
    }
  }

  // Invariants: K13.
  @Test(.timeLimit(.minutes(2))) func upgrade() async throws {
    try await Self.withCluster { _, terminal in
      _ = try await terminal.type(
        "export KVCTL_ENDPOINTS=10.0.4.11:7401,10.0.4.12:7401,10.0.4.13:7401",
        on: 0
      )
      try await Self.run("Upgrade", on: terminal)
    }
  }
}

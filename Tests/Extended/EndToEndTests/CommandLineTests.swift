import ClusterSupport
import Foundation
import RoostClient
import TestSupport
import Testing

/// Tests the output and exit codes of `kvctl` and `kvd`.
@Suite(.realTime, .hangTimeout) struct CommandLineTests {
  @Test(.timed) func kvctlFailsFastWhenEndpointsAreUnreachable() throws {
    let start = ContinuousClock.now
    let get = try Kvctl(
      ["get", "k"],
      endpoints: ["unix:/tmp/roost-nobody-1", "unix:/tmp/roost-nobody-2"],
      environment: Kvctl.defaultTimeout
    )
    let elapsed = ContinuousClock.now - start
    #expect(get.code == 5)
    #expect(elapsed < .seconds(5), "kvctl waited for its default timeout")
    #expect(get.standardError.contains("no server responded (2 tried)"))
    #expect(get.standardError.contains("unix:/tmp/roost-nobody-1  no such file or directory"))
    #expect(get.standardError.contains("hint: check the addresses and that kvd is running"))
  }

  @Test func timeoutVariableAppliesUnlessOptionIsGiven() throws {
    func get(_ options: String..., variable: String) throws -> Kvctl {
      let endpoints = ["unix:/tmp/roost-nobody"]
      let environment = ["ROOST_TIMEOUT": variable]
      return try Kvctl(["get", "k"] + options, endpoints: endpoints, environment: environment)
    }
    let start = ContinuousClock.now
    #expect(try get(variable: "1s").code == 5 && ContinuousClock.now - start >= .seconds(1))
    let invalid = try get(variable: "soon")
    #expect(invalid.code == 2 && invalid.standardError.contains("'soon' for ROOST_TIMEOUT"))
    #expect(try get("--timeout", "100ms", variable: "soon").code == 5)
  }

  /// A service can inherit root's `HOME` without having permission to read that directory.
  @Test func explicitEndpointsBypassUnreadableClustersFile() throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    try FileManager.default.createDirectory(
      atPath: directory + "/roost/clusters",
      withIntermediateDirectories: true
    )
    let kvctl = Servers.binaryDirectory + "/kvctl"
    let environment = ["XDG_CONFIG_HOME": directory]
    let result = try TestProcess.run(kvctl, ["get", "k"], environment: environment)
    #expect(
      result.code == 2 && result.standardError.contains("roost/clusters"),
      "\(result.standardError)"
    )
    let arguments = ["--endpoints", "unix:/tmp/roost-nobody", "get", "k"]
    #expect(try TestProcess.run(kvctl, arguments, environment: environment).code == 5)
  }

  @Test func putsGetsAndDeletesKey() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let put = try Kvctl(["put", "k", "some value"], endpoints: endpoints)
    #expect(put.code == 0 && put.output == "revision 2\n", "\(put.standardError)")
    let get = try Kvctl(["get", "k"], endpoints: endpoints)
    #expect(get.code == 0 && get.output == "some value")
    let conflictingPut = try Kvctl(["put", "k", "other", "--if-absent"], endpoints: endpoints)
    #expect(conflictingPut.code == 4)
    let stdinPut = try Kvctl(["put", "k2", "-"], endpoints: endpoints, input: "a\nb\n")
    #expect(stdinPut.code == 0)
    #expect(try Kvctl(["get", "k2"], endpoints: endpoints).output == "a\nb\n")
    #expect(try Kvctl(["rm", "k"], endpoints: endpoints).code == 0)
    let missingKey = try Kvctl(["get", "k"], endpoints: endpoints)
    #expect(missingKey.code == 3 && missingKey.output.isEmpty)
    #expect(missingKey.standardError == "error: key not found: k\n")
    #expect(try Kvctl(["rm", "k"], endpoints: endpoints).code == 3)
    let status = try Kvctl(["status"], endpoints: endpoints)
    #expect(status.code == 0)
    let fields = status.output.split(separator: "\n").map { $0.split(separator: "\t") }
    #expect(fields.count == 1 && fields.first?[2] == "leader", "\(status.output)")
    let json = try Kvctl(["status", "-o", "json"], endpoints: endpoints).output
    for field in [#""role":"leader""#, #""diverged":false"#, #""featureLevelHeld":false"#] {
      #expect(json.contains(field), "\(json)")
    }
  }

  @Test func kvdRejectsInvalidArguments() throws {
    let testCases: [([String], Int32, String)] = [
      ([], 64, "usage: kvd --dev"),
      (["--id", "1", "--id", "2"], 64, "--id is given twice"),
      (["--id", "0"], 64, "expected an integer from 1"),
      (kvdArguments(id: "4"), 78, "not among the peers"),
      (kvdArguments(peers: "1=no/where"), 78, "invalid address"),
      (kvdArguments(peers: "1=0.0.0.0:1"), 78, "can be reached from other machines"),
      (kvdArguments(data: "/proc/roost"), 65, "cannot"),
    ]
    for (arguments, code, expectedMessage) in testCases {
      let (status, standardError) = try Self.kvd(arguments)
      #expect(status == code, "\(arguments): \(standardError)")
      #expect(standardError.contains(expectedMessage), "\(arguments): \(standardError)")
    }
  }

  /// Regression test: the status was 65, after which systemd doesn't restart a node.
  @Test(arguments: ["identity", "0000000000000001.log", "audit.jsonl"])
  func startupExitsWith74IfFileIsUnreadable(name: String) async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    try await servers.client().put("key", 1)
    let path = "\(servers.directory)/d1/\(name)"
    let original = servers.directory + "/original"
    // The audit log is written in the background.
    try await eventually { FileManager.default.fileExists(atPath: path) }
    servers.crash(1)
    // Reading a directory fails, even for root.
    try FileManager.default.moveItem(atPath: path, toPath: original)
    try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: false)
    try servers.start(1)
    #expect(servers.waitForExit(of: 1) == 74)
    try FileManager.default.removeItem(atPath: path)
    try FileManager.default.moveItem(atPath: original, toPath: path)
    try servers.start(1)
    #expect(try await servers.client().get("key", as: Int.self)?.value == 1)
  }

  // Invariants: D19.
  @Test func secondServerWaitsForDirectoryLock() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let log = servers.directory + "/second.log"
    _ = FileManager.default.createFile(atPath: log, contents: nil)
    let secondServer = try Self.startSecondServer(in: servers, log: log)
    defer { secondServer.signal(SIGTERM) }
    func waitForLine(_ text: String) async throws {
      try await eventually({ try String(contentsOfFile: log, encoding: .utf8) }) {
        $0.contains(text)
      }
    }
    // The second server logs the PID of the process that holds the directory lock. It finishes
    // starting once that process exits.
    try await waitForLine("for process \(try servers.processID(of: 1)) to unlock")
    #expect(!(try String(contentsOfFile: log, encoding: .utf8)).contains("listening on"))
    servers.crash(1)
    try await waitForLine("listening on")
  }

  /// Startup can wait up to a minute for the directory lock, which must not delay shutdown.
  // Invariants: D19.
  @Test(.timed) func sigtermInterruptsWaitForDirectoryLock() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let log = servers.directory + "/second.log"
    let secondServer = try Self.startSecondServer(in: servers, log: log)
    // The first log line reports that the server is waiting for the lock.
    try await eventually { try !Data(contentsOf: URL(filePath: log)).isEmpty }
    let start = ContinuousClock.now
    secondServer.signal(SIGTERM)
    #expect(secondServer.waitForExit() == 0 && ContinuousClock.now - start < .seconds(20))
  }

  /// Starts a second server on node 1's data directory.
  private static func startSecondServer(in servers: Servers, log: String) throws -> TestProcess {
    let arguments = [
      "--id", "1", "--cluster-id", "e2e0", "--peers", "1=unix:\(servers.directory)/other",
      "--data-dir",
      "\(servers.directory)/d1",
    ]
    return try TestProcess(Servers.binaryDirectory + "/kvd", arguments, standardError: .file(log))
  }

  private func kvdArguments(
    id: String = "1",
    peers: String = "1=127.0.0.1:1",
    data: String = "/tmp/roost-none"
  ) -> [String] {
    ["--id", id, "--cluster-id", "1", "--peers", peers, "--data-dir", data]
  }

  private static func kvd(_ arguments: [String]) throws -> (Int32, String) {
    let result = try TestProcess.run(Servers.binaryDirectory + "/kvd", arguments)
    return (result.code, result.standardError)
  }
}

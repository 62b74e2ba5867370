import Foundation
import TestSupport
import Testing

/// What a person and a script see of the programs.
@Suite(.inTurn) struct CommandLineTests {
  @Test func kvctlSaysAtOnceThatNobodyAnswers() throws {
    let started = ContinuousClock.now
    let get = try Kvctl(
      ["get", "k"],
      endpoints: ["unix:/tmp/roost-nobody-1", "unix:/tmp/roost-nobody-2"]
    )
    let elapsed = ContinuousClock.now - started
    #expect(get.code == 5)
    #expect(elapsed < .seconds(5), "kvctl waited for its default timeout")
    #expect(get.complaint.contains("no server answered (2 tried)"))
    #expect(get.complaint.contains("unix:/tmp/roost-nobody-1  no such file or directory"))
    #expect(get.complaint.contains("hint: ./cluster.sh start"))
  }

  /// A service whose user can't read root's home directory still has root's `HOME`.
  @Test func whoNamesEndpointsNeedsNoListOfClusters() throws {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: folder) }
    try FileManager.default.createDirectory(
      atPath: folder + "/roost/clusters",
      withIntermediateDirectories: true
    )
    let kvctl = Servers.programs + "/kvctl"
    let environment = ["XDG_CONFIG_HOME": folder]
    let lost = try Program.run(kvctl, ["get", "k"], environment: environment)
    #expect(lost.code == 2 && lost.complaint.contains("roost/clusters"), "\(lost.complaint)")
    let words = ["--endpoints", "unix:/tmp/roost-nobody", "get", "k"]
    #expect(try Program.run(kvctl, words, environment: environment).code == 5)
  }

  @Test(.timeLimit(.minutes(5)))
  func aKeyIsPutReadAndRemoved() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let to = servers.endpoints
    let put = try Kvctl(["put", "k", "some value"], endpoints: to)
    #expect(put.code == 0 && put.output == "revision 1\n", "\(put.complaint)")
    let get = try Kvctl(["get", "k"], endpoints: to)
    #expect(get.code == 0 && get.output == "some value")
    let taken = try Kvctl(["put", "k", "other", "--if-absent"], endpoints: to)
    #expect(taken.code == 4)
    let input = try Kvctl(["put", "k2", "-"], endpoints: to, input: "a\nb\n")
    #expect(input.code == 0)
    #expect(try Kvctl(["get", "k2"], endpoints: to).output == "a\nb\n")
    #expect(try Kvctl(["del", "k"], endpoints: to).code == 0)
    let absent = try Kvctl(["get", "k"], endpoints: to)
    #expect(absent.code == 3 && absent.output.isEmpty)
    #expect(absent.complaint == "there is no key k\n")
    #expect(try Kvctl(["del", "k"], endpoints: to).code == 3)
    let status = try Kvctl(["status"], endpoints: to)
    #expect(status.code == 0)
    let fields = status.output.split(separator: "\n").map { $0.split(separator: "\t") }
    #expect(fields.count == 1 && fields.first?[2] == "leader", "\(status.output)")
    let json = try Kvctl(["status", "-o", "json"], endpoints: to).output
    for field in [#""role":"leader""#, #""stateIsWrong":false"#, #""levelIsHeld":false"#] {
      #expect(json.contains(field), "\(json)")
    }
  }

  @Test func aServerRefusesWhatMakesNoSense() throws {
    let mistakes: [([String], Int32, String)] = [
      ([], 64, "--id is missing"),
      (["--id", "1", "--id", "2"], 64, "--id is given twice"),
      (["--id", "0"], 64, "expected an integer from 1"),
      (words(id: "4"), 78, "not among the peers"),
      (words(peers: "1=nowhere"), 78, "is not an address"),
      (words(peers: "1=0.0.0.0:1"), 78, "can be reached from other machines"),
      (words(data: "/proc/roost"), 65, "cannot"),
    ]
    for (words, code, said) in mistakes {
      let (status, complaint) = try Self.kvd(words)
      #expect(status == code, "\(words): \(complaint)")
      #expect(complaint.contains(said), "\(words): \(complaint)")
    }
  }

  // Invariants: D19.
  @Test(.timeLimit(.minutes(5)))
  func twoServersNeverShareADirectory() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let log = servers.folder + "/second.log"
    _ = FileManager.default.createFile(atPath: log, contents: nil)
    let second = try Self.second(in: servers, log: log)
    defer { second.signal(SIGTERM) }
    func waitForLine(_ words: String) async throws {
      try await eventually({ try String(contentsOfFile: log, encoding: .utf8) }) {
        $0.contains(words)
      }
    }
    // It says for whom it waits, and starts when that process has ended.
    try await waitForLine("for process \(try servers.processNumber(of: 1)), which has")
    #expect(!(try String(contentsOfFile: log, encoding: .utf8)).contains("listens at"))
    servers.crash(1)
    try await waitForLine("listens at")
  }

  /// A start may wait a minute for the directory.
  // Invariants: D19.
  @Test func aStopIsNotKeptWaitingByAStart() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let log = servers.folder + "/second.log"
    let second = try Self.second(in: servers, log: log)
    // The first line says that it waits.
    try await eventually { try !Data(contentsOf: URL(filePath: log)).isEmpty }
    let start = ContinuousClock.now
    second.signal(SIGTERM)
    #expect(second.end() == 0 && ContinuousClock.now - start < .seconds(20))
  }

  /// Starts another server in the directory of the only one.
  private static func second(in servers: Servers, log: String) throws -> Program {
    let words = [
      "--id", "1", "--cluster", "e2e0", "--peers", "1=unix:\(servers.folder)/other", "--data",
      "\(servers.folder)/d1",
    ]
    return try Program(Servers.programs + "/kvd", words, complaints: .file(log))
  }

  private func words(
    id: String = "1",
    peers: String = "1=127.0.0.1:1",
    data: String = "/tmp/roost-none"
  ) -> [String] {
    ["--id", id, "--cluster", "1", "--peers", peers, "--data", data]
  }

  private static func kvd(_ words: [String]) throws -> (Int32, String) {
    let said = try Program.run(Servers.programs + "/kvd", words)
    return (said.code, said.complaint)
  }
}

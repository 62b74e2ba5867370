import Foundation
import TestSupport
import Testing

/// Every command as its user sees it: exit code, stream and form, in each format and each kind of failure.
@Suite(.inTurn, Security.ownClusters) struct TranscriptTests {
  private static func settings(_ folder: String) -> [String: String] {
    ["ROOST_HOME": folder + "/home", "FOLDER": folder, "TMPDIR": folder, "LC_ALL": "C.UTF-8"]
  }

  // Invariants: N1.
  @Test(.timeLimit(.minutes(3)), arguments: ["kvctl-keys", "kvctl-locks", "kvctl-users"])
  func aTranscriptIsTrue(name: String) async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let environment = Self.settings(servers.folder)
    try Transcript.check(name, endpoints: servers.endpoints, environment: environment)
  }

  // Invariants: N1.
  @Test(.timeLimit(.minutes(3))) func aClusterSaysHowItIs() async throws {
    let servers = try Servers(3, Servers.stableLeader)
    defer { servers.end() }
    _ = try await servers.leader()
    let environment = Self.settings(servers.folder)
    // All nodes have been heard, and have said what they hold.
    try await eventually {
      try ShellCommand("kvctl status -o table", endpoints: servers.endpoints).output
    } satisfies: {
      $0.hasPrefix("All three nodes agree. Any one")
    }
    try Transcript.check("kvctl-cluster", endpoints: servers.endpoints, environment: environment)
  }

  // Invariants: N1.
  @Test func mistakesAreExplained() throws {
    let nobody = ["unix:/tmp/roost-nobody-1", "unix:/tmp/roost-nobody-2"]
    let environment = Self.settings("/tmp/roost-nobody")
    try Transcript.check("kvctl-mistakes", endpoints: nobody, environment: environment)
  }

  @Test(.timeLimit(.minutes(2))) func whoLooksAtAClusterWithoutQuorumIsToldWhy() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let others = (1...3).filter { $0 != leader }
    servers.crash(leader)
    servers.crash(others[0])
    let to = servers.endpoints
    // Until the survivor has noticed, it may hand on a put to the leader that is gone.
    try await eventually({ try ShellCommand("kvctl status -o table", endpoints: to) }) {
      $0.output.hasPrefix("No leader")
    }
    let put = try ShellCommand("kvctl put k v -o json", endpoints: to)
    #expect(put.code == 6 && put.complaint.contains(#""done":"no""#), "\(put)")
    let status = try ShellCommand("kvctl status -o table", endpoints: to)
    #expect(status.code == 6 && status.output.hasPrefix("No leader"), "\(status)")
    #expect(
      status.output.contains("down") && status.complaint.contains("kvctl doctor"),
      "\(status)"
    )
    let doctor = try ShellCommand("kvctl doctor", endpoints: to)
    #expect(doctor.code == 4 && doctor.output.hasPrefix("✕ No leader"), "\(doctor)")
  }

  /// The commands that look, each with words that find something.
  private static let looks = [
    "get -r ''", "get k", "ls", "tree", "history k", "locks", "leases", "clients", "status",
    "members", "clusters", "doctor",
  ]

  // Invariants: N2.
  @Test(.timeLimit(.minutes(3))) func everyCommandThatLooksHasEveryFormat() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let (to, environment) = (servers.endpoints, Self.settings(servers.folder))
    let start =
      "kvctl put k $'a\\tb' && kvctl cluster add main $KVCTL_ENDPOINTS && kvctl lease grant 60"
    #expect(try ShellCommand(start, endpoints: to, environment: environment).code == 0)
    for command in Self.looks {
      for format in ["table", "tsv", "json", "jsonl", "name"] {
        let line = "kvctl \(command) -o \(format)"
        let run = try ShellCommand(line, endpoints: to, environment: environment)
        // What the doctor finds depends on the machine: a busy one has slow disks.
        #expect(run.code == 0 || command == "doctor" && run.code == 4, "\(line): \(run)")
        #expect(!run.output.contains("\u{1B}"), "colours stay out of pipes: \(line)")
        let items =
          format == "jsonl" ? run.output.split(separator: "\n").map(String.init) : [run.output]
        for item in items where format.hasPrefix("json") {
          let value = try? JSONSerialization.jsonObject(
            with: Data(item.utf8),
            options: .fragmentsAllowed
          )
          #expect(value != nil, "\(line): \(item)")
        }
      }
    }
  }
}

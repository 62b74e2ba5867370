import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the output of the `kvctl` commands that inspect a cluster.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct InspectionCommandTests {
  @Test(.slow) func statusAndDoctorExplainQuorumLoss() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let followers = (1...3).filter { $0 != leader }
    servers.crash(leader)
    servers.crash(followers[0])
    let endpoints = servers.endpoints
    // Until the survivor detects the leader loss, it may forward a put to the dead leader.
    try await eventually({ try ShellCommand("kvctl put k v", endpoints: endpoints) }) {
      $0.code == 6
    }
    let put = try ShellCommand("kvctl put k v -o json", endpoints: endpoints)
    #expect(put.code == 6 && put.standardError.contains(#""outcome":"notExecuted""#), "\(put)")
    let status = try ShellCommand("kvctl status -o table", endpoints: endpoints)
    #expect(status.code == 6 && status.output.hasPrefix("No leader"), "\(status)")
    #expect(
      status.output.contains("unreachable") && status.standardError.contains("kvctl doctor"),
      "\(status)"
    )
    let rows = try ShellCommand("kvctl status", endpoints: endpoints).output.split(separator: "\n")
    #expect(rows.map { $0.components(separatedBy: "\t").count } == [10, 10, 10], "\(rows)")
    let doctor = try ShellCommand("kvctl doctor", endpoints: endpoints)
    #expect(doctor.code == 4 && doctor.output.hasPrefix("✕ No leader"), "\(doctor)")
  }

  @Test(.slow) func doctorSucceedsDespiteInformationalProblem() async throws {
    let servers = try Servers(2)
    defer { servers.shutDown() }
    let doctor = try await eventually {
      try ShellCommand("kvctl doctor -o json", endpoints: servers.endpoints)
    } satisfies: {
      $0.output.contains("evenVoterCount")
    }
    // The machine may have real problems, such as a full disk.
    let hasWarning = doctor.output.contains(/"severity":"(warning|critical)"/)
    #expect(doctor.code == (hasWarning ? 4 : 0), "\(doctor)")
  }

  /// The read-only commands, with arguments that match the test data.
  private static let readOnlyCommands = [
    "get -r ''", "get k", "ls", "ls --tree", "history k", "holder list", "lease list",
    "session list", "status",
    "member list", "cluster list", "doctor",
  ]

  // Invariants: N2.
  @Test(.slow) func readOnlyCommandsSupportAllOutputFormats() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let endpoints = servers.endpoints
    let environment = ShellCommand.environment(in: servers.directory)
    let setupScript =
      "kvctl put k $'a\\tb' && kvctl cluster add main $ROOST_ENDPOINTS && kvctl lease grant 60"
    #expect(try ShellCommand(setupScript, endpoints: endpoints, environment: environment).code == 0)
    for command in Self.readOnlyCommands {
      for format in ["table", "tsv", "json", "jsonl", "name"] {
        let line = "kvctl \(command) -o \(format)"
        let result = try ShellCommand(line, endpoints: endpoints, environment: environment)
        // `doctor` may report slow disks on a busy machine.
        #expect(result.code == 0 || command == "doctor" && result.code == 4, "\(line): \(result)")
        #expect(!result.output.contains("\u{1B}"), "piped output should not be colored: \(line)")
        let items =
          format == "jsonl"
          ? result.output.split(separator: "\n").map(String.init) : [result.output]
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

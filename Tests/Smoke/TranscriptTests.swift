import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the exit code, standard output, and standard error of `kvctl` across formats and failures.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode) struct TranscriptTests {
  // Invariants: N1.
  @Test(arguments: ["kvctl-keys", "kvctl-locks", "kvctl-users"])
  func outputMatchesTranscript(name: String) async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let environment = ShellCommand.environment(in: servers.directory)
    try Transcript.check(name, endpoints: servers.endpoints, environment: environment)
  }

  // Invariants: N1.
  @Test func clusterStatusMatchesTranscript() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let environment = ShellCommand.environment(in: servers.directory)
    // Wait until every node has reported its state.
    try await eventually {
      try ShellCommand("kvctl status -o table", endpoints: servers.endpoints).output
    } satisfies: {
      $0.hasPrefix("All three nodes agree. The cluster can lose one")
    }
    try Transcript.check("kvctl-cluster", endpoints: servers.endpoints, environment: environment)
  }

  // Invariants: N1.
  @Test func errorMessagesMatchTranscript() throws {
    let unreachableEndpoints = ["unix:/tmp/roost-nobody-1", "unix:/tmp/roost-nobody-2"]
    let environment = ShellCommand.environment(in: "/tmp/roost-nobody").merging(
      Kvctl.defaultTimeout
    ) { $1 }
    try Transcript.check(
      "kvctl-mistakes",
      endpoints: unreachableEndpoints,
      environment: environment
    )
  }
}

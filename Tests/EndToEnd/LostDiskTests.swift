import RoostClient
import RoostWire
import Foundation
import TestSupport
import Testing

@Suite(.realTime) struct LostDiskTests {
  @Test(.timeLimit(.minutes(3)))
  func reportsLostDiskUntilMemberRejoins() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    func kvctl(_ arguments: String...) throws -> Kvctl {
      try Kvctl(arguments, endpoints: (1...3).map(servers.endpoint))
    }
    func waitForStatus(containing text: String) async throws {
      try await eventually({ try kvctl("status", "-o", "json").output }) { $0.contains(text) }
    }
    // A linearizable read on each survivor ensures that both have the log.
    for node in 1...2 { _ = try await servers.client(of: [node]).get("key", as: Int.self) }
    servers.crash(3)
    try FileManager.default.removeItem(atPath: servers.directory + "/d3")
    try servers.start(3, ["--bootstrap"])

    try await waitForStatus(containing: "must be replaced. If another node fails, writes stop.")
    try await waitForStatus(containing: "2 of 3 voters available; node 3 lost its data")
    #expect(try kvctl("status").output.contains("\tlost its data"))
    let doctor = try kvctl("doctor")
    #expect(doctor.code == 4 && doctor.output.contains("member remove 3"))
    try await eventually {
      try (1...2).map { try WireClient(to: servers.endpoint($0)).status() }
    } satisfies: {
      $0.contains { $0.role == .leader && !$0.members[2].isAvailable }
    }

    #expect(try kvctl("member", "remove", "3", "--timeout", "60s").code == 0)
    #expect(try kvctl("member", "add", servers.endpoint(3), "--timeout", "60s").code == 0)
    for node in 1...3 {
      try await waitForStatus(containing: "The cluster can lose one of them.")
      servers.crash(node)
      try await servers.client().put("key", node)
      try servers.start(node)
    }
  }
}

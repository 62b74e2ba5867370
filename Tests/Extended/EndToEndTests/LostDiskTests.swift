import RoostBase
import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

@Suite(.realTime, .hangTimeout) struct LostDiskTests {
  @Test(.slow) func reportsLostDiskUntilMemberRejoins() async throws {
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

    try await waitForStatus(
      containing: #"must be replaced.","impact":"If another node fails, writes stop."#
    )
    try await waitForStatus(containing: #""code":"memberLostData","severity":"warning","node":3"#)
    #expect(try kvctl("status").output.contains("\tlost its data"))
    let doctor = try kvctl("doctor")
    #expect(doctor.code == 4 && doctor.output.contains("member replace 3"))
    try await eventually {
      try (1...2).map { try WireClient(to: servers.endpoint($0)).status() }
    } satisfies: {
      $0.contains { $0.role == .leader && !$0.members[2].isAvailable }
    }

    let waiting = try WireClient(to: servers.endpoint(3)).status()
    #expect(waiting.term == .zero && waiting[.vote] == 0 && waiting.lastIndex == .zero)

    servers.crash(3)
    try servers.start(3, ["--bootstrap"])
    let replacement = try kvctl("member", "replace", "3", "--yes")
    #expect(replacement.code == 0, "\(replacement)")
    let repetition = try kvctl("member", "replace", "3", "--yes", "-o", "table")
    #expect(repetition.code == 0 && repetition.output.contains("doesn't need"), "\(repetition)")
    #expect(try kvctl("member", "replace", "9", "--yes").code == 3)
    #expect(try kvctl("member", "list").output.contains(servers.endpoint(3)))
    for node in 1...3 {
      try await waitForStatus(containing: "The cluster can lose one of them.")
      servers.crash(node)
      try await servers.client().put("key", node)
      try servers.start(node)
    }
  }

  /// Regression test: both clusters elect their first leader in the same term, so their logs seemed
  /// to match, and the second cluster overwrote the original directories as they returned.
  @Test(.slow) func secondClusterNeverOverwritesReturningDisks() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let session = KvctlSession(servers: servers)
    func returnDisk(of node: Int) throws {
      servers.crash(node)
      try session.require("rm -r d\(node) && mv volumes/d\(node) .")
      try servers.start(node, ["--bootstrap"])
    }
    for key in 0..<20 { try await servers.client(of: [key % 3 + 1]).put([UInt8(key)], [7]) }
    for node in 1...3 { servers.crash(node) }
    try session.require("mkdir volumes && mv d? volumes")
    for node in 1...3 { try servers.start(node, ["--bootstrap"]) }
    for node in 1...3 { try await servers.client(of: [node]).put([99], [1]) }

    try returnDisk(of: 2)
    let doctor = try await eventually({ try session.run("kvctl doctor") }) {
      $0.output.contains("different clusters")
    }
    #expect(doctor.code == 4 && doctor.output.contains("): node 2 at"), "\(doctor)")
    // A new leader of the second cluster tries to replicate to node 2.
    servers.crash(1)
    try servers.start(1, ["--bootstrap"])
    try await servers.client(of: [1, 3]).put([99], [2])
    try await eventually({ try session.run("kvctl doctor", through: [servers.endpoint(1)]) }) {
      $0.output.contains("another cluster") || $0.output.contains("different clusters")
    }

    for node in [1, 3] { try returnDisk(of: node) }
    for node in 1...3 {
      let client = try servers.client(of: [node])
      for key: UInt8 in 0..<20 { #expect(try await client.get([key])?.value == [7]) }
      #expect(try await client.get([99])?.value == nil)
    }
  }

  @Test(.slow) func replacesAutomaticallyAndRejectsOldDisk() async throws {
    let servers = try Servers(3, ["--auto-replace"])
    defer { servers.shutDown() }
    for node in 1...3 { try await servers.client(of: [node]).put("key", node) }
    let path = servers.directory + "/d3"
    let files = FileManager.default
    servers.crash(3)
    try files.moveItem(atPath: path, toPath: path + "-old")
    try servers.join(3)
    try await servers.waitForStatus(of: 3) { $0.role == .follower && $0[.membershipVersion] > 1 }

    servers.crash(3)
    try files.removeItem(atPath: path)
    try files.moveItem(atPath: path + "-old", toPath: path)
    try servers.start(3, ["--bootstrap"])
    try await servers.waitForStatus(of: 3) { $0.role == .nonMember }
    let arguments = ["member", "replace", "3", servers.endpoint(3), "--yes"]
    let refusal = try Kvctl(arguments, endpoints: servers.endpoints)
    #expect(refusal.code == 4 && refusal.standardError.contains("was replaced"), "\(refusal)")
    let doctor = try Kvctl(["doctor"], endpoints: servers.endpoints)
    #expect(doctor.output.contains("with the directory that replaced it"), "\(doctor)")

    let survivors = (1...2).map(servers.endpoint)
    #expect(try Kvctl(["member", "remove", "3", "--yes"], endpoints: survivors).code == 0)
    for arguments in [["member", "add", servers.endpoint(3)], arguments] {
      let refusal = try Kvctl(arguments, endpoints: servers.endpoints)
      #expect(refusal.code == 4 && refusal.standardError.contains("removed member"), "\(refusal)")
    }
    await #expect(throws: RoostError.self) {
      try await servers.client(of: [1, 2]).admin.addMember(at: servers.endpoint(3))
    }
    #expect(try await servers.client().get("key", as: Int.self)?.value == 3)
  }

  @Test(.slow) func replaceExplainsWrongNodeWrongEndpointAndLostQuorum() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    for node in 1...3 { try await servers.client(of: [node]).put("key", node) }
    func replace(_ arguments: String..., on nodes: [Int]) throws -> Kvctl {
      try Kvctl(["member", "replace", "--yes"] + arguments, endpoints: nodes.map(servers.endpoint))
    }
    let member = try replace("1", servers.endpoint(2), on: [1, 2, 3])
    #expect(member.code == 4 && member.standardError.contains("already member 2"), "\(member)")

    servers.crash(3)
    try FileManager.default.removeItem(atPath: servers.directory + "/d3")
    try servers.start(3, ["--bootstrap"])
    try await servers.waitForStatus(of: 3) { $0.fault == .lostData }
    let waiting = try replace("3", on: [3])
    #expect(waiting.code == 6 && waiting.standardError.contains("another member"), "\(waiting)")
    let status = try Kvctl(["status"], endpoints: [servers.endpoint(3)])
    #expect(status.code == 6 && status.standardError.contains("lost its data"), "\(status)")

    servers.crash(2)
    try await servers.waitForStatus(of: 1) { $0.leader == .zero }
    let noQuorum = try replace("3", on: [1, 3])
    #expect(noQuorum.code == 6 && noQuorum.standardError.contains("doctor"), "\(noQuorum)")
  }

  @Test(.slow) func replacesRunningMemberWithNodeAtNewAddress() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let node = try await servers.leader() % 3 + 1
    try await servers.client(of: [node]).put("key", 1)
    let address = servers.alternateEndpoint(node)
    let successor = try servers.startTwin(of: node, at: address)
    defer { successor.signal(SIGKILL) }
    try await eventually { (try? WireClient(to: address)) != nil }
    let result = try Kvctl(
      ["member", "replace", "\(node)", address, "--yes"],
      endpoints: servers.endpoints
    )
    #expect(result.code == 0, "\(result)")
    try await servers.waitForStatus(of: node) { $0.role == .nonMember }
    try await WireClient(to: address).waitForStatus { $0.role == .follower && $0[.keys] == 1 }
    // The old node still responds under the same ID, and must not be taken for its successor.
    func status() throws -> String {
      try Kvctl(["status", "-o", "json"], endpoints: servers.endpoints).output
    }
    try await eventually(status) { $0.contains("All three nodes agree.") }
    successor.signal(SIGKILL)
    try await eventually(status) { $0.contains("Node \(node) is unreachable.") }
  }
}

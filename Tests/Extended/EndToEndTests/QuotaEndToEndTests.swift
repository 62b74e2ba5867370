import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the storage quota through `kvctl` and real nodes.
@Suite(.realTime, .hangTimeout) struct QuotaEndToEndTests {
  private static func kvctl(_ servers: Servers, _ arguments: String...) async throws -> String {
    let process = try KvctlProcess(arguments, endpoints: (1...3).map(servers.endpoint))
    let result = await process.waitForExit()
    return "\(result.output)\(result.standardError)exit \(result.code)"
  }

  @Test(.slow) func fullStoreIsReportedAndRecoversAcrossRestart() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let follower = try await servers.leader() % 3 + 1
    let cluster = try servers.client(of: [follower])
    try await cluster.put(Array("old".utf8), [UInt8](repeating: 1, count: 70_000))
    try await servers.waitForStatus(of: follower) {
      $0[.quotaBytes] > 0 && $0[.memoryLimitBytes] > 0
    }

    let change = try await Self.kvctl(servers, "setting", "set", "storage-quota", "64KiB")
    #expect(change == "Set storage-quota to 64 KiB.\nexit 0")
    let settings = try await Self.kvctl(servers, "setting", "list")
    #expect(settings.contains("storage-quota\t65536\t78857\tconfigured\n"), "\(settings)")
    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    _ = try await servers.leader()
    let error = await #expect(throws: RoostError.self) { try await cluster.put([1], [1]) }
    #expect(error?.code == .storageFull)
    #expect(error?.description.contains("storage-quota is 65536 bytes (set by an admin)") == true)
    let doctor = try await Self.kvctl(servers, "doctor")
    #expect(doctor.contains("The store uses 120% of its 64 KiB quota."), "\(doctor)")

    #expect(try await Self.kvctl(servers, "rm", "old").hasSuffix("exit 0"))
    try await cluster.put([1], [1])
    let reset = try await Self.kvctl(servers, "setting", "reset", "storage-quota")
    #expect(reset.hasSuffix("exit 0"), "\(reset)")
    #expect(try await !Self.kvctl(servers, "setting", "list").contains("configured"))
    let invalid = try await Self.kvctl(servers, "setting", "set", "history-retention", "5")
    #expect(invalid.contains("invalid value '5' for history-retention"), "\(invalid)")
  }

  @Test(.slow) func memberThatSetsQuotaIsNamedAndAdminCannotRaiseIt() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    servers.crash(2)
    try servers.start(2, ["--max-storage-quota", "1MiB"])
    try await servers.waitForStatus(of: 2) { $0[.quotaBytes] == 1 << 20 }
    let cluster = try servers.client()
    try await cluster.put([1], [UInt8](repeating: 1, count: 1_000_000))

    let source = "(the most that node 2 has room for)"
    let error = await #expect(throws: RoostError.self) { try await cluster.put([2], [1]) }
    #expect(error?.description.contains("storage-quota is 1048576 bytes \(source)") == true)
    try await servers.waitForLog(of: 1, toContain: "of its quota \(source); rejecting writes")
    let expectations = [
      (try await Self.kvctl(servers, "doctor"), "Node 2 sets the quota."),
      (try await Self.kvctl(servers, "setting", "list"), "\tnode 2\n"),
      (
        try await Self.kvctl(servers, "setting", "set", "storage-quota", "2MiB"),
        "storage-quota can't exceed the 1048576 bytes that node 2 has room for"
      ),
    ]
    for (output, text) in expectations { #expect(output.contains(text), "\(output)") }
  }
}

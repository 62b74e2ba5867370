import RoostClient
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests the storage quotas through `kvctl` and real nodes.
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
    let defaults = try WireClient(to: servers.endpoint(follower)).status()
    #expect(defaults[.memoryQuotaBytes] > 0 && defaults[.memoryLimitBytes] > 0)

    let settings = try await Self.kvctl(servers, "settings", "set", "disk-quota", "64KiB")
    #expect(settings.contains("disk-quota\t65536\t70054\tconfigured\n"), "\(settings)")
    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    _ = try await servers.leader()
    let error = await #expect(throws: ClientError.self) { try await cluster.put([1], [1]) }
    #expect(error?.code == .storageFull)
    #expect(error?.description.contains("disk-quota is 65536 bytes") == true)
    let doctor = try await Self.kvctl(servers, "doctor")
    #expect(doctor.contains("The store uses 106% of its 64 KB disk quota."), "\(doctor)")

    #expect(try await Self.kvctl(servers, "rm", "old").hasSuffix("exit 0"))
    try await cluster.put([1], [1])
    let reset = try await Self.kvctl(servers, "settings", "reset", "disk-quota")
    #expect(!reset.contains("configured") && reset.hasSuffix("exit 0"), "\(reset)")
    let invalid = try await Self.kvctl(servers, "settings", "set", "history-retention", "5")
    #expect(invalid.contains("invalid value '5' for history-retention"), "\(invalid)")
  }
}

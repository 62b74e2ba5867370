import RoostBase
@testable import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the state hashes that replicas report for divergence detection.
@Suite(.realTime, .hangTimeout) struct StateHashTests {
  private static func state(_ node: UInt64, applied: UInt64, hash: UInt64) -> MemberState {
    var status = NodeStatus()
    status.node = NodeID(node)
    status.applied = LogIndex(applied)
    status[.stateHash] = hash
    return MemberState(status)
  }

  // Invariants: A15.
  @Test func detectsDifferentHashesAtSameAppliedIndex() {
    let first = Self.state(1, applied: 7, hash: 1)
    let second = Self.state(2, applied: 7, hash: 1)
    #expect([first, second].divergent == [])
    #expect([first, Self.state(2, applied: 8, hash: 2), second].divergent == [])
    #expect([Self.state(3, applied: 7, hash: 2), second, first].divergent == [1, 2, 3])
  }

  // Invariants: A15.
  @Test(.slow) func replicasReportSameHashAtSameAppliedIndex() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    for index in 0..<10 { try await cluster.put(Array("k\(index)".utf8), [UInt8(index)]) }
    let initialHashes = await cluster.admin.status().compactMap(\.status?.stateHash)
    servers.crash(leader)
    for index in 10..<20 { try await cluster.put(Array("k\(index)".utf8), [UInt8(index)]) }
    try servers.start(leader)
    let states = try await eventually {
      await cluster.admin.status().compactMap(\.status)
    } satisfies: {
      $0.count == 3 && Set($0.map(\.applied)).count == 1
    }
    #expect(Set(states.map(\.stateHash)).count == 1 && states.divergent == [])
    #expect(!initialHashes.contains(states[0].stateHash), "the hash should change after writes")
    let status = try Kvctl(["status"], endpoints: servers.endpoints)
    #expect(status.code == 0, "\(status.standardError)")
  }
}

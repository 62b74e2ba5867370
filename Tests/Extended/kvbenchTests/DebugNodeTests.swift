import Foundation
import RoostNode
import RoostPlatform
import TestSupport
import Testing

@testable import kvbench

@Suite(.realTime, .hangTimeout) struct DebugNodeTests {
  @Test(arguments: ["roost", "etcd", "redis"])
  func findsNodesThatRunDebugBuild(system: String) async throws {
    let directory = try Directory.makeTemporary(named: "roost-bench")
    defer { try? FileManager.default.removeItem(atPath: directory) }
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 1,
      peers: [1: "unix:\(directory)/socket"],
      dataDirectory: directory + "/data"
    )
    configuration.startMode = .bootstrap
    let node = try await ClusterNode(configuration)
    let found = Result {
      try LoadCommand.debugNodes(
        LoadOptions(.put, parsing: ["--system", system, "--endpoints", node.address]),
        timeoutNanoseconds: UInt64(patience.components.seconds) * 1_000_000_000
      )
    }
    await node.stop()
    #if DEBUG
    #expect(try found.get().map(\.description) == [node.address])
    #else
    #expect(try found.get() == [])
    #endif
  }
}

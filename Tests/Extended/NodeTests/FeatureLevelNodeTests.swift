import RoostBase
import RoostNode
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests a node whose binary doesn't support the feature level of its log.
@Suite(.realTime, .hangTimeout) struct FeatureLevelNodeTests {
  private static func configuration(_ directory: String, _ features: Features) -> NodeConfiguration
  {
    var configuration = NodeConfiguration.singleNode(in: directory)
    configuration.features = features
    return configuration
  }

  /// The node must stop with an actionable error instead of skipping entries.
  // Invariants: H10.
  @Test func nodeStopsWhenLogFeatureLevelIsUnsupported() async throws {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let newRelease = Features(level: FeatureLevel(release: 2))
    let node = try await ClusterNode(Self.configuration(directory, newRelease))
    try await WireClient(to: node.address).waitForStatus { $0[.featureLevel] == 2 }
    await node.stop()
    let restarted = try await ClusterNode(Self.configuration(directory, Features()))
    do {
      try await restarted.run()
      Issue.record("expected run() to throw NodeError.outdated")
    } catch let error as NodeError where error.code == .outdated {
      let reason = error.description
      #expect(reason.contains("level 2") && reason.contains("up to 1"))
    }
  }
}

import RoostBase
import RoostNode
import RoostWire
import Foundation
import TestSupport
import Testing

/// A node whose program is older than its cluster's log.
@Suite(.inTurn) struct FeatureLevelNodeTests {
  private static func configuration(_ folder: String, _ features: Features) -> NodeConfiguration {
    var configuration = NodeConfiguration.singleNode(in: folder)
    configuration.features = features
    return configuration
  }

  /// It says what to do, and skips nothing.
  // Invariants: H10.
  @Test(.timeLimit(.minutes(2)))
  func aProgramThatIsTooOldForItsLogEnds() async throws {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: folder) }
    let later = Features(level: FeatureLevel(release: 2))
    let node = try await ClusterNode(Self.configuration(folder, later))
    try await WireClient(to: node.address).waitForStatus { $0[.logLevel] == 2 }
    await node.stop()
    let restarted = try await ClusterNode(Self.configuration(folder, Features()))
    do {
      try await restarted.run()
      Issue.record("it can't go on")
    } catch {
      guard case .outdated(let reason) = error else { throw error }
      #expect(reason.contains("level 2") && reason.contains("up to 1"))
    }
  }
}

import Testing
import RoostBase
import RoostNode
import RoostWire
import Foundation
import TestSupport

/// A cluster of one, on a free port and in a folder that goes with it.
func withLoneNode(
  _ change: (inout NodeConfiguration) -> Void = { _ in },
  _ body: (ClusterNode) async throws -> Void
) async throws {
  let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  defer { try? FileManager.default.removeItem(atPath: folder) }
  var configuration = NodeConfiguration.singleNode(in: folder)
  change(&configuration)
  let node = try await ClusterNode(configuration)
  do {
    try await WireClient(to: node.address).waitForStatus {
      $0.role == .leader && $0.applied > .zero
    }
    try await body(node)
  } catch {
    await node.stop()
    throw error
  }
  await node.stop()
}

extension NodeConfiguration {
  /// Returns the configuration of a single-node cluster that listens on a free port.
  static func singleNode(in directory: String) -> Self {
    var configuration = Self(
      id: 1,
      cluster: 0xC1,
      peers: [1: "127.0.0.1:0"],
      dataDirectory: directory
    )
    configuration.allowsBootstrap = true
    configuration.limits.segmentBytes = 16 << 20
    return configuration
  }
}

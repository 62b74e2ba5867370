import Testing
import RoostBase
import RoostClient
import RoostNode
import RoostWire
import Foundation
import TestSupport

/// Runs `body` with a single-node cluster that uses a free port and a temporary data directory.
func withSingleNode(
  _ configure: (inout NodeConfiguration) -> Void = { _ in },
  _ body: (ClusterNode) async throws -> Void
) async throws {
  let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  defer { try? FileManager.default.removeItem(atPath: directory) }
  var configuration = NodeConfiguration.singleNode(in: directory)
  configure(&configuration)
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
    configuration.startMode = .bootstrap
    configuration.limits.segmentBytes = 16 << 20
    return configuration
  }
}

extension ClientConfiguration {
  /// Returns a configuration whose timeouts outlast any stall of the machine.
  static func patient(_ endpoints: [String] = []) -> Self {
    var configuration = Self(endpoints: endpoints)
    configuration.timeout = patience
    configuration.prefersFirstEndpoint = true
    configuration.sessionLifetime = patience
    return configuration
  }
}

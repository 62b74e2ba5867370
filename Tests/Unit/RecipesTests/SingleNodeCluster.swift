import RoostClient
import RoostNode
import Foundation

/// Runs `body` with a client of a temporary single-node cluster.
func withCluster(_ body: (Cluster) async throws -> Void) async throws {
  let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
  defer { try? FileManager.default.removeItem(atPath: directory) }
  var configuration = NodeConfiguration(
    id: 1,
    cluster: 7,
    peers: [1: "127.0.0.1:0"],
    dataDirectory: directory
  )
  configuration.startMode = .bootstrap
  configuration.limits.segmentBytes = 16 << 20
  let node = try await ClusterNode(configuration)
  var client = ClientConfiguration(endpoints: [node.address])
  client.timeout = .seconds(30)
  do {
    try await body(try Cluster(client))
  } catch {
    await node.stop()
    throw error
  }
  await node.stop()
}

import RoostNode

/// A minimal embedded node: one member, an in-process client, and no frontends.
@main struct Embedded {
  static func main() async throws {
    var configuration = NodeConfiguration(
      id: 1,
      cluster: 1,
      peers: [1: "unix:embedded.sock"],
      dataDirectory: "embedded-data"
    )
    configuration.startMode = .bootstrap
    let node = try await ClusterNode(configuration)
    let cluster = try node.client()
    try await cluster.put("greeting", "hello")
    print("stored a greeting in \(configuration.dataDirectory)")
    await cluster.close()
    await node.stop()
  }
}

import Foundation
import RoostClient
import RoostNode
import TestSupport
import Testing

/// Tests a client that keeps running while other clusters take the address of its own.
@Suite(.realTime, .hangTimeout) struct ReplacedClusterTests {
  // Invariants: K9, G6.
  @Test func clientFollowsTwoRestoresAndNewCluster() async throws {
    let root = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
    defer { try? FileManager.default.removeItem(atPath: root) }
    func start(_ name: String, _ mode: StartMode) async throws -> ClusterNode {
      var configuration = NodeConfiguration.singleNode(in: "\(root)/\(name)")
      configuration.startMode = mode
      let node = try await ClusterNode(configuration)
      // The client reaches each node through the same link, so the test needs no fixed port.
      try? FileManager.default.removeItem(atPath: root + "/socket")
      let socket = "\(root)/\(name)/admin.socket"
      try FileManager.default.createSymbolicLink(
        atPath: root + "/socket",
        withDestinationPath: socket
      )
      return node
    }
    var node = try await start("first", .bootstrap)
    let survivor = try ClusterClient(.patient(["unix:\(root)/socket"]))
    try await survivor.put("k", "first")
    var backup = try await survivor.admin.beginBackup()
    var data = Data()
    while let part = try await backup.next() { data += part }
    try data.write(to: URL(fileURLWithPath: root + "/backup"))
    let mirror = try await survivor.mirror(as: String.self)
    var tokens: [UInt64] = []
    let restore = StartMode.restore(from: root + "/backup")
    for (name, mode) in [("second", restore), ("third", restore), ("empty", .bootstrap)] {
      await node.stop()
      node = try await start(name, mode)
      let newcomer = try node.client(.patient())
      tokens.append(try await newcomer.acquire(.exclusive("lock")).token.rawValue)
      try await newcomer.put("k", name)
      try await eventually { mirror["k"]?.value == name }
      try await survivor.put("survivor", name)
      #expect(try await newcomer.get("survivor", as: String.self)?.value == name)
    }
    #expect(1 << 32 < tokens[0] && tokens[0] < tokens[1] && String(tokens[1]).count <= 14)
    await survivor.close()
    await node.stop()
  }
}

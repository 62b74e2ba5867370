import RoostBase
import RoostClient
import RoostNode
import RoostWire
import Foundation
import TestSupport
import Testing

/// Members change to another release one after the other, and back, while clients work.
@Suite(.inTurn) struct RollingUpgradeTests {
  /// A release in which `compact` is new.
  private static let later = Features(
    level: FeatureLevel(rawValue: 2),
    additions: [.init(kind: 64, level: FeatureLevel(rawValue: 2))]
  )
  /// The release before: it can't even decode that kind.
  private static let earlier = Features(level: .first, additions: later.additions)

  /// Three nodes in this process, each of a release of its own.
  private final class Members {
    let folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    private var nodes: [Int: ClusterNode] = [:]

    var endpoints: [String] { (1...3).map { "unix:\(folder)/n\($0)" } }

    init() async throws {
      try FileManager.default.createDirectory(atPath: folder, withIntermediateDirectories: true)
      for node in 1...3 { try await start(node, speaking: earlier) }
    }

    private func start(_ node: Int, speaking features: Features) async throws {
      var configuration = NodeConfiguration(
        id: UInt64(node),
        cluster: 0xC1,
        peers: Dictionary(uniqueKeysWithValues: zip(1..., endpoints)),
        dataDirectory: "\(folder)/d\(node)"
      )
      configuration.allowsBootstrap = true
      configuration.limits.segmentBytes = 16 << 20
      configuration.features = features
      nodes[node] = try await ClusterNode(configuration)
    }

    /// Gives one member after the other another release; each serves again before the next one stops.
    func change(to features: Features, _ cluster: Cluster) async throws {
      for node in 1...3 {
        await nodes[node]?.stop()
        nodes[node] = nil
        try await start(node, speaking: features)
        try await RollingUpgradeTests.wait(cluster) { states in
          states.count == 3 && states.allSatisfy { $0.leader != nil }
            && states.contains {
              $0.id == UInt64(node) && $0.supportedFeatureLevel == UInt64(features.level.rawValue)
            }
        }
      }
    }

    func end() async {
      for node in nodes.values { await node.stop() }
      try? FileManager.default.removeItem(atPath: folder)
    }
  }

  private static func wait(_ cluster: Cluster, until isSo: ([MemberState]) -> Bool) async throws {
    try await eventually({ await cluster.admin.status().compactMap(\.status) }, satisfies: isSo)
  }

  /// Counts up until its task is cancelled; answers how often that was acknowledged, and what was wrong.
  private static func count(
    _ key: String,
    on endpoints: [String]
  ) async -> (count: Int, wrong: String?) {
    do {
      var configuration = ClientConfiguration(endpoints: endpoints)
      configuration.timeout = .seconds(30)
      configuration.quorumTimeout = .seconds(30)
      return try await Cluster.with(configuration) { cluster in
        var count: Int = 0
        while !Task.isCancelled || count <= 20 {
          try? await Task.sleep(for: loadPacing)
          // It is not cancelled in the middle of an addition.
          let sum = try await Task { try await cluster.add(1, to: "\(key)") }.value
          count += 1
          guard sum == count else { return (count, "\(key) is \(sum) after \(count) additions") }
        }
        return (count, nil)
      }
    } catch {
      return (0, "\(error)")
    }
  }

  private static func compact(at endpoint: String) throws -> Reply {
    try WireClient(to: endpoint).once(.compact(.zero))
  }

  // Invariants: K12.
  @Test(.timeLimit(.minutes(3)))
  func releasesAreChangedThereAndBackUnderLoad() async throws {
    let members = try await Members()
    let endpoints = members.endpoints
    let cluster = try Cluster(ClientConfiguration(endpoints: endpoints))
    let counters = (1...scaled(2, full: 4)).map { number in
      Task { await Self.count("counter \(number)", on: endpoints) }
    }
    try await cluster.admin.holdLevel(true)
    try await members.change(to: Self.later, cluster)
    try await Self.wait(cluster) { states in
      states.allSatisfy { $0.isLevelHeld && $0.logLevel == 1 && $0.supportedFeatureLevel == 2 }
    }
    // The leader learns of the last upgrade only from that member's next heartbeat response.
    let held = Failure(.memberUpgradeRequired, bytes: Array("the log's level is held".utf8))
    try await eventually {
      let reply = try Self.compact(at: endpoints[0])
      try #require(reply != .done)
      return reply == .failure(held)
    }
    // The way back is open.
    try await members.change(to: Self.earlier, cluster)
    try await members.change(to: Self.later, cluster)
    try await cluster.admin.holdLevel(false)
    try await Self.wait(cluster) { $0.count == 3 && $0.allSatisfy { $0.logLevel == 2 } }
    #expect(try Self.compact(at: endpoints[0]) == .done)
    for counter in counters {
      counter.cancel()
      let (count, wrong) = await counter.value
      #expect(wrong == nil && count > 20, "\(count) \(wrong ?? "")")
    }
    #expect(await cluster.admin.status().compactMap(\.status).divergent.isEmpty)
    await cluster.close()
    await members.end()
  }
}

import RoostBase
import RoostClient
import RoostNode
import RoostWire
import Foundation
import TestSupport
import Testing

/// Tests rolling upgrades and rollbacks under client load.
@Suite(.realTime, .hangTimeout) struct RollingUpgradeTests {
  /// A release that introduces the `compact` command.
  private static let newRelease = Features(
    level: FeatureLevel(rawValue: 2),
    additions: [.init(kind: 64, level: FeatureLevel(rawValue: 2))]
  )
  /// The previous release, which can't decode `compact`.
  private static let oldRelease = Features(level: .first, additions: newRelease.additions)

  /// Three in-process nodes that can each run a different release.
  private final class Members {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    private var nodes: [Int: ClusterNode] = [:]

    var endpoints: [String] { (1...3).map { "unix:\(directory)/n\($0)" } }

    init() async throws {
      try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
      for node in 1...3 { try await start(node, features: oldRelease) }
    }

    private func start(_ node: Int, features: Features) async throws {
      var configuration = NodeConfiguration(
        id: MemberID(UInt64(node)),
        cluster: 0xC1,
        peers: Dictionary(uniqueKeysWithValues: zip([1, 2, 3], endpoints)),
        dataDirectory: "\(directory)/d\(node)"
      )
      configuration.startMode = .bootstrap
      configuration.limits.segmentBytes = 16 << 20
      configuration.features = features
      nodes[node] = try await ClusterNode(configuration)
    }

    /// Restarts each member with `features`, waiting for it to rejoin before stopping the next.
    func rollingRestart(with features: Features, _ cluster: ClusterClient) async throws {
      for node in 1...3 {
        await nodes[node]?.stop()
        nodes[node] = nil
        try await start(node, features: features)
        try await RollingUpgradeTests.wait(cluster) { states in
          states.count == 3 && states.allSatisfy { $0.leader != nil }
            && states.contains {
              $0.id.rawValue == UInt64(node)
                && $0.supportedFeatureLevel == UInt64(features.level.rawValue)
            }
        }
      }
    }

    func shutDown() async {
      for node in nodes.values { await node.stop() }
      try? FileManager.default.removeItem(atPath: directory)
    }
  }

  private static func wait(
    _ cluster: ClusterClient,
    until condition: ([MemberState]) -> Bool
  ) async throws {
    try await eventually(
      { await cluster.admin.status().compactMap(\.status) },
      satisfies: condition
    )
  }

  /// Increments a counter until the task is cancelled, and returns the number of acknowledged
  /// increments and the first failure, if any.
  private static func runCounter(
    _ key: String,
    on endpoints: [String]
  ) async -> (count: Int, failure: String?) {
    do {
      return try await ClusterClient.with(.patient(endpoints)) { cluster in
        var count: Int = 0
        while !Task.isCancelled || count <= 20 {
          try? await Task.sleep(for: loadPacing)
          // Use an unstructured task so that cancellation can't interrupt an increment.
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
    try WireClient(to: endpoint).runOneShot(.compact(.zero))
  }

  // Invariants: K12.
  @Test(.slow) func upgradesAndRollsBackUnderLoad() async throws {
    let members = try await Members()
    let endpoints = members.endpoints
    let cluster = try ClusterClient(.patient(endpoints))
    let counters = (1...scaled(2, full: 4)).map { index in
      Task { await Self.runCounter("counter \(index)", on: endpoints) }
    }
    try await cluster.admin.holdUpgrade()
    try await members.rollingRestart(with: Self.newRelease, cluster)
    try await Self.wait(cluster) { states in
      states.allSatisfy {
        $0.isFeatureLevelHeld && $0.featureLevel == 1 && $0.supportedFeatureLevel == 2
      }
    }
    // The leader learns of the last upgrade only from that member's next heartbeat response.
    let levelHeldFailure = Failure(
      .memberUpgradeRequired,
      bytes: Array("the feature level is held".utf8)
    )
    try await eventually {
      let reply = try Self.compact(at: endpoints[0])
      try #require(reply != .done)
      return reply == .failure(levelHeldFailure)
    }
    // Rollback is still possible while the feature level is held.
    try await members.rollingRestart(with: Self.oldRelease, cluster)
    try await members.rollingRestart(with: Self.newRelease, cluster)
    try await cluster.admin.finishUpgrade()
    try await Self.wait(cluster) { $0.count == 3 && $0.allSatisfy { $0.featureLevel == 2 } }
    #expect(try Self.compact(at: endpoints[0]) == .done)
    for counter in counters {
      counter.cancel()
      let (count, failure) = await counter.value
      #expect(failure == nil && count > 20, "\(count) \(failure ?? "")")
    }
    #expect(await cluster.admin.status().compactMap(\.status).divergent.isEmpty)
    await cluster.close()
    await members.shutDown()
  }
}

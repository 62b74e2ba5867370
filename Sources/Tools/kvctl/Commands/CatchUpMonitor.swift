import RoostBase
import RoostClient
import RoostReports
import RoostWire

/// Follows the nodes of a membership change, and shows their progress on a terminal.
actor CatchUpMonitor {
  /// How far one node has come.
  struct Progress {
    /// The bytes of snapshots that the node has received since it started.
    private(set) var snapshotByteCount: UInt64 = 0
    /// The smallest lag in entries since the node last received a part of a snapshot.
    private var minLag = UInt64.max

    /// Records an observation, and returns whether the node has advanced.
    ///
    /// Appending entries isn't enough, because a node that trails a busy leader does so forever.
    mutating func record(snapshotByteCount byteCount: UInt64?, lag: UInt64) -> Bool {
      let didAdvance = byteCount ?? 0 > snapshotByteCount || lag < minLag
      snapshotByteCount = byteCount ?? snapshotByteCount
      if didAdvance { minLag = lag }
      return didAdvance
    }
  }

  private static let pollInterval = Duration.milliseconds(600)
  private static let statusTimeout = Duration.seconds(2)

  /// The time at which a node last advanced, or `nil` if none has or all are being removed.
  private(set) var advancedAt: ClientClock.Instant?
  private let ids: [NodeID]
  private let target: Target
  private let cluster: ClusterClient
  private var progress: [NodeID: Progress] = [:]

  init(_ ids: [NodeID], in target: Target, _ cluster: ClusterClient) {
    self.ids = ids
    self.target = target
    self.cluster = cluster
  }

  /// Polls the cluster until the task is canceled.
  func run() async {
    let line = ProgressLine()
    defer { line.clear() }
    while (try? await Task.sleep(for: Self.pollInterval)) != nil {
      guard let status = await cluster.status(within: Self.statusTimeout).status,
        let leader = status.leader
      else { continue }
      var texts: [String] = []
      for member in leader.members where ids.contains(member.id) && member.targetRole != .removed {
        texts.append(await observe(member, status[member.id], lastIndex: leader.lastIndex))
      }
      // Repeating the change would undo another operator's removal.
      if texts.isEmpty { advancedAt = nil }
      if !Task.isCancelled { line.show(texts.joined(separator: "; ")) }
    }
  }

  /// Records a member's progress, and returns a description of it.
  private func observe(
    _ member: MemberSummary,
    _ relayedStatus: NodeStatus?,
    lastIndex: LogIndex
  ) async -> String {
    let status = if let relayedStatus { relayedStatus } else { await askDirectly(member) }
    let matched = member.matchIndex.rawValue
    let total = lastIndex.rawValue
    var node = progress[member.id] ?? Progress()
    if node.record(snapshotByteCount: status?[.snapshotBytes], lag: total - min(total, matched)) {
      advancedAt = cluster.clock.now
    }
    progress[member.id] = node
    if matched == 0, node.snapshotByteCount > 0 {
      let size = HumanFormat.bytes(node.snapshotByteCount)
      return "node \(member.id) has received \(size) of a snapshot"
    }
    let share = "\(HumanFormat.count(matched)) of \(HumanFormat.count(total))"
    return "node \(member.id) has \(share) entries"
  }

  /// Returns a member's status, which the leader misses while its query waits behind a snapshot.
  private func askDirectly(_ member: MemberSummary) async -> NodeStatus? {
    let configuration = target.with { $0.endpoints = [member.address] }.configuration
    return try? await ClusterClient.with(configuration) {
      await $0.status(within: Self.statusTimeout).status?[member.id]
    }
  }
}

import RoostBase
import RoostWire

/// Combines the node statuses from several endpoints into one status per member ID.
///
/// An ID doesn't identify a node: a replaced node may still be running, and the endpoints may even
/// belong to separate clusters.
struct StatusMerger {
  private struct Report {
    let node: NodeStatus
    /// The endpoint at which the node responded, or `nil` if a peer relayed its status.
    let endpoint: String?
  }

  private var reports: [Report] = []

  /// Adds a status, where `endpoint` is `nil` if a peer relayed it.
  mutating func add(_ node: NodeStatus, from endpoint: String?) {
    reports.append(Report(node: node, endpoint: endpoint))
  }

  /// The merged status, or `nil` if no node responded.
  var status: ClusterStatus? {
    guard let first = reports.first else { return nil }
    let newest = reports.map(\.node).filter { !$0.members.isEmpty }
      .max { ($0[.membershipVersion], $0.term) < ($1[.membershipVersion], $1.term) }
    var best: [NodeID: (node: NodeStatus, rank: Int)] = [:]
    for report in reports {
      let id = report.node.node
      let member = newest?.members.first { $0.id == id }
      if let member, report.node != newest, Self.isFormerMachine(report, of: member) { continue }
      let rank = Self.rank(report, as: member)
      if rank > best[id]?.rank ?? -1 { best[id] = (report.node, rank) }
    }
    let nodes = best.values.map { $0.node }
    let candidates = reports.filter { best[$0.node.node] != nil }
    // If the leader's status is late, any endpoint can show that there is a leader.
    let witness = candidates.first {
      $0.endpoint != nil && ClusterStatus(responder: $0.node.node, nodes: nodes).leaderID != nil
    }
    return ClusterStatus(responder: (witness ?? candidates.first ?? first).node.node, nodes: nodes)
  }

  /// A description of the separate clusters that the statuses come from, if there are several.
  var conflict: String? {
    let groups = Dictionary(grouping: reports.filter { !$0.node.members.isEmpty }) {
      [$0.node.cluster.rawValue, $0.node[.clusterIdentity]]
    }
    guard groups.count > 1 else { return nil }
    let sentences = groups.values.map { group in
      let names = Set(group.map { Self.describe($0.node) }).sorted()
      let node = group.map(\.node).max { $0.lastIndex < $1.lastIndex } ?? NodeStatus()
      // Without a leader, a node may not have applied its log, so it would seem to have no keys.
      let keys = node.leader == .zero ? "no leader" : "\(node[.keys]) keys"
      return """
        Identity \(ClusterIdentity(node[.clusterIdentity])) (cluster \(node.cluster), \
        \(node.lastIndex) log entries, \(keys)): \(names.joined(separator: ", ")).
        """
    }
    return "The nodes belong to different clusters. " + sentences.sorted().joined(separator: " ")
  }

  /// Returns whether a report comes from a replaced node at an address that the member has left.
  private static func isFormerMachine(_ report: Report, of member: MemberSummary) -> Bool {
    guard let endpoint = report.endpoint, endpoint != member.address else { return false }
    return !report.node.members.isEmpty && report.node[.incarnation] != member.incarnation
  }

  /// Returns a number that is higher for a report that represents the member better.
  ///
  /// Other things being equal, a node's own report is more recent than one relayed by a peer.
  private static func rank(_ report: Report, as member: MemberSummary?) -> Int {
    let criteria = [
      report.node[.incarnation] == member?.incarnation,
      report.node.fault != .replacedData,
      report.endpoint != nil && report.endpoint == member?.address,
      report.endpoint != nil,
    ]
    return criteria.reduce(0) { $0 * 2 + ($1 ? 1 : 0) }
  }

  private static func describe(_ status: NodeStatus) -> String {
    let address = status.members.first { $0.id == status.node }?.address
    return "node \(status.node)" + (address.map { " at \($0)" } ?? "")
  }
}

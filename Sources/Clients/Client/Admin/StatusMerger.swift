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
    let responder = reports.first { best[$0.node.node] != nil } ?? first
    return ClusterStatus(responder: responder.node.node, nodes: best.values.map { $0.node })
  }

  /// A sentence that describes how the statuses come from separate clusters, if they do.
  var conflict: String? {
    let nodes = reports.map(\.node).filter { !$0.members.isEmpty }
    if let first = nodes.first, let other = nodes.first(where: { $0.cluster != first.cluster }) {
      return """
        The endpoints belong to different clusters: node \(first.node) has cluster ID \
        \(first.cluster), and node \(other.node) has \(other.cluster).
        """
    }
    // A node that bootstrapped alone may learn that it was replaced before it elects itself.
    let leaders = nodes.filter { $0.role == .leader || $0.members.map(\.id) == [$0.node] }
    for leader in leaders {
      guard let other = leaders.first(where: { Self.areStrangers(leader, $0) }) else { continue }
      return """
        Two separate clusters have the same ID: one is led by \(Self.describe(leader)), and the \
        other by \(Self.describe(other)).
        """
    }
    return nil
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

  /// Returns whether two statuses come from different nodes, neither of which lists the other.
  ///
  /// A node that just restarted masks the incarnations that it relays, so nodes that agree on each
  /// other's addresses also count as acquainted.
  private static func areStrangers(_ first: NodeStatus, _ second: NodeStatus) -> Bool {
    func lists(_ node: NodeStatus, _ other: NodeStatus) -> Bool {
      node.members.contains { $0.id == other.node && $0.incarnation == other[.incarnation] }
    }
    return !lists(first, second) && !lists(second, first)
      && [first.node, second.node].contains {
        address(of: $0, in: first) != address(of: $0, in: second)
      }
  }

  private static func address(of member: NodeID, in status: NodeStatus) -> String? {
    status.members.first { $0.id == member }?.address
  }

  private static func describe(_ leader: NodeStatus) -> String {
    "node \(leader.node) at \(address(of: leader.node, in: leader) ?? "an unknown address")"
  }
}

package import RoostBase
package import RoostWire

/// `/v1/members`: who belongs to the cluster.
package enum MemberList {
  package static func json(_ cluster: ClusterStatus) -> JSON {
    .members(
      ("leader", cluster.leader.map { .number($0.node.rawValue) } ?? .null),
      ("members", .list(cluster.members.map { json($0, cluster) }))
    )
  }

  package static func json(_ member: MemberSummary, _ cluster: ClusterStatus) -> JSON {
    .members(
      ("id", .number(member.id.rawValue)),
      ("address", .text(member.address)),
      ("is", .text(member.isVoter ? "voter" : "learner")),
      ("becomes", .text(word(for: member.goal))),
      ("priority", .number(member.priority)),
      ("answers", .flag(cluster[member.id] != nil))
    )
  }

  package static func word(for goal: MemberGoal) -> String {
    switch goal {
    case .voter: "voter"
    case .learner: "learner"
    case .gone: "gone"
    }
  }
}

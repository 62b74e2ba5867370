package import RoostBase
package import RoostWire

/// The JSON representation of the cluster membership served by `/v1/members`.
package enum MemberList {
  package static func json(_ cluster: ClusterStatus) -> JSON {
    .members(
      ("leader", cluster.leaderID.map { .number($0.rawValue) } ?? .null),
      ("members", .array(cluster.members.map { json($0, cluster) }))
    )
  }

  package static func json(_ member: MemberSummary, _ cluster: ClusterStatus) -> JSON {
    .members(
      ("id", .number(member.id.rawValue)),
      ("address", .string(member.address)),
      ("type", .string(member.isVoter ? "voter" : "learner")),
      ("targetType", .string(name(for: member.targetRole))),
      ("priority", .number(member.priority)),
      ("reachable", .bool(cluster[member.id] != nil || cluster.isLate(member)))
    )
  }

  package static func name(for role: MemberTargetRole) -> String {
    switch role {
    case .voter: "voter"
    case .learner: "learner"
    case .removed: "removed"
    }
  }
}

import RoostBase
import RoostRaft

/// Produces one log line per committed membership version.
struct MembershipReporter: Sendable {
  private var reportedVersion: UInt64 = 0

  /// Returns the line to log, or `nil` if this version was already reported.
  mutating func report(_ membership: Membership, isNonMember: Bool, wasRemoved: Bool) -> LogLine? {
    guard membership.version != reportedVersion else { return nil }
    reportedVersion = membership.version
    guard isNonMember else {
      let names = membership.members.map {
        "\($0.id)\($0.targetRole == .learner ? " (learner)" : "")"
      }
      return LogLine(severity: .info, text: "cluster members: \(names.joined(separator: ", "))")
    }
    guard wasRemoved else {
      // A joining node replays memberships from before the entry that adds it.
      return LogLine(
        severity: .info,
        text: "this node is not a cluster member yet; if it was removed, stop it"
      )
    }
    return LogLine(
      severity: .warning,
      text: "this node was removed from the cluster and should be stopped"
    )
  }
}

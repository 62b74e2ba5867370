import RoostBase
import RoostRaft

/// Produces one log line per committed membership version.
struct MembershipReporter: Sendable {
  private var hasBeenMember: Bool
  private var reportedVersion: UInt64 = 0

  init(isMember: Bool) { hasBeenMember = isMember }

  /// Returns the line to log, or `nil` if this version was already reported.
  mutating func report(_ membership: Membership, isNonMember: Bool) -> LogLine? {
    guard membership.version != reportedVersion else { return nil }
    reportedVersion = membership.version
    guard isNonMember else {
      hasBeenMember = true
      let names = membership.members.map { "\($0.id)\($0.goal == .learner ? " (learns)" : "")" }
      return LogLine(severity: .info, text: "the members are \(names.joined(separator: ", "))")
    }
    guard hasBeenMember else {
      // A joining node replays memberships from before the entry that adds it.
      return LogLine(
        severity: .info,
        text: "is no member of the cluster as yet; if it was removed, end it"
      )
    }
    return LogLine(
      severity: .warning,
      text: "this node is no member of the cluster any more and takes no part: end it"
    )
  }
}

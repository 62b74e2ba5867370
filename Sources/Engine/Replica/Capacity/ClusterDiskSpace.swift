import RoostBase
import RoostRaft
import RoostWire

/// A leader's view of the cluster's disk space, and the timing of its attempts to free some.
struct ClusterDiskSpace: Sendable {
  private static let reviewInterval = Duration.milliseconds(500)
  /// The interval between attempts to transfer leadership.
  private static let transferInterval = Duration.seconds(3)

  /// The highest level that a quorum has, or `available` on other nodes.
  private(set) var quorumLevel = DiskSpaceLevel.available
  private(set) var isAnyMemberShort = false
  /// Whether a member is short of space, or was when the current compaction started.
  private(set) var isFreeingSpace = false
  /// The time since which too few members have had the space to commit, if they still don't.
  private var exhaustedSince: Instant?
  private var nextReview = Instant(nanoseconds: 0)
  /// The revision at the last review, which up-to-date watches have passed by the next one.
  private var reviewedRevision = Revision.zero
  /// The time to hand over leadership, or `nil` unless a quorum has more space than this leader.
  private var nextTransfer: Instant?

  /// Reads the members' reports, and returns a message if writes have just stopped or resumed.
  mutating func update(from consensus: Consensus, isCompacting: Bool, now: Instant) -> String? {
    let wasAvailable = quorumLevel == .available
    isAnyMemberShort = consensus.isAnyMemberPenalized
    quorumLevel = isAnyMemberShort ? Self.quorumLevel(in: consensus, now: now) : .available
    isFreeingSpace = isAnyMemberShort || isFreeingSpace && isCompacting
    exhaustedSince = quorumLevel == .exhausted ? exhaustedSince ?? now : nil
    if !isAnyMemberShort { nextTransfer = nil }
    guard consensus.isLeader, wasAvailable != (quorumLevel == .available) else { return nil }
    return wasAvailable
      ? "too few members have free disk space; rejecting writes that add data"
      : "enough members have free disk space again; resuming writes"
  }

  /// Returns the highest level that a quorum has.
  ///
  /// An unreachable member can't help to commit, so it counts as having the lowest level among the
  /// reachable voters.
  private static func quorumLevel(in consensus: Consensus, now: Instant) -> DiskSpaceLevel {
    let membership = consensus.membership
    var levels: [NodeID: DiskSpaceLevel] = [:]
    for (member, report) in consensus.reports where membership.isVoter(member.id) {
      guard member.id == consensus.id || consensus.isAlive(member.id, now) else { continue }
      levels[member.id] = report?.diskSpace ?? .available
    }
    let lowest = levels.values.min() ?? .available
    let candidates: [DiskSpaceLevel] = [.available, .low, .critical]
    return candidates.first { level in membership.hasQuorum { levels[$0] ?? lowest >= level } }
      ?? .exhausted
  }

  func hasBeenExhausted(for duration: Duration, now: Instant) -> Bool {
    exhaustedSince.map { now >= $0.advanced(by: duration) } ?? false
  }

  /// Returns whether a leader with the given level should hand over to a member with more space.
  ///
  /// Disks of equal size run low at almost the same time. A leader at the `low` level therefore
  /// first waits to see whether the others run low too, which would make a transfer pointless.
  mutating func isTransferDue(at level: DiskSpaceLevel, now: Instant) -> Bool {
    let deadline = nextTransfer ?? now.advanced(by: level == .low ? .seconds(1) : .zero)
    nextTransfer = level < quorumLevel ? deadline : nil
    return level < quorumLevel && now >= deadline
  }

  mutating func didStartTransfer(now: Instant) {
    nextTransfer = now.advanced(by: Self.transferInterval)
  }

  /// Returns the revision to which history may be compacted, or `nil` if no compaction is due.
  mutating func review(at revision: Revision, now: Instant) -> Revision? {
    guard now >= nextReview else { return nil }
    nextReview = now.advanced(by: Self.reviewInterval)
    defer { reviewedRevision = revision }
    return quorumLevel == .available ? nil : reviewedRevision
  }
}

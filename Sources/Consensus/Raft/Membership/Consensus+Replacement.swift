package import RoostBase

// Replacing a member's incarnation while keeping its ID.
//
// One entry removes the old incarnation and adds the new one as a nonvoter, which is then promoted
// through the usual phases. The entry takes away at most one voter, so the quorums before and after
// it overlap and it needs no joint phase (thesis §4.1). Because it is a single entry, a new leader
// either continues the replacement or finds the membership unchanged.
//
// Votes are recorded and addressed by ID, so two incarnations must never both be able to win a
// term:
//
// 1. The new incarnation receives no entries until the replacement is committed, so it can only
//    campaign in later terms.
// 2. By then, the old incarnation can't win without the entry (Raft §5.4.1), and it doesn't
//    campaign if it has the entry.

extension Consensus {
  /// The latest membership that this node knows to be committed.
  package var committedMembership: Membership {
    memberships[possibleMemberships.startIndex].membership
  }

  /// Whether the latest membership lists another incarnation under this node's ID.
  package var isDisplaced: Bool { membership[id].map { $0.incarnation != incarnation } ?? false }

  /// Returns the incarnation that may receive the log under an ID, or `nil` if there is none.
  ///
  /// A new incarnation qualifies once the entry that adds it is committed. A voter always
  /// qualifies, because it was either promoted after that or is an initial member.
  package func admittedIncarnation(of member: NodeID) -> Incarnation? {
    (membership.isVoter(member) ? membership : committedMembership)[member]?.incarnation
  }

  /// Starts replacing a member with a new incarnation, which inherits its target role and priority.
  ///
  /// - Parameters:
  ///   - member: The ID of the member, which must not be this leader.
  ///   - incarnation: The incarnation of the node that takes the member's place.
  ///   - contact: The node's addresses, or an empty array if they are unchanged.
  ///   - now: The current time.
  ///   - effects: The effects to append to.
  /// - Throws: ``MembershipChangeError`` if the replacement can't be started.
  package mutating func replace(
    _ member: NodeID,
    with incarnation: Incarnation,
    contact: [UInt8] = [],
    now: Instant,
    into effects: inout Effects
  ) throws(MembershipChangeError) {
    try checkCanChangeMembership()
    var members = membership.members
    guard let index = members.firstIndex(where: { $0.id == member && $0.targetRole != .removed })
    else { throw .invalidMembership("member \(member) not found") }
    guard members[index].incarnation != incarnation else { throw .nothingToChange }
    guard member != id else {
      throw .invalidMembership("member \(member) is the leader; transfer leadership first")
    }
    members[index].incarnation = incarnation
    members[index].isCurrentVoter = false
    if !contact.isEmpty { members[index].contact = contact }
    let next = Membership(
      version: membership.version &+ 1,
      phase: Membership.initialPhase(for: members),
      members: members
    )
    // The remaining voters must be able to commit the entry by themselves.
    guard next.hasQuorum(where: { isAlive($0, now) }) else { throw missingQuorumError(now) }
    defer { endInput(now: now, into: &effects) }
    propose(next, now: now, into: &effects)
  }

  /// Returns whether a peer is a new incarnation whose replacement entry isn't committed yet.
  func isReplacementPending(_ progress: Progress) -> Bool {
    admittedIncarnation(of: progress.id).map { $0 != progress.incarnation } ?? false
  }
}

package import RoostBase
package import RoostRaft
package import RoostWire

/// A node's claim to a member ID that belongs to another incarnation.
package struct MemberClaim: Equatable, Sendable {
  let incarnation: Incarnation
  /// Whether the node has no membership, as opposed to the data of a replaced incarnation.
  let isEmpty: Bool
  /// Whether the node has proved that it runs at the member's address.
  let isAuthenticated: Bool

  package init(_ incarnation: Incarnation, isEmpty: Bool, isAuthenticated: Bool) {
    self.incarnation = incarnation
    self.isEmpty = isEmpty
    self.isAuthenticated = isAuthenticated
  }
}

/// The volatile state of member replacement, which every node relearns from its peers.
struct ReplacementState: Sendable {
  struct ObservedClaim: Sendable {
    let claim: MemberClaim
    /// The start of the period in which the claim has qualified for automatic replacement.
    var eligibleSince: Instant
    var expiresAt: Instant
  }

  /// The latest claim to each member's ID.
  var claims: [NodeID: ObservedClaim] = [:]
  /// The version of a peer's committed membership in which this node has been replaced, if any.
  var replacedAtVersion: UInt64?
  var automaticDelay: Duration?
}

/// Replacement of members that lost their data.
extension Replica {
  /// The time for which an empty node must wait before this leader replaces its member, or `nil` if
  /// only an admin can replace members.
  package var autoReplaceDelay: Duration? {
    get { replacement.automaticDelay }
    set { replacement.automaticDelay = newValue }
  }

  /// Whether a peer has reported that this node's incarnation was replaced.
  ///
  /// The report applies until this node's own log has a later membership.
  package var isReplaced: Bool {
    guard let version = replacement.replacedAtVersion else { return false }
    return consensus.membership.version <= version
  }

  /// Handles a peer's report of the incarnation that it accepts for this node's ID.
  ///
  /// `version` is the version of the peer's committed membership. A report from before this node's
  /// own membership is ignored, because the peer may not know about this incarnation yet.
  package mutating func handleListing(of incarnation: Incarnation, atVersion version: UInt64) {
    guard incarnation != .zero, incarnation != consensus.incarnation, consensus.isMember,
      version >= consensus.membership.version
    else { return }
    replacement.replacedAtVersion = version
  }

  /// Records that a node is running under a member's ID, which it must repeat periodically.
  package mutating func recordClaim(_ claim: MemberClaim, to member: NodeID, now: Instant) {
    guard let listed = consensus.membership[member], listed.incarnation != claim.incarnation,
      claim.incarnation != .zero
    else { return }
    let previous = activeClaim(to: member, now: now) == claim ? replacement.claims[member] : nil
    replacement.claims[member] = ReplacementState.ObservedClaim(
      claim: claim,
      eligibleSince: previous?.eligibleSince ?? now,
      expiresAt: now.advanced(by: max(.seconds(1), consensus.settings.electionTimeout.upperBound))
    )
  }

  /// Returns the claim to a member's ID, or `nil` if there is none or it has expired or succeeded.
  func activeClaim(to member: NodeID, now: Instant) -> MemberClaim? {
    guard let observed = replacement.claims[member], now < observed.expiresAt,
      let listed = consensus.membership[member], listed.incarnation != observed.claim.incarnation
    else { return nil }
    return observed.claim
  }

  /// Starts a replacement unless it is in progress or complete, and returns the resulting member.
  @discardableResult
  package mutating func beginReplacement(
    _ request: MemberReplacement,
    now: Instant
  ) throws(Failure) -> MemberUpdate {
    guard let member = consensus.membership[request.id], member.targetRole != .removed else {
      throw Self.refusal("member \(request.id) not found")
    }
    let incarnation = try successor(of: member, requested: request.incarnation, now: now)
    if incarnation != member.incarnation {
      try replace(member.id, with: incarnation, contact: request.address, now: now)
    }
    let role = MemberTargetRole(member.targetRole)
    return MemberUpdate(member.id, role, incarnation: incarnation.rawValue)
  }

  /// Returns the incarnation that a member should have, which may be its current one.
  private func successor(
    of member: Member,
    requested: UInt64,
    now: Instant
  ) throws(Failure) -> Incarnation {
    let claim = activeClaim(to: member.id, now: now)
    let isAlive = consensus.isAlive(member.id, now)
    if let claim, !claim.isEmpty,
      requested == 0 ? !isAlive : requested == claim.incarnation.rawValue
    {
      throw Self.refusal(
        "node \(member.id) \(MemberFault.replacedData.summary); keep it, and run kvctl doctor"
      )
    }
    guard requested == 0 else { return Incarnation(requested) }
    switch (claim, isAlive) {
    case (let claim?, false): return claim.incarnation
    case (let claim?, true) where claim.isEmpty:
      throw Self.refusal("two nodes are running with ID \(member.id); stop one of them")
    case (_, true): return member.incarnation
    case (nil, false):
      throw Self.refusal(
        "node \(member.id) is not responding; start it with its usual configuration, "
          + "including --bootstrap or --join"
      )
    }
  }

  private static func refusal(_ reason: String) -> Failure {
    Failure(.invalidMembership, bytes: Array(reason.utf8))
  }

  private mutating func replace(
    _ member: NodeID,
    with incarnation: Incarnation,
    contact: [UInt8] = [],
    now: Instant
  ) throws(Failure) {
    try checkCanAddMember()
    do throws(MembershipChangeError) {
      try consensus.replace(
        member,
        with: incarnation,
        contact: contact,
        now: now,
        into: &raftEffects
      )
    } catch {
      throw Self.failure(for: error)
    }
  }

  /// Discards expired claims, and replaces each member whose claim has qualified for long enough.
  ///
  /// The delay restarts whenever the old incarnation responds, another node claims the ID, or this
  /// node stops leading a healthy quorum.
  mutating func reviewClaims(now: Instant) {
    guard !replacement.claims.isEmpty else { return }
    for member in replacement.claims.keys.sorted() {
      guard let claim = activeClaim(to: member, now: now) else {
        replacement.claims[member] = nil
        continue
      }
      guard let delay = autoReplaceDelay, claim.isEmpty, claim.isAuthenticated,
        consensus.isEstablished, !consensus.isAlive(member, now),
        consensus.membership.hasQuorum(where: { fault(of: $0, now: now) == nil })
      else {
        replacement.claims[member]?.eligibleSince = now
        continue
      }
      // If another change is in progress, a later turn tries again.
      guard let since = replacement.claims[member]?.eligibleSince, now >= since.advanced(by: delay),
        (try? replace(member, with: claim.incarnation, now: now)) != nil
      else { continue }
      pendingWarnings.append("member \(member) lost its data; replacing it automatically")
    }
  }
}

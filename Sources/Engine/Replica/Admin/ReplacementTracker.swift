import RoostBase
package import RoostRaft
import RoostWire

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
struct ReplacementTracker: Sendable {
  private struct ObservedClaim: Sendable {
    let claim: MemberClaim
    /// The start of the period in which the claim has qualified for automatic replacement.
    var eligibleSince: Instant
    var expiresAt: Instant
  }

  /// The time for which an empty node must wait before this leader replaces its member, or `nil` if
  /// only an admin can replace members.
  var automaticDelay: Duration?
  /// The latest claim to each member's ID.
  private var claims: [NodeID: ObservedClaim] = [:]
  /// The version of a peer's committed membership in which this node has been replaced, if any.
  private(set) var replacedAtVersion: UInt64?

  var hasClaims: Bool { !claims.isEmpty }

  /// Handles a peer's report of the incarnation that it accepts for this node's ID.
  ///
  /// `version` is the version of the peer's committed membership. A report from before this node's
  /// own membership is ignored, because the peer may not know about this incarnation yet.
  mutating func handleListing(
    of incarnation: Incarnation,
    atVersion version: UInt64,
    in consensus: Consensus
  ) {
    guard incarnation != .zero, incarnation != consensus.incarnation, consensus.isMember,
      version >= consensus.membership.version
    else { return }
    replacedAtVersion = version
  }

  mutating func record(_ claim: MemberClaim, to id: NodeID, in consensus: Consensus, now: Instant) {
    guard let listed = consensus.membership[id], listed.incarnation != claim.incarnation,
      claim.incarnation != .zero
    else { return }
    let previous = activeClaim(to: listed, now: now) == claim ? claims[id] : nil
    claims[id] = ObservedClaim(
      claim: claim,
      eligibleSince: previous?.eligibleSince ?? now,
      expiresAt: now.advanced(by: max(.seconds(1), consensus.settings.electionTimeout.upperBound))
    )
  }

  /// Returns the claim to a member's ID, or `nil` if there is none or it has expired or succeeded.
  func activeClaim(to member: Member?, now: Instant) -> MemberClaim? {
    guard let member, let observed = claims[member.id], now < observed.expiresAt,
      member.incarnation != observed.claim.incarnation
    else { return nil }
    return observed.claim
  }

  /// Returns the incarnation that a member should have, which may be its current one.
  func successor(
    of member: Member,
    requested: UInt64,
    isAlive: Bool,
    now: Instant
  ) throws(Failure) -> Incarnation {
    let claim = activeClaim(to: member, now: now)
    if let claim, !claim.isEmpty,
      requested == 0 ? !isAlive : requested == claim.incarnation.rawValue
    {
      throw Failure.invalidMembership(
        "node \(member.id) \(MemberFault.replacedData.summary); restart it with an empty one"
      )
    }
    guard requested == 0 else { return Incarnation(requested) }
    switch (claim, isAlive) {
    case (let claim?, false): return claim.incarnation
    case (let claim?, true) where claim.isEmpty:
      throw Failure.invalidMembership(
        "two nodes are running with ID \(member.id); stop one of them"
      )
    case (_, true): return member.incarnation
    case (nil, false):
      throw Failure.invalidMembership(
        "node \(member.id) is not responding; start it with its usual configuration"
      )
    }
  }

  /// Discards expired claims, and returns those that have qualified for long enough to be granted.
  ///
  /// The delay restarts whenever the old incarnation responds, another node claims the ID, or this
  /// node stops leading a healthy quorum.
  mutating func review(
    in consensus: Consensus,
    leadsHealthyQuorum: Bool,
    now: Instant
  ) -> [(member: NodeID, incarnation: Incarnation)] {
    var due: [(NodeID, Incarnation)] = []
    for (id, observed) in claims.sorted(by: { $0.key < $1.key }) {
      guard let claim = activeClaim(to: consensus.membership[id], now: now) else {
        claims[id] = nil
        continue
      }
      guard let automaticDelay, claim.isEmpty, claim.isAuthenticated, leadsHealthyQuorum,
        !consensus.isAlive(id, now)
      else {
        claims[id]?.eligibleSince = now
        continue
      }
      if now >= observed.eligibleSince.advanced(by: automaticDelay) {
        due.append((id, claim.incarnation))
      }
    }
    return due
  }
}

extension Failure {
  static func invalidMembership(_ reason: String) -> Failure {
    Failure(.invalidMembership, bytes: Array(reason.utf8))
  }
}

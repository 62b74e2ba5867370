package import RoostBase
package import RoostRaft
import RoostStore
package import RoostWire

/// An admin request that is waiting for its operation to complete.
struct PendingAdminRequest: Sendable {
  enum Operation: Sendable {
    case members([MemberUpdate])
    /// A leadership transfer to the given member, or to any other member if the ID is 0.
    case leader(NodeID)
    /// A request to hold or release the log's feature level.
    case holdLevel(Bool)
  }

  let waiter: Waiter
  let operation: Operation
}

/// Cluster administration: membership changes, leadership transfers, and feature level holds.
extension Replica {
  static let maxPendingAdminRequests = 256

  /// Handles an admin request, forwarding it to the leader if necessary.
  package mutating func handleAdminRequest(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    if consensus.isLeader || isNonMember {
      performAdminRequest(
        bytes,
        of: client.credential,
        for: .client(client),
        now: now,
        into: &effects
      )
    } else if leader != .zero {
      let timeout = forwardTimeout(forAdminRequest: bytes)
      let deadline = now.advanced(by: timeout)
      let isSlow = timeout > forwardTimeout
      let ticket = forwards.add(client, to: leader, until: deadline, isSlow: isSlow)
      var forward = Forward(
        ticket: ticket,
        isReply: false,
        bytes: client.credential.encoded() + bytes.copied()
      )
      forward.isAdmin = true
      effects.forwards.append(forward)
    } else {
      let timeSinceContact = now.nanoseconds(since: leaderTracker.lastContact)
      respond(.client(client), Failure(.noQuorum, detail: timeSinceContact), into: &effects)
    }
  }

  /// Returns the time after which the reply to a forwarded admin request is considered lost.
  ///
  /// Only a membership change gets longer than a write, because a new member has to catch up.
  private func forwardTimeout(forAdminRequest bytes: borrowing Span<UInt8>) -> Duration {
    var input = bytes.extracting(...)
    switch try? AdminRequest(decoding: &input) {
    case .change?, .replaceMember?: return .seconds(120)
    default: return forwardTimeout
    }
  }

  /// Handles a forwarded admin request, which is prefixed with the caller's credential.
  package mutating func receiveForwardAdmin(
    _ bytes: borrowing Span<UInt8>,
    from ticket: ForwardTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    var request = bytes.extracting(...)
    guard let credential = try? Credential(decoding: &request) else {
      return respond(.member(ticket), Failure(.malformed), into: &effects)
    }
    performAdminRequest(request, of: credential, for: .member(ticket), now: now, into: &effects)
  }

  private mutating func performAdminRequest(
    _ bytes: borrowing Span<UInt8>,
    of credential: Credential,
    for waiter: Waiter,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    scheduleMaintenance()
    // A change that has completed in this turn must be answered before the next one can undo it.
    completeAdminRequests(into: &effects)
    var input = bytes.extracting(...)
    guard let request = try? AdminRequest(decoding: &input), input.isEmpty else {
      return respond(waiter, Failure(.malformed), into: &effects)
    }
    if let rejection { return respond(waiter, Failure(rejection), into: &effects) }
    guard consensus.isLeader else {
      return respond(waiter, Failure(.notLeader, detail: leader.rawValue), into: &effects)
    }
    if let failure = state.authorizationError(of: .administer, by: credential) {
      return respond(waiter, failure, into: &effects)
    }
    guard pendingAdminRequests.count < Self.maxPendingAdminRequests else {
      return respond(waiter, Failure(.busy), into: &effects)
    }
    if auditLevel != .off {
      effects.auditRecords.append(request.auditRecord(by: state.auditActor(for: credential)))
    }
    do throws(Failure) {
      guard let operation = try begin(request, now: now) else {
        return respond(waiter, Reply.done.encoded().span, into: &effects)
      }
      pendingAdminRequests.append(PendingAdminRequest(waiter: waiter, operation: operation))
    } catch {
      respond(waiter, error, into: &effects)
    }
  }

  /// Starts a request and returns the operation to wait for, or `nil` if it has succeeded.
  private mutating func begin(
    _ request: AdminRequest,
    now: Instant
  ) throws(Failure) -> PendingAdminRequest.Operation? {
    switch request {
    case .change(let change):
      try beginMembershipChange(change, now: now)
      return change.repliesImmediately ? nil : .members(change.updates)
    case .transferLeadership(let target, let term):
      guard target != id else { return nil }
      try Self.require(term.rawValue, toBe: consensus.term.rawValue)
      try beginTransfer(to: target, now: now)
      return .leader(target)
    case .holdLevel(let isHeld, let index):
      guard !proposals.hasLevelChange(after: applied) else { throw Failure(.busy) }
      guard state.isLevelHeld != isHeld else { return nil }
      guard index == .zero || index >= lastHoldChange && index <= consensus.lastIndex else {
        throw Failure(.clusterStateChanged, detail: max(applied, lastHoldChange).rawValue)
      }
      guard hasSpaceToCommit else { throw noSpaceFailure }
      guard holdLevel(isHeld, now: now) else { throw Failure(.busy) }
      return .holdLevel(isHeld)
    case .replaceMember(let replacement):
      do {
        return .members([try beginReplacement(replacement, now: now)])
      } catch {
        // If the membership has changed since the request's version, an earlier attempt at this
        // request may have succeeded. Report the change instead of an error that implies otherwise.
        try Self.require(replacement.version, toBe: consensus.membership.version)
        throw error
      }
    }
  }

  /// Throws unless the term or version that a request expects is current, or is 0 to skip the
  /// check.
  private static func require(_ expected: UInt64, toBe current: UInt64) throws(Failure) {
    guard expected == 0 || expected == current else {
      throw Failure(.clusterStateChanged, detail: current)
    }
  }

  // MARK: Membership changes

  /// Starts a membership change, unless the same change is already in progress or complete.
  private mutating func beginMembershipChange(
    _ change: MembershipChange,
    now: Instant
  ) throws(Failure) {
    let membership = consensus.membership
    guard !change.updates.allSatisfy({ membership.isTargeting($0) }) else { return }
    try Self.require(change.version, toBe: membership.version)
    guard hasSpaceToCommit else { throw noSpaceFailure }
    // Giving up on a joining voter must not remove the voter that it was going to replace.
    let isCancellation = change.updates.allSatisfy {
      $0.targetRole != .voter && membership[$0.id]?.targetRole == .voter
        && !membership.isVoter($0.id)
    }
    var members =
      isCancellation
      ? membership.membersCancelingRemovals
      : membership.members.filter { $0.targetRole != .removed }
    for update in change.updates { try Self.applyUpdate(update, in: &members) }
    let version = membership.version
    do throws(MembershipChangeError) {
      try consensus.changeMembership(to: members, ifVersion: version, now: now, into: &raftEffects)
    } catch {
      throw Self.failure(for: error)
    }
  }

  private static func applyUpdate(
    _ update: MemberUpdate,
    in members: inout [Member]
  ) throws(Failure) {
    let index = members.firstIndex { $0.id == update.id }
    guard update.targetRole != .removed else {
      if let index { members.remove(at: index) }
      return
    }
    var member: Member
    if let index {
      member = members[index]
      member.targetRole = TargetRole(update.targetRole)
    } else {
      guard !update.address.isEmpty else {
        throw Failure.invalidMembership("missing address for new member \(update.id)")
      }
      // No node would ever match the member, which would block all later additions.
      guard update.incarnation != 0 else {
        let reason = "missing incarnation for new member \(update.id); add the node by its address"
        throw Failure.invalidMembership(reason)
      }
      member = Member(update.id, targetRole: TargetRole(update.targetRole))
    }
    if update.incarnation != 0 { member.incarnation = Incarnation(update.incarnation) }
    if update.priority != MemberUpdate.unchangedPriority { member.priority = update.priority }
    if !update.address.isEmpty { member.contact = update.address }
    if let index { members[index] = member } else { members.append(member) }
  }

  static func failure(for error: MembershipChangeError) -> Failure {
    switch error {
    case .notLeader(let hint): Failure(.notLeader, detail: hint.rawValue)
    case .transferring(let target): Failure(.notLeader, detail: target.rawValue)
    case .notEstablished: Failure(.busy)
    case .changeInProgress: Failure(.membershipChangeInProgress)
    case .versionMismatch(let current): Failure(.membershipVersionMismatch, detail: current)
    case .wouldLoseQuorum: Failure(.wouldLoseQuorum)
    case .idInUse(let id): Failure(.memberInUse, detail: id.rawValue)
    case .invalidMembership(let reason): Failure.invalidMembership(reason)
    case .nothingToChange: Failure(.membershipChangeInProgress)
    }
  }

  // MARK: Replacing members that lost their data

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

  /// Handles a peer's report of the incarnation that its committed membership has for this node.
  package mutating func handleListing(of incarnation: Incarnation, atVersion version: UInt64) {
    replacement.handleListing(of: incarnation, atVersion: version, in: consensus)
  }

  /// Records that a node is running under a member's ID, which it must repeat periodically.
  package mutating func recordClaim(_ claim: MemberClaim, to member: NodeID, now: Instant) {
    replacement.record(claim, to: member, in: consensus, now: now)
    scheduleMaintenance()
  }

  /// Starts a replacement unless it is in progress or complete, and returns the resulting member.
  @discardableResult
  package mutating func beginReplacement(
    _ request: MemberReplacement,
    now: Instant
  ) throws(Failure) -> MemberUpdate {
    guard let member = consensus.membership[request.id], member.targetRole != .removed else {
      throw Failure.invalidMembership("member \(request.id) not found")
    }
    let incarnation = try replacement.successor(
      of: member,
      requested: request.incarnation,
      isAlive: consensus.isAlive(member.id, now),
      now: now
    )
    if incarnation != member.incarnation {
      try Self.require(request.version, toBe: consensus.membership.version)
      try replace(member.id, with: incarnation, contact: request.address, now: now)
    }
    let role = MemberTargetRole(member.targetRole)
    return MemberUpdate(member.id, role, incarnation: incarnation.rawValue)
  }

  private mutating func replace(
    _ member: NodeID,
    with incarnation: Incarnation,
    contact: [UInt8] = [],
    now: Instant
  ) throws(Failure) {
    guard hasSpaceToCommit else { throw noSpaceFailure }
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

  /// Replaces each member whose claim has qualified for long enough.
  mutating func reviewClaims(now: Instant) {
    guard replacement.hasClaims else { return }
    let isHealthy =
      consensus.isEstablished && consensus.membership.hasQuorum { fault(of: $0, now: now) == nil }
    let due = replacement.review(in: consensus, leadsHealthyQuorum: isHealthy, now: now)
    // If another change is in progress, a later turn tries again.
    for (member, incarnation) in due
    where (try? replace(member, with: incarnation, now: now)) != nil {
      pendingWarnings.append("member \(member) lost its data; replacing it automatically")
    }
  }

  // MARK: Leadership

  private mutating func beginTransfer(to target: NodeID, now: Instant) throws(Failure) {
    let transferee = target == .zero ? nil : target
    do throws(LeadershipTransferError) {
      try consensus.transferLeadership(to: transferee, now: now, into: &raftEffects)
    } catch {
      switch error {
      case .notLeader(let hint): throw Failure(.notLeader, detail: hint.rawValue)
      case .transferring(let other):
        guard target == .zero || other == target else { throw Failure(.busy) }
      case .noTransferTarget:
        let isTooEarly = consensus.awaitsFirstContact(with: transferee, now)
        throw Failure(isTooEarly ? .busy : .noTransferTarget)
      }
    }
  }

  // MARK: Replies

  /// Replies to pending admin requests that have succeeded or can no longer succeed.
  mutating func completeAdminRequests(into effects: inout ReplicaEffects) {
    guard !pendingAdminRequests.isEmpty else { return }
    var remaining: [PendingAdminRequest] = []
    for request in pendingAdminRequests {
      if let reply = reply(to: request.operation) {
        respond(request.waiter, reply.encoded().span, into: &effects)
      } else {
        remaining.append(request)
      }
    }
    pendingAdminRequests = remaining
  }

  private func reply(to operation: PendingAdminRequest.Operation) -> Reply? {
    switch operation {
    case .members(let updates):
      guard consensus.isLeader else { return .failure(Failure(.leadershipLost)) }
      let membership = consensus.membership
      guard consensus.isMembershipCommitted, membership.phase != .joint else { return nil }
      if updates.allSatisfy(membership.hasCompleted) { return .done }
      guard membership.phase == .settled else { return nil }
      return .failure(Failure(.membershipVersionMismatch, detail: membership.version))
    case .leader(let target):
      if consensus.isLeader {
        return consensus.isTransferring ? nil : .failure(Failure(.noTransferTarget))
      }
      guard leader != .zero else { return nil }
      return target == .zero || leader == target
        ? .done : .failure(Failure(.notLeader, detail: leader.rawValue))
    case .holdLevel(let isHeld):
      if state.isLevelHeld == isHeld { return .done }
      return consensus.isLeader ? nil : .failure(Failure(.leadershipLost))
    }
  }

  /// Whether the committed membership excludes this node, because it is joining or was removed or
  /// replaced.
  package var isNonMember: Bool {
    !consensus.isMember && consensus.isMembershipCommitted || isReplaced
  }

  /// Returns whether this node is the leader or has heard from one within the election timeout.
  package func hasActiveLeader(now: Instant) -> Bool {
    if consensus.isLeader { return true }
    let timeout = consensus.settings.electionTimeout.upperBound
    return leader != .zero && now < leaderTracker.lastContact.advanced(by: timeout)
  }
}

extension Membership {
  /// The members, with each voter whose removal is pending staying a voter.
  var membersCancelingRemovals: [Member] {
    var result = members
    for index in result.indices where result[index].targetRole == .removed {
      result[index].targetRole = .voter
    }
    return result
  }

  /// Returns whether `update` is in effect, even if other members are still catching up.
  fileprivate func hasCompleted(_ update: MemberUpdate) -> Bool {
    isTargeting(update) && isVoter(update.id) == (update.targetRole == .voter)
  }

  /// Returns whether `update` is in effect, or will be once the current change completes.
  func isTargeting(_ update: MemberUpdate) -> Bool {
    guard let member = self[update.id], member.targetRole != .removed else {
      return update.targetRole == .removed
    }
    guard member.targetRole == TargetRole(update.targetRole) else { return false }
    guard update.priority == MemberUpdate.unchangedPriority || update.priority == member.priority
    else {
      return false
    }
    guard update.incarnation == 0 || update.incarnation == member.incarnation.rawValue else {
      return false
    }
    return update.address.isEmpty || update.address == member.contact
  }
}

extension TargetRole {
  init(_ goal: MemberTargetRole) {
    self =
      switch goal {
      case .learner: .learner
      case .voter: .voter
      case .removed: .removed
      }
  }
}

extension MemberTargetRole {
  init(_ goal: TargetRole) {
    self =
      switch goal {
      case .learner: .learner
      case .voter: .voter
      case .removed: .removed
      }
  }
}

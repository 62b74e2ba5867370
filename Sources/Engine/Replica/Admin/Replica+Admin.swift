package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Who asked for a change of the members that is not complete, or for a transfer.
struct PendingAdminRequest: Sendable {
  enum Operation: Sendable {
    case members([MemberUpdate])
    /// 0: any other member.
    case leader(NodeID)
    /// Whether the log's feature level is held.
    case heldLevel(Bool)
  }

  let waiter: Waiter
  let operation: Operation
}

/// Requests about the cluster itself: who its members are, and which of them leads.
extension Replica {
  /// How many such requests may wait here.
  static let maxPendingAdminRequests = 256

  /// Takes in an operator's request; a member that does not lead hands it on.
  package mutating func admin(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    if consensus.isLeader || isNonMember {
      perform(bytes, of: client.credential, for: .client(client), now: now, into: &effects)
    } else if leader != .zero {
      let ticket = forwards.add(
        client,
        to: leader,
        until: now.advanced(by: Self.adminForwardTimeout)
      )
      var forward = Forward(
        ticket: ticket,
        isReply: false,
        bytes: client.credential.encoded() + bytes.copied()
      )
      forward.isAdmin = true
      effects.forwards.append(forward)
    } else {
      let quiet = now.nanoseconds(since: leaderTracker.lastContact)
      respond(.client(client), Failure(.noQuorum, detail: quiet), into: &effects)
    }
  }

  /// How long an operator's request that was handed on may take: a new member has to learn the log meanwhile.
  private static let adminForwardTimeout = Duration.seconds(120)

  /// Takes in an operator's request that another member handed on, behind what the operator has shown.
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
    perform(request, of: credential, for: .member(ticket), now: now, into: &effects)
  }

  private mutating func perform(
    _ bytes: borrowing Span<UInt8>,
    of credential: Credential,
    for waiter: Waiter,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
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
    do throws(Failure) {
      switch request {
      case .change(let change):
        try begin(change, now: now)
        if change.repliesImmediately { return replySuccess(waiter, into: &effects) }
        pendingAdminRequests.append(
          PendingAdminRequest(waiter: waiter, operation: .members(change.updates))
        )
      case .transferLeadership(let target):
        guard target != id else { return replySuccess(waiter, into: &effects) }
        try beginTransfer(to: target, now: now)
        pendingAdminRequests.append(PendingAdminRequest(waiter: waiter, operation: .leader(target)))
      case .holdLevel(let isHeld):
        guard state.isLevelHeld != isHeld else { return replySuccess(waiter, into: &effects) }
        guard hasSpaceToCommit else { throw Failure(.diskFull) }
        guard holdLevel(isHeld, now: now) else { throw Failure(.busy) }
        pendingAdminRequests.append(
          PendingAdminRequest(waiter: waiter, operation: .heldLevel(isHeld))
        )
      }
    } catch {
      respond(waiter, error, into: &effects)
    }
  }

  private func replySuccess(_ waiter: Waiter, into effects: inout ReplicaEffects) {
    respond(waiter, Reply.done.encoded().span, into: &effects)
  }

  // MARK: Members

  /// Begins a change, unless it is what is being done or was done already.
  private mutating func begin(_ change: MembershipChange, now: Instant) throws(Failure) {
    let membership = consensus.membership
    guard !change.updates.allSatisfy({ membership.isTargeting($0) }) else { return }
    guard hasSpaceToCommit else { throw Failure(.diskFull) }
    var members = membership.members.filter { $0.goal != .gone }
    for wish in change.updates { try Self.applyUpdate(wish, in: &members) }
    let version = change.version == 0 ? membership.version : change.version
    do throws(MembershipChangeError) {
      try consensus.change(to: members, ifVersion: version, now: now, into: &raftEffects)
    } catch {
      throw Self.failure(for: error)
    }
  }

  private static func applyUpdate(_ wish: MemberUpdate, in members: inout [Member]) throws(Failure)
  {
    let place = members.firstIndex { $0.id == wish.id }
    guard wish.goal != .gone else {
      if let place { members.remove(at: place) }
      return
    }
    var member: Member
    if let place {
      member = members[place]
      member.goal = TargetRole(wish.goal)
    } else {
      guard !wish.address.isEmpty else {
        throw Failure(.invalidMembership, bytes: Array("a new member needs an address".utf8))
      }
      member = Member(wish.id, goal: TargetRole(wish.goal))
    }
    if wish.incarnation != 0 { member.incarnation = Incarnation(wish.incarnation) }
    if wish.priority != MemberUpdate.unchangedPriority { member.priority = wish.priority }
    if !wish.address.isEmpty { member.contact = wish.address }
    if let place { members[place] = member } else { members.append(member) }
  }

  private static func failure(for refusal: MembershipChangeError) -> Failure {
    switch refusal {
    case .notLeader(let hint): Failure(.notLeader, detail: hint.rawValue)
    case .transferring(let target): Failure(.notLeader, detail: target.rawValue)
    case .notEstablished: Failure(.busy)
    case .changeInProgress: Failure(.membershipChangeInProgress)
    case .otherVersion(let current): Failure(.membershipVersionMismatch, detail: current)
    case .wouldLoseQuorum: Failure(.wouldLoseQuorum)
    case .idInUse(let id): Failure(.memberInUse, detail: id.rawValue)
    case .unsound(let reason): Failure(.invalidMembership, bytes: Array(reason.utf8))
    case .nothingToChange: Failure(.membershipChangeInProgress)
    }
  }

  // MARK: Leadership

  private mutating func beginTransfer(to target: NodeID, now: Instant) throws(Failure) {
    do throws(LeadershipTransferError) {
      let transferee = target == .zero ? nil : target
      try consensus.transferLeadership(to: transferee, now: now, into: &raftEffects)
    } catch {
      switch error {
      case .notLeader(let hint): throw Failure(.notLeader, detail: hint.rawValue)
      case .transferring(let other):
        guard target == .zero || other == target else { throw Failure(.busy) }
      case .noTransferTarget: throw Failure(.noTransferTarget)
      }
    }
  }

  // MARK: Answers

  /// Answers those whose wishes have come true, or can't any more.
  mutating func completeAdminRequests(into effects: inout ReplicaEffects) {
    guard !pendingAdminRequests.isEmpty else { return }
    var left: [PendingAdminRequest] = []
    for one in pendingAdminRequests {
      if let reply = reply(to: one.operation) {
        respond(one.waiter, reply.encoded().span, into: &effects)
      } else {
        left.append(one)
      }
    }
    pendingAdminRequests = left
  }

  private func reply(to wish: PendingAdminRequest.Operation) -> Reply? {
    switch wish {
    case .members(let wishes):
      guard consensus.isLeader else { return .failure(Failure(.leadershipLost)) }
      let membership = consensus.membership
      guard membership.phase == .settled, consensus.isMembershipCommitted else { return nil }
      if wishes.allSatisfy({ membership.isTargeting($0) }) { return .done }
      return .failure(Failure(.membershipVersionMismatch, detail: membership.version))
    case .leader(let target):
      if consensus.isLeader {
        return consensus.isTransferring ? nil : .failure(Failure(.noTransferTarget))
      }
      guard leader != .zero else { return nil }
      return target == .zero || leader == target
        ? .done : .failure(Failure(.notLeader, detail: leader.rawValue))
    case .heldLevel(let isHeld):
      if state.isLevelHeld == isHeld { return .done }
      return consensus.isLeader ? nil : .failure(Failure(.leadershipLost))
    }
  }

  /// Whether this node knows that it is no member: it waits to be one, or was removed.
  package var isNonMember: Bool { !consensus.isMember && consensus.isMembershipCommitted }

  /// Whether a leader reigns, as far as this node can know at that moment.
  package func hasActiveLeader(now: Instant) -> Bool {
    if consensus.isLeader { return true }
    let patience = consensus.settings.electionTimeout.upperBound
    return leader != .zero && now < leaderTracker.lastContact.advanced(by: patience)
  }
}

extension Membership {
  /// Whether that is what the member is, or will be once the change under way is done.
  func isTargeting(_ wish: MemberUpdate) -> Bool {
    guard let member = self[wish.id], member.goal != .gone else { return wish.goal == .gone }
    guard member.goal == TargetRole(wish.goal) else { return false }
    guard wish.priority == MemberUpdate.unchangedPriority || wish.priority == member.priority else {
      return false
    }
    guard wish.incarnation == 0 || wish.incarnation == member.incarnation.rawValue else {
      return false
    }
    return wish.address.isEmpty || wish.address == member.contact
  }
}

extension TargetRole {
  init(_ goal: MemberGoal) {
    self =
      switch goal {
      case .learner: .learner
      case .voter: .voter
      case .gone: .gone
      }
  }
}

extension MemberGoal {
  init(_ goal: TargetRole) {
    self =
      switch goal {
      case .learner: .learner
      case .voter: .voter
      case .gone: .gone
      }
  }
}

import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Tests that a retried admin request doesn't undo what happened after its first attempt.
@Suite struct AdminRetryTests {
  enum Kind: CaseIterable {
    case handover, transfer, change, replacement, replacementOfRemovedMember, hold
  }

  private var cluster = ReplicaCluster(5)
  private var lastCorrelationID: UInt64 = 0

  private var leader: Replica? { cluster.replicas.first { $0.consensus.isLeader } }

  /// Everything that an admin request can change.
  private var summary: String? {
    leader.map { "\($0.consensus.term) \($0.consensus.membership) \($0.state.isLevelHeld)" }
  }

  @discardableResult private mutating func send(_ request: AdminRequest) throws -> Reply? {
    lastCorrelationID += 1
    let index = Int(try #require(leader?.id).rawValue) - 1
    return cluster.administer(request, at: index, lastCorrelationID)
  }

  /// Returns a request, and the requests with which another admin then overrules it.
  private func requests(_ kind: Kind) throws -> (first: AdminRequest, later: [AdminRequest]) {
    let leader = try #require(leader)
    let membership = leader.consensus.membership
    let others = membership.members.map(\.id).filter { $0 != leader.id }
    switch kind {
    case .handover, .transfer:
      let target = kind == .handover ? .zero : others[0]
      return (
        .transferLeadership(target, term: leader.consensus.term), [.transferLeadership(others[1])]
      )
    case .change:
      var change = MembershipChange([MemberUpdate(others[0], .learner)])
      change.version = membership.version
      let reversal = MembershipChange([MemberUpdate(others[0], .voter, priority: 0)])
      return (.change(change), [.change(reversal)])
    case .replacement, .replacementOfRemovedMember:
      var replacement = MemberReplacement(others[0], incarnation: 77)
      replacement.version = membership.version
      let next = MemberReplacement(others[0], incarnation: 78)
      let removal = MembershipChange([MemberUpdate(others[0], .removed)])
      let later: AdminRequest = kind == .replacement ? .replaceMember(next) : .change(removal)
      return (.replaceMember(replacement), [later])
    case .hold:
      return (.holdLevel(true, asOf: leader.applied), [.holdLevel(true), .holdLevel(false)])
    }
  }

  @Test(arguments: Kind.allCases, [false, true])
  mutating func retryChangesNothing(kind: Kind, isFirstAttemptDelivered: Bool) throws {
    _ = try cluster.elect()
    cluster.run(for: .milliseconds(500))
    let (request, laterRequests) = try requests(kind)
    if isFirstAttemptDelivered {
      let initial = summary
      let reply = try send(request)
      let changed = summary
      let repeatedReply = try send(request)
      switch request {
      // The replacement waits for a node that doesn't exist.
      case .replaceMember: #expect(reply == nil && repeatedReply == nil)
      case .transferLeadership(.zero, _): #expect(reply == .done && isOutdated(repeatedReply))
      default: #expect(reply == .done && repeatedReply == .done)
      }
      #expect(changed != initial && summary == changed)
    }
    for later in laterRequests { try send(later) }
    let expected = summary
    let reply = try send(request)
    #expect(summary == expected)
    #expect(isOutdated(reply))
  }

  private func isOutdated(_ reply: Reply?) -> Bool {
    if case .failure(let failure) = reply { failure.code == .clusterStateChanged } else { false }
  }
}

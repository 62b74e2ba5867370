import RoostBase
import RoostRaft
import TestSupport
import Testing

/// Tests quorum intersection and membership validation.
@Suite struct MembershipTests {
  /// Decodes a membership with the given old and new voters, or returns `nil` if it's invalid.
  private static func membership(
    _ phase: MembershipPhase,
    old: [Bool],
    new: [Bool]
  ) -> Membership? {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: UInt64(1))
    bytes.append(phase.rawValue)
    let present = old.indices.filter { old[$0] || new[$0] }
    bytes.append(littleEndian: UInt16(present.count))
    for index in present {
      NodeID(UInt64(index) + 1).encode(into: &bytes)
      Incarnation.zero.encode(into: &bytes)
      bytes += [
        1, old[index] ? 1 : 0, new[index] ? TargetRole.voter.rawValue : TargetRole.removed.rawValue,
      ]
      bytes.append(prefixed: [])
    }
    ClusterIdentity.zero.encode(into: &bytes)
    bytes.append(littleEndian: UInt16(0))
    return try? Membership(decodingAll: bytes)
  }

  private static func flags(_ bits: Int) -> [Bool] { (0..<4).map { bits >> $0 & 1 == 1 } }

  private static func isQuorum(_ membership: Membership, _ bits: Int) -> Bool {
    membership.hasQuorum { bits >> Int($0.rawValue - 1) & 1 == 1 }
  }

  @Test func quorumsOfConsecutiveMembershipsIntersect() throws {
    for old in 1..<16 {
      for new in 1..<16 {
        let before = try #require(
          Self.membership(.settled, old: Self.flags(old), new: Self.flags(old))
        )
        let joint = try #require(
          Self.membership(.joint, old: Self.flags(old), new: Self.flags(new))
        )
        let after = try #require(
          Self.membership(.settled, old: Self.flags(new), new: Self.flags(new))
        )
        for quorum in 0..<16 where Self.isQuorum(joint, quorum) {
          for disjointSet in 0..<16 where quorum & disjointSet == 0 {
            #expect(
              !Self.isQuorum(before, disjointSet),
              "\(old) to \(new): \(quorum) and \(disjointSet)"
            )
            #expect(
              !Self.isQuorum(after, disjointSet),
              "\(old) to \(new): \(quorum) and \(disjointSet)"
            )
            #expect(
              !Self.isQuorum(joint, disjointSet),
              "\(old) to \(new): \(quorum) and \(disjointSet)"
            )
          }
        }
      }
    }
  }

  // Invariants: B10.
  @Test func pendingVotersDoNotCountTowardQuorum() throws {
    let membership = try #require(
      Self.membership(.catchingUp, old: Self.flags(0b0011), new: Self.flags(0b1100))
    )
    #expect(Self.isQuorum(membership, 0b0011))
    #expect(!Self.isQuorum(membership, 0b1101))
    #expect(!membership.isVoter(NodeID(3)))
  }

  @Test func emptyMembershipHasNoQuorum() {
    #expect(!Membership.none.hasQuorum { _ in true })
  }

  // Invariants: D11.
  @Test func membershipEncodingRoundTrips() {
    let initialMembers = [
      Member(NodeID(3), incarnation: Incarnation(5), priority: 0, contact: [1, 2]),
      Member(NodeID(1), targetRole: .learner), Member(NodeID(9), priority: 255),
    ]
    let former = Membership(bootstrap: [Member(NodeID(3), contact: [7])])
    let membership = Membership(
      bootstrap: initialMembers,
      identity: ClusterIdentity(11),
      after: former
    )
    #expect(membership.identity == ClusterIdentity(11) && membership.removedContacts == [[7]])
    #expect(membership.members.map(\.id.rawValue) == [1, 3, 9])
    EncodingChecks.expectRoundTrip(membership)
    EncodingChecks.expectBitFlipsChangeValue(membership)
    EncodingChecks.expectRoundTrip(Membership.none)
  }

  @Test func decodingRejectsInvalidMembership() {
    #expect(Self.membership(.settled, old: Self.flags(0b0011), new: Self.flags(0b0111)) == nil)
    #expect(Self.membership(.joint, old: Self.flags(0), new: Self.flags(0b0111)) == nil)
    #expect(Self.membership(.joint, old: Self.flags(0b0111), new: Self.flags(0)) == nil)
    var duplicateIDBytes = Membership(voters: [NodeID(1), NodeID(2)]).encoded()
    duplicateIDBytes.overwrite(at: duplicateIDBytes.count - 33, littleEndian: UInt64(1))
    #expect(throws: WireError.invalid("member order")) {
      try Membership(decodingAll: duplicateIDBytes)
    }
  }

  @Test func trapsOnInvalidBootstrapMembers() async {
    await #expect(processExitsWith: .failure) {
      _ = Membership(bootstrap: [Member(NodeID(1), targetRole: .learner)])
    }
    await #expect(processExitsWith: .failure) { _ = Membership(voters: [NodeID(1), NodeID(1)]) }
    await #expect(processExitsWith: .failure) { _ = Member(.zero) }
  }

  /// A node that lost its entire log to corruption must not bootstrap again.
  @Test func doesNotMistakeLostLogForNewCluster() {
    for previousEnd in [LogPosition.start, LogPosition(term: Term(5), index: LogIndex(251))] {
      let core = Consensus(
        id: NodeID(1),
        settings: RaftConfiguration(),
        initialState: InitialState(
          metadata: SnapshotMetadata(bootstrap: .none),
          entries: [],
          lastPositionBeforeCorruption: previousEnd
        ),
        random: SplitMix64(seed: 1),
        now: Instant(nanoseconds: 1)
      )
      #expect(core.isNewCluster == (previousEnd == .start))
    }
  }

  @Test func trapsWhenDriverViolatesContract() async {
    await #expect(processExitsWith: .failure) {
      // Completing a write that was never requested.
      var node = NodeHarness()
      node.core.didPersist(through: WriteTicket(1), now: node.now, into: &node.effects)
    }
    await #expect(processExitsWith: .failure) {
      // A gap between the snapshot and the log.
      _ = Consensus(
        id: NodeID(1),
        settings: RaftConfiguration(),
        initialState: InitialState(
          metadata: SnapshotMetadata(bootstrap: Membership(voters: [NodeID(1)])),
          entries: NodeHarness.entries([1], after: 4)
        ),
        random: SplitMix64(seed: 1),
        now: Instant(nanoseconds: 1)
      )
    }
    await #expect(processExitsWith: .failure) {
      // Reusing effects that still hold a write from an earlier turn.
      var node = NodeHarness(voters: 1)
      node.core.expireTimer(now: node.now, into: &node.effects)
      let staleEffects = node.effects
      node.sync()
      node.effects = staleEffects
      _ = try? node.core.propose([1], now: node.now, into: &node.effects)
    }
  }
}

@Suite struct RaftConfigurationTests {
  @Test func defaultConfigurationsAreValid() throws {
    try RaftConfiguration().validate()
    try RaftConfiguration.tiny.validate()
  }

  @Test func rejectsInvalidTimeoutsAndLimits() {
    expectError(.electionTooShort) { $0.heartbeatInterval = .milliseconds(101) }
    expectError(.electionRangeTooNarrow) {
      $0.electionTimeout = .milliseconds(300) ... .milliseconds(310)
    }
    expectError(.electionTooLong) { $0.electionTimeout = .seconds(300) ... .seconds(4000) }
    expectError(.invalidCommitNoticeDelay) { $0.commitNoticeDelay = .seconds(1) }
    expectError(.notPositive("heartbeat interval")) { $0.heartbeatInterval = .zero }
    expectError(.notPositive("read round limit")) { $0.readRoundLimit = 0 }
    expectError(.chunkTooLarge) { $0.snapshotChunkByteLimit = 5 << 20 }
  }

  private func expectError(
    _ error: RaftConfigurationError,
    _ change: (inout RaftConfiguration) -> Void
  ) {
    var settings = RaftConfiguration()
    change(&settings)
    #expect(throws: error) { try settings.validate() }
  }
}

import RoostBase
import RoostRaft
import Testing

/// Tests what a membership inherits from its predecessors: the identity and the removed contacts.
@Suite struct MembershipHistoryTests {
  private static let identity = ClusterIdentity(0xA1)
  private var cluster = RaftCluster(voters: 3)

  private static func member(_ id: UInt64, at contact: UInt8) -> Member {
    Member(NodeID(id), contact: [contact])
  }

  /// Starts a cluster that node 1 leads, in which each member's contact is its ID.
  init() {
    let members = (1...3).map { Self.member($0, at: UInt8($0)) }
    let metadata = SnapshotMetadata(
      bootstrap: Membership(bootstrap: members, identity: Self.identity)
    )
    for member in members { cluster.add(member.id, metadata, incarnation: .zero) }
    cluster.expireTimer(NodeID(1))
    cluster.run(for: .milliseconds(100))
  }

  private mutating func change(to members: [Member]) {
    let now = cluster.now(of: NodeID(1))
    cluster.withNode(NodeID(1)) { core, effects in
      let version = core.membership.version
      _ = try? core.changeMembership(to: members, ifVersion: version, now: now, into: &effects)
    }
    cluster.run(for: .seconds(1))
  }

  @Test mutating func recordsRemovedContactsAndInheritsIdentity() {
    change(to: [Self.member(1, at: 1), Self.member(2, at: 20), Self.member(3, at: 3)])
    #expect(cluster[2].membership.removedContacts == [[2]], "after a move")
    let now = cluster.now(of: NodeID(1))
    cluster.add(NodeID(3), SnapshotMetadata(bootstrap: .none), incarnation: Incarnation(7))
    cluster.withNode(NodeID(1)) { core, effects in
      try? core.replace(NodeID(3), with: Incarnation(7), contact: [30], now: now, into: &effects)
    }
    cluster.run(for: .seconds(2))
    #expect(cluster[3].membership.removedContacts == [[2], [3]], "after a replacement")
    change(to: [Self.member(1, at: 1), Self.member(2, at: 20)])
    #expect(cluster[2].membership.removedContacts == [[2], [3], [30]], "after a removal")
    let learner = Member(NodeID(4), targetRole: .learner, contact: [3])
    change(to: [Self.member(1, at: 1), Self.member(2, at: 20), learner])
    #expect(cluster[2].membership.removedContacts == [[2], [30]], "after adding a contact again")

    let memberships = cluster.nodes[1].disk.entries.compactMap(\.membership)
    #expect(Set(memberships.map(\.phase)) == [.settled, .catchingUp, .joint])
    #expect(Set(memberships.map(\.identity)) == [Self.identity] && cluster.violation == nil)
  }

  @Test func keepsOnlyNewestRemovedContacts() throws {
    let contacts = (0..<300).map { Array("host-\($0)".utf8) }
    var membership = Membership.none
    for contact in contacts {
      membership = Membership(bootstrap: [Member(NodeID(1), contact: contact)], after: membership)
    }
    let expected = Array(contacts.dropLast().suffix(Membership.removedContactLimit))
    #expect(try Membership(decodingAll: membership.encoded()).removedContacts == expected)

    var bytes = Array(Membership.none.encoded().dropLast(2))
    bytes.append(littleEndian: UInt16(Membership.removedContactLimit + 1))
    #expect(throws: WireError.invalid("removed contact count")) {
      try Membership(decodingAll: bytes)
    }
  }
}

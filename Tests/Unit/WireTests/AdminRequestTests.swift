import RoostBase
import RoostWire
import TestSupport
import Testing

@Suite struct AdminRequestTests {
  private static let change: MembershipChange = {
    var change = MembershipChange([
      MemberUpdate(NodeID(4), .voter, incarnation: 9, address: Array("127.0.0.1:7404".utf8)),
      MemberUpdate(NodeID(1), .gone),
    ])
    change.version = 3
    return change
  }()

  @Test func adminRequestsRoundTrip() {
    for request in [
      AdminRequest.change(Self.change), .transferLeadership(NodeID(2)), .holdLevel(true),
      .replaceMember(MemberReplacement(NodeID(3), incarnation: 9, address: [1, 2])),
    ] {
      EncodingChecks.expectRoundTrip(request)
      EncodingChecks.expectBitFlipsChangeValue(request)
    }
  }

  @Test func rejectsDuplicateOrEmptyMemberUpdates() {
    var duplicate = Self.change.encoded()
    // Give the second update the same member ID as the first. Each update starts with its ID.
    duplicate[11 + 20 + 0] = 1
    #expect(throws: WireError.self) { try MembershipChange(decodingAll: duplicate) }
    var empty = [UInt8](Self.change.encoded().prefix(9))
    empty += [0, 0]
    #expect(throws: WireError.self) { try MembershipChange(decodingAll: empty) }
    #expect(Self.change.updates.map(\.id) == [NodeID(1), NodeID(4)], "updates must be sorted")
  }
}

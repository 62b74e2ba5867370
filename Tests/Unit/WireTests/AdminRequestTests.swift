import RoostBase
import RoostWire
import TestSupport
import Testing

@Suite struct AdminRequestTests {
  private static let change: MembershipChange = {
    var change = MembershipChange([
      MemberUpdate(NodeID(4), .voter, incarnation: 9, address: Array("127.0.0.1:7404".utf8)),
      MemberUpdate(NodeID(1), .removed),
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

  @Test func initMessagesRoundTrip() {
    var request = InitRequest()
    EncodingChecks.expectRoundTrip(request)
    request.identity = ClusterIdentity(5)
    request.members = [NodeID(4): "d:1", NodeID(2): "b:1"]
    request.backupByteCount = 9
    request.offset = 6
    request.part = [1, 2, 3]
    request.revisionBump = InitRequest.maxRevisionBump
    request.salvages = true
    EncodingChecks.expectRoundTrip(request)
    EncodingChecks.expectBitFlipsChangeValue(request)
    for stage in [InitReply.Stage.blocked, .refused, .receiving, .loading, .creating, .exists] {
      let reply = InitReply(stage, "text", identity: ClusterIdentity(5), offset: 6)
      EncodingChecks.expectRoundTrip(reply)
      EncodingChecks.expectBitFlipsChangeValue(reply)
    }
  }

  @Test func rejectsInvalidInitRequests() {
    var requests = [InitRequest](repeating: InitRequest(), count: 4)
    requests[0].revisionBump = InitRequest.maxRevisionBump + 1
    requests[1].part = [UInt8](repeating: 0, count: InitRequest.maxPartSize + 1)
    requests[2].members = [.zero: "a"]
    for id in 0...InitRequest.maxMemberCount { requests[3].members[NodeID(UInt64(id + 1))] = "a" }
    #expect(requests.compactMap { try? InitRequest(decodingAll: $0.encoded()) }.count == 0)
    #expect((try? InitReply(decodingAll: Failure(.permissionDenied).encoded())) == nil)
  }
}

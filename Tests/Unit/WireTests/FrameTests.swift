import RoostBase
import RoostWire
import TestSupport
import Testing

@Suite struct FrameTests {
  private static func frame(_ body: [UInt8]) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.appendFrame(.request, correlationID: 0x0102_0304_0506_0708) { $0 += body }
    return bytes
  }

  /// Returns the bodies of the complete frames in `bytes`, or `nil` if a frame is invalid.
  private static func bodies(in bytes: [UInt8], limit: Int = 1 << 20) -> [[UInt8]]? {
    var bodies: [[UInt8]] = []
    var input = bytes.span
    do throws(WireError) {
      while let header = try FrameHeader.next(in: &input, bodyLimit: limit) {
        bodies.append(try input.readBytes(header.bodyByteCount))
      }
      return bodies
    } catch {
      return nil
    }
  }

  // Invariants: I1.
  @Test func decodesFramesInOrder() {
    let bytes = Self.frame([]) + Self.frame([1, 2, 3]) + Self.frame([9])
    #expect(Self.bodies(in: bytes) == [[], [1, 2, 3], [9]])
  }

  // Invariants: I1.
  @Test func waitsForRemainderOfPartialFrame() {
    let bytes = Self.frame([1, 2, 3, 4, 5])
    for byteCount in 0..<bytes.count {
      #expect(Self.bodies(in: [UInt8](bytes.prefix(byteCount))) == [])
    }
    #expect(Self.bodies(in: bytes) == [[1, 2, 3, 4, 5]])
  }

  @Test func rejectsSingleBitErrors() {
    let body: [UInt8] = [1, 2, 3, 4, 5, 6, 7]
    EncodingChecks.flipEveryBit(of: Self.frame(body)) { flipped, bitIndex in
      // If the flip increases the length field, the frame looks incomplete. The parser then waits
      // for more bytes instead of reporting an error.
      let bodies = Self.bodies(in: flipped) ?? []
      #expect(bodies.isEmpty, "bit \(bitIndex)")
    }
  }

  // Invariants: I1.
  @Test func rejectsOversizedFrameBeforeBodyArrives() {
    let bytes = Self.frame([UInt8](repeating: 7, count: 100))
    #expect(Self.bodies(in: [UInt8](bytes.prefix(FrameHeader.byteCount)), limit: 99) == nil)
    #expect(Self.bodies(in: bytes, limit: 100)?.count == 1)
  }

  @Test func readsFrameLengthFromPartialHeader() {
    let bytes = Self.frame([1, 2, 3])
    #expect(FrameHeader.totalByteCount(of: bytes.span.extracting(first: 7)) == nil)
    #expect(FrameHeader.totalByteCount(of: bytes.span.extracting(first: 8)) == bytes.count)
  }
}

@Suite struct HelloTests {
  private static let client = Hello(role: .client, cluster: .zero)
  private static let member = Hello(
    role: .member,
    cluster: ClusterID(0xC1),
    sender: NodeID(2),
    receiver: NodeID(3)
  )
  private static let reply = HelloReply(
    result: .accepted,
    cluster: ClusterID(0xC1),
    node: NodeID(3),
    leader: NodeID(1),
    clusterTime: ClusterTime(77)
  )

  @Test func handshakeMessagesRoundTrip() {
    EncodingChecks.expectRoundTrip(Self.client)
    EncodingChecks.expectRoundTrip(Self.member)
    EncodingChecks.expectRoundTrip(Self.reply)
  }

  @Test func rejectsSingleBitErrors() {
    EncodingChecks.expectBitFlipsRejected(Self.member)
    EncodingChecks.expectBitFlipsRejected(Self.reply)
  }

  @Test func identityReplacesClusterIDInMemberHandshake() {
    // The identity equals the cluster ID, so only the flag tells the encodings apart.
    let cluster = ClusterID(0xC1)
    let identity = ClusterIdentity(0xC1)
    let hello = Hello(
      role: .member,
      cluster: cluster,
      identity: identity,
      sender: NodeID(2),
      receiver: NodeID(3)
    )
    let reply = HelloReply(
      result: .otherCluster,
      cluster: cluster,
      identity: identity,
      node: NodeID(3),
      leader: NodeID(1),
      clusterTime: ClusterTime(77)
    )
    #expect(hello.identity == identity && hello.cluster == .zero && hello != Self.member)
    #expect(reply.identity == identity && reply.cluster == .zero)
    #expect(hello.encoded().count == Hello.byteCount)
    #expect(reply.encoded().count == HelloReply.byteCount)
    EncodingChecks.expectRoundTrip(hello)
    EncodingChecks.expectRoundTrip(reply)
    EncodingChecks.expectBitFlipsRejected(hello)
    EncodingChecks.expectBitFlipsRejected(reply)
  }

  @Test func handshakeHasDocumentedSizeAndMagic() {
    #expect(Self.client.encoded().count == Hello.byteCount)
    #expect(Self.reply.encoded().count == HelloReply.byteCount)
    #expect([UInt8](Self.client.encoded().prefix(8)) == [0x89] + Array("ROOST\r\n".utf8))
  }
}

@Suite struct NodeStatusTests {
  @Test func nodeStatusRoundTrips() {
    var status = NodeStatus()
    status.node = NodeID(1)
    status.role = .leader
    status.term = Term(4)
    status.journal = "fdatasync"
    status.members = [
      MemberSummary(id: NodeID(1), isVoter: true, address: "127.0.0.1:1", matchIndex: LogIndex(9)),
      MemberSummary(id: NodeID(2), isVoter: false, address: "", matchIndex: .zero),
    ]
    status.members[1].targetRole = .voter
    status.members[1].incarnation = 77
    status[.incarnation] = 5
    status[.slowReaders] = 1
    status.members[1].nanosecondsSinceContact = 5
    status.members[1].fault = .lagging
    status.durations[.write, default: DurationHistogram()].add(400_000)
    status.version = "1.2.3"
    status.clusterName = "prod"
    status.initialPeers = [InitialPeer(id: NodeID(1), isReachable: true, address: "a:1")]
    status.samples = [NodeSample(), NodeSample()]
    status.historyEvents = [NodeHistoryEvent(.elected, subject: NodeID(1), value: 4)]
    EncodingChecks.expectRoundTrip(status)
    EncodingChecks.expectBitFlipsChangeValue(status)
  }

  // Invariants: H9.
  @Test func toleratesUnknownSectionsAndFields() throws {
    var status = NodeStatus()
    status.fields[60_000] = 1
    var bytes = status.encoded()
    let sectionCountOffset = bytes.count - 1 - (5 + 10) - (5 + 2) - 7 * 5
    #expect(bytes[sectionCountOffset] == 9)
    bytes[sectionCountOffset] = 10
    bytes += [200, 3, 0, 0, 0, 1, 2, 3]
    #expect(try NodeStatus(decodingAll: bytes) == status)
    bytes.removeLast()
    #expect(throws: WireError.self) { try NodeStatus(decodingAll: bytes) }
  }
}

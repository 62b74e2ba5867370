import RoostBase
import RoostRaft
@testable import RoostServer
import RoostWire
import Testing

@Suite struct PeerTransportTests {
  private var peers = PeerTransport(probeTimeout: .milliseconds(600))
  private let member = NodeID(2)
  private let consensus = ConnectionID(token: 0)
  private let bulk = ConnectionID(token: 1)

  init() { peers.setMembers([(member, ["a", "b"])], now: .ms(0)) }

  private mutating func open(_ lane: Link.Lane, on id: ConnectionID) {
    #expect(peers.poll(now: .ms(0)) == [.dial(member, lane)])
    #expect(peers.beginDial(to: member, lane, on: id) == "a")
    #expect(peers.poll(now: .ms(0)) == [])
    #expect(peers.didOpen(id, now: .ms(0)) == lane)
  }

  @Test mutating func bulkTrafficRequiresDedicatedConnection() {
    let inbound = ConnectionID(token: 9)
    peers.didAccept(inbound, from: member)
    #expect(peers.connection(to: member, .consensus) == inbound)
    open(.consensus, on: consensus)
    #expect(peers.connection(to: member, .consensus) == consensus)
    #expect(peers.connection(to: member, .bulk) == nil)
    open(.bulk, on: bulk)
    #expect(peers.connection(to: member, .bulk) == bulk)
    #expect(peers.didLose(bulk, because: nil, now: .ms(1)) == .bulk(member))
  }

  @Test mutating func redialsNextAddressWithBackoffAndWarnsOnce() {
    #expect(peers.beginDial(to: member, .consensus, on: consensus) == "a")
    let first = peers.didLose(consensus, because: "refused", now: .ms(0))
    #expect(
      first == .consensus(retryAt: .ms(50), warning: "no connection to member 2 at a: refused")
    )
    #expect(peers.poll(now: .ms(49)) == [])
    #expect(peers.poll(now: .ms(50)) == [.dial(member, .consensus)])
    #expect(peers.beginDial(to: member, .consensus, on: consensus) == "b")
    let second = peers.didLose(consensus, because: "refused", now: .ms(50))
    #expect(second == .consensus(retryAt: .ms(150), warning: nil))
  }

  @Test mutating func redialsRefusedConnectionWithoutBackoff() {
    for _ in 0..<10 {
      _ = peers.beginDial(to: member, .consensus, on: consensus)
      peers.didReceiveRefusal(on: consensus)
      _ = peers.didLose(consensus, because: "refused", now: .ms(0))
      #expect(peers.poll(now: .ms(49)) == [])
      #expect(peers.poll(now: .ms(50)) == [.dial(member, .consensus)])
    }
  }

  @Test mutating func memberAppearsDownAfterRefusalWithoutInboundConnection() {
    let inbound = ConnectionID(token: 9)
    peers.didAccept(inbound, from: member)
    open(.consensus, on: consensus)
    _ = peers.didLose(consensus, because: nil, now: .ms(0))
    #expect(peers.poll(now: .ms(5)) == [.dial(member, .consensus)])
    _ = peers.beginDial(to: member, .consensus, on: consensus)
    peers.didReceiveRefusal(on: consensus)
    _ = peers.didLose(consensus, because: "refused", now: .ms(5))
    #expect(!peers.appearsDown(member))
    peers.removeInbound(inbound, from: member)
    #expect(peers.appearsDown(member))
    _ = peers.beginDial(to: member, .consensus, on: consensus)
    _ = peers.didLose(consensus, because: "timed out", now: .ms(2000))
    #expect(!peers.appearsDown(member))
  }

  @Test mutating func acknowledgedProbeGetsLongerTimeout() {
    open(.consensus, on: consensus)
    open(.bulk, on: bulk)
    peers.didUse(member, .bulk)
    #expect(peers.poll(now: .ms(0)) == [.probe(bulk)])
    #expect(peers.poll(now: .ms(600)) == [.inspect(bulk)])
    #expect(peers.failedProbe(on: bulk, backlog: 20, now: .ms(1199)) == nil)
    #expect(peers.failedProbe(on: bulk, backlog: 20, now: .ms(1200)) == .ms(0))
    #expect(peers.failedProbe(on: bulk, backlog: 0, now: .ms(4799)) == nil)
    #expect(peers.failedProbe(on: bulk, backlog: 0, now: .ms(4800)) == .ms(0))
    peers.didReceiveProbeReply(member, on: bulk, now: .ms(4800))
    #expect(peers.poll(now: .ms(4800)) == [])
  }

  @Test mutating func probeWaitsOnlyWhileDataAheadOfItArrives() {
    open(.consensus, on: consensus)
    peers.didUse(member, .consensus)
    _ = peers.poll(now: .ms(0))
    peers.didQueueProbe(on: consensus, endingAt: 1_000_000)
    let failures = (1...14).filter { (second: Int) in
      let now = Instant.ms(0).advanced(by: .seconds(second))
      _ = peers.didDeliver(through: second * 100_000, on: consensus, now: now)
      return peers.failedProbe(on: consensus, backlog: 50_000, now: now) != nil
    }
    #expect(failures == [12, 13, 14])
  }

  @Test mutating func roundTripFollowsNetworkButNotQueueing() {
    open(.consensus, on: consensus)
    let membership = Membership(bootstrap: [Member(member)])
    var now = Instant.ms(0)
    peers.didUse(member, .consensus)
    for (milliseconds, count, isCongested, expected) in [
      (40, 1, false, 40), (160, 4, false, 40), (160, 1, false, 160), (900, 9, true, 160),
      (1, 1, true, 1),
    ] {
      for _ in 0..<count {
        now = now.advanced(by: .seconds(1))
        _ = peers.poll(now: now)
        if isCongested { peers.markCongested(member, now: now) }
        let arrival = now.advanced(by: .milliseconds(milliseconds))
        peers.didReceiveProbeReply(member, on: consensus, now: arrival)
      }
      #expect(peers.quorumRoundTrip(in: membership) == .milliseconds(expected))
    }
  }

  @Test mutating func reportsRoundTripsAndFailuresOfConsensusLane() {
    open(.consensus, on: consensus)
    open(.bulk, on: bulk)
    peers.didUse(member, .consensus)
    #expect(peers.poll(now: .ms(0)) == [.probe(consensus)])
    peers.didReceiveProbeReply(member, on: consensus, now: .ms(7))
    _ = peers.didLose(consensus, because: nil, now: .ms(8))
    var status = NodeStatus()
    status.members = [MemberSummary(id: member, isVoter: true, address: "", matchIndex: .zero)]
    peers.report(into: &status)
    #expect(status.members[0].link.roundTrips.sumNanoseconds == 7_000_000)
    #expect(status.members[0].link.failureCount == 1)
  }

  @Test mutating func removedMemberExpiresAfterGracePeriod() {
    peers.setMembers([], now: .ms(0))
    #expect(peers.poll(now: .ms(0)) == [])
    #expect(peers.popExpiredLink(now: .ms(1999))?.member == nil)
    #expect(peers.popExpiredLink(now: .ms(2000))?.member == member)
    #expect(!peers.isKnown(member))
  }
}

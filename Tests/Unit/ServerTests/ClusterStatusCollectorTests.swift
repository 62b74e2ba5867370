import RoostBase
import RoostReplica
import RoostWire
@testable import RoostServer
import Testing

@Suite struct ClusterStatusCollectorTests {
  private var collector = ClusterStatusCollector()
  private let member = NodeID(2)

  @Test mutating func concurrentClientsShareOneCachedResult() {
    let clients = [1, 2].map { ClientTicket(connection: $0, correlationID: 0) }
    #expect(collector.enqueue(clients[0]) == true)
    collector.begin(awaiting: [(member, .ms(150))])
    #expect(collector.enqueue(clients[1]) == false)
    var status = NodeStatus()
    status.node = member
    collector.record(status, from: member)
    #expect(collector.isComplete)
    #expect(collector.popReadyClient() == nil)
    collector.finish(localStatus: NodeStatus(), now: .ms(0))
    #expect(collector.hasFreshResult(now: .ms(99)) && !collector.hasFreshResult(now: .ms(100)))
    // A client of the next round doesn't get the result of this one.
    #expect(collector.enqueue(clients[0]) == true)
    #expect((0..<3).map { _ in collector.popReadyClient() } == clients + [nil])
  }

  @Test mutating func doesNotWaitForMemberThatTimedOutLastTime() {
    collector.begin(awaiting: [(member, .ms(150))])
    collector.expire(now: .ms(149))
    #expect(!collector.isComplete)
    collector.expire(now: .ms(150))
    #expect(collector.isComplete)
    collector.finish(localStatus: NodeStatus(), now: .ms(150))
    collector.begin(awaiting: [(member, .ms(450))])
    #expect(collector.isComplete)
  }

  @Test mutating func distantMemberDoesNotProlongWaitForNearOne() {
    var status = NodeStatus()
    status.node = NodeID(3)
    collector.begin(awaiting: [(member, .ms(150)), (status.node, .ms(590))])
    #expect(collector.nextDeadline == .ms(590))
    collector.record(status, from: status.node)
    collector.expire(now: .ms(220))
    #expect(collector.isComplete)
  }
}

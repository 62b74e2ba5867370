import RoostBase
import RoostReplica
import RoostWire
@testable import RoostServer
import Testing

@Suite struct SurveyTests {
  private var survey = ClusterStatusCollector()
  private let member = NodeID(2)

  @Test mutating func concurrentClientsShareOneCachedResult() {
    let clients = [1, 2].map { ClientTicket(connection: $0, correlationID: 0) }
    #expect(survey.enqueue(clients[0]) == true)
    survey.begin(awaiting: [member], now: .ms(0))
    #expect(survey.enqueue(clients[1]) == false)
    var status = NodeStatus()
    status.node = member
    survey.record(status, from: member)
    #expect(survey.isComplete)
    let finished = survey.finish(localStatus: NodeStatus(), now: .ms(0))
    #expect(finished.clients == clients)
    #expect(survey.cachedResult(now: .ms(99)) == finished.result)
    #expect(survey.cachedResult(now: .ms(100)) == nil)
  }

  @Test mutating func doesNotWaitForMemberThatTimedOutLastTime() {
    survey.begin(awaiting: [member], now: .ms(0))
    survey.expire(now: .ms(149))
    #expect(!survey.isComplete)
    survey.expire(now: .ms(150))
    #expect(survey.isComplete)
    _ = survey.finish(localStatus: NodeStatus(), now: .ms(150))
    survey.begin(awaiting: [member], now: .ms(300))
    #expect(survey.isComplete)
  }
}

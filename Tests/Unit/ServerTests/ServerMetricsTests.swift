import RoostBase
import RoostReplica
import RoostWire
@testable import RoostServer
import Testing

@Suite struct ServerMetricsTests {
  private var metrics = ServerMetrics(node: NodeID(1), startedAt: .ms(1))

  private var status: NodeStatus {
    var status = NodeStatus()
    metrics.report(into: &status, now: .ms(10))
    return status
  }

  @Test mutating func recordsOneLatencySamplePerSyncedWrite() {
    for ticket: UInt64 in 1...3 { metrics.didBeginWrite(ticket, now: .ms(2)) }
    metrics.didSync(through: 2, now: .ms(3))
    #expect(status.durations[.diskSync]?.count == 2)
    metrics.didSync(through: 3, now: .ms(4))
    #expect(status.durations[.diskSync]?.count == 3)
  }

  @Test mutating func statusIncludesCountersAndUptime() {
    metrics.increment(\.watchEvents)
    metrics.increment(\.watchEvents, by: 4)
    #expect(status[.events] == 5)
    #expect(status.uptimeNanoseconds == 9_000_000)
  }

  @Test mutating func countsFailuresInsteadOfTheirLatency() {
    let ticket = ClientTicket(connection: 0, correlationID: 0)
    for error: ErrorCode? in [nil, .conditionFailed, .busy, .noQuorum, .permissionDenied] {
      metrics.recordReply(to: ticket, error: error, now: .ms(2))
    }
    #expect([.failedBusy, .failedNoQuorum, .failedDenied].map { status[$0] } == [1, 1, 1])
    #expect(status.durations[.read]?.count == 2)
  }
}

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

  @Test mutating func statusIncludesCountersLatencyAndUptime() {
    metrics.increment(\.watchEvents)
    metrics.increment(\.watchEvents, by: 4)
    metrics.recordReply(
      to: ClientTicket(connection: 0, correlationID: 0),
      error: .busy,
      now: .ms(2)
    )
    #expect(status[.events] == 5)
    #expect(status[.failedBusy] == 1)
    #expect(status.durations[.read]?.count == 1)
    #expect(status.uptimeNanoseconds == 9_000_000)
  }
}

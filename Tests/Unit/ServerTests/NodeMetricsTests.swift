import RoostBase
import RoostReports
import RoostServer
import RoostWire
import TestSupport
import Testing

@Suite struct NodeMetricsTests {
  @Test func retainsOneMinuteOfSamples() {
    var now = Instant(nanoseconds: 1_000_000_000)
    var metrics = NodeMetrics(of: NodeID(2), startedAt: now)
    for turn in 1...7000 {
      now = now.advanced(by: .milliseconds(10))
      metrics.recordDuration(.write, in: 400_000)
      let lastIndex = LogIndex(UInt64(turn))
      metrics.didFinishTurn(
        leader: NodeID(2),
        term: Term(1),
        lastIndex: lastIndex,
        nanosecondsSinceContact: 0,
        now: now
      )
    }
    var status = NodeStatus()
    metrics.report(into: &status, now: now)
    #expect(status.samples.count == 240)
    #expect(status.samples.first?.ageMilliseconds == 59_750)
    #expect(status.samples.last?.writes == 25 && status.samples.last?.lastIndex == LogIndex(7000))
    #expect(status.samples.allSatisfy { (250...500).contains($0.medianMicroseconds) })
  }

  @Test func histogramEstimatesQuantiles() {
    var histogram = DurationHistogram()
    #expect(histogram.quantile(permille: 500) == nil)
    for time in 1...1000 { histogram.add(UInt64(time) * 1000) }
    #expect(histogram.count == 1000)
    #expect(histogram.quantile(permille: 500) == 500_000)
    #expect(histogram.quantile(permille: 990) == 990_000)
    var withOutlier = histogram
    withOutlier.add(60_000_000_000)
    #expect(withOutlier.since(histogram).quantile(permille: 990) == 5_000_000_000)
    EncodingChecks.expectRoundTrip(withOutlier)
  }

  @Test func recordsLeaderChangeAndLeaderlessDuration() {
    let start = Instant(nanoseconds: 1_000_000_000)
    var metrics = NodeMetrics(of: NodeID(2), startedAt: start)
    metrics.didFinishTurn(
      leader: NodeID(1),
      term: Term(7),
      lastIndex: LogIndex(1),
      nanosecondsSinceContact: 0,
      now: start
    )
    let leaderLostAt = start.advanced(by: .seconds(9))
    metrics.didFinishTurn(
      leader: NodeID(1),
      term: Term(7),
      lastIndex: LogIndex(1),
      nanosecondsSinceContact: 20_000_000,
      now: leaderLostAt
    )
    metrics.didFinishTurn(
      leader: .zero,
      term: Term(8),
      lastIndex: LogIndex(1),
      nanosecondsSinceContact: 0,
      now: leaderLostAt
    )
    metrics.didFinishTurn(
      leader: NodeID(2),
      term: Term(8),
      lastIndex: LogIndex(1),
      nanosecondsSinceContact: 0,
      now: leaderLostAt.advanced(by: .milliseconds(340))
    )
    var status = NodeStatus()
    metrics.report(into: &status, now: leaderLostAt.advanced(by: .seconds(2)))
    #expect(status[.leaderChanges] == 2 && status[.leaderNanoseconds] == 1_660_000_000)
    #expect(
      status.historyEvents.map(\.title) == [
        "Node 1 became leader in term 7", "Node 2 became leader in term 8",
      ]
    )
    #expect(status.historyEvents.map(\.detail) == ["", "No leader for 360 ms."])
  }

  @Test func keepsReachabilityEventsOfExpectedContacts() {
    let start = Instant(nanoseconds: 1_000_000_000)
    var metrics = NodeMetrics(of: NodeID(2), startedAt: start)
    func titles(_ seconds: Int, expecting members: [UInt64]) -> [String] {
      let now = start.advanced(by: .seconds(seconds))
      metrics.reviewContacts(expecting: members.map { NodeID($0) }, now: now)
      var status = NodeStatus()
      metrics.report(into: &status, now: now)
      return status.historyEvents.map { "\($0.title) \($0.ageNanoseconds / 1_000_000_000)" }
    }
    metrics.recordContact(NodeID(3), now: start)
    #expect(titles(0, expecting: [1]) == [])
    #expect(titles(5, expecting: [1]) == ["Node 1 became unreachable from node 2 5"])
    metrics.recordContact(NodeID(1), now: start.advanced(by: .seconds(6)))
    #expect(
      titles(9, expecting: []) == [
        "Node 1 became unreachable from node 2 9", "Node 1 is reachable again from node 2 3",
      ]
    )
  }
}

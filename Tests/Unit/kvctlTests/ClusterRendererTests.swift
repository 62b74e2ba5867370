import RoostBase
import RoostReports
import RoostWire
import Testing

@testable import kvctl

/// Tests how `kvctl top` renders a diagnosis and the last minute of activity.
@Suite struct ClusterRendererTests {
  private static let second: UInt64 = 1_000_000_000

  /// Returns a one-minute trace of a failover.
  ///
  /// Node 1 was the leader until it crashed 20 s ago. Node 2 took over one second later.
  private static func trace() -> ClusterTrace {
    func diagnosis(of ids: [UInt64], secondsAgo: UInt32) -> Diagnosis {
      Diagnosis(ClusterStatus(responder: NodeID(2), nodes: ids.map { status(of: $0, secondsAgo) }))
    }
    var trace = ClusterTrace(diagnosis(of: [1, 2, 3], secondsAgo: 20), at: 80 * second)
    trace.record(diagnosis(of: [2, 3], secondsAgo: 0), at: 100 * second)
    return trace
  }

  private static func status(of id: UInt64, _ secondsAgo: UInt32) -> NodeStatus {
    var status = NodeStatus()
    status.node = NodeID(id)
    status.term = Term(8)
    status.lastIndex = LogIndex(2205)
    status.role = id == 2 ? .leader : .follower
    status.version = "1.\(id)"
    status.clusterName = "prod"
    status[.leaderNanoseconds] = 19 * second
    status.members = (UInt64(1)...3).map { member in
      var summary = MemberSummary(
        id: NodeID(member),
        isVoter: true,
        address: "h",
        matchIndex: LogIndex(2205)
      )
      summary.nanosecondsSinceContact = member == 1 ? 20 * second : 1
      return summary
    }
    var event = NodeHistoryEvent(
      .elected,
      subject: NodeID(2),
      value: 8,
      durationNanoseconds: 340_000_000
    )
    event.ageNanoseconds = 19 * second
    status.historyEvents = [event]
    status.samples = (4 * secondsAgo..<240).reversed().map { index in
      let age = index * 250 + 10
      var sample = NodeSample()
      sample.ageMilliseconds = age - secondsAgo * 1000
      sample.isLeader = age > 20_000 ? id == 1 : id == 2 && age < 19_000
      sample.lastIndex = LogIndex(1000 + UInt64(240 - index) * 5)
      sample.writes = sample.isLeader ? 5 : 0
      sample.errors = id == 3 ? 1 : 0
      sample.p99Microseconds = 900
      sample.syncMicroseconds = 400
      return sample
    }
    return status
  }

  private static func makeRenderer(
    columns: Int = 80,
    after seconds: UInt64 = 0,
    configure: (inout ClusterRenderer) -> Void = { _ in }
  ) -> ClusterRenderer {
    var renderer = ClusterRenderer(
      trace: trace(),
      now: (100 + seconds) * second,
      columns: columns,
      formatTime: { "12:00:\(60 - min($0 / second, 50))" }
    )
    configure(&renderer)
    return renderer
  }

  private static func text(_ renderer: ClusterRenderer, rows: Int = 40) -> [String] {
    renderer.lines(atMost: rows).map { $0.text(width: renderer.columns, hasColors: false) }
  }

  @Test func rendersHealthSummaryAndNodeTimelines() throws {
    let lines = Self.text(Self.makeRenderer())
    #expect(lines[0].hasPrefix("Node 1 is unreachable. If another node fails, writes stop."))
    #expect(lines[0].hasSuffix("prod 12:00:60") && lines[0].count == 80)
    #expect(lines[1].hasPrefix("Leader: node 2 since 12:00:41, term 8. "))
    #expect(lines[1].contains("20 writes/s, p99 latency 0.9 ms, 4 errors"))
    #expect(lines[2] == "Version 1.2 on 2, 1.3 on 3.")
    let nodeRows = lines.filter { $0.first?.isNumber == true }
    #expect(nodeRows[0].hasPrefix("1 unreachable ") && nodeRows[0].hasSuffix("down for 20 s"))
    #expect(nodeRows[0].contains("▆▆▆▆▆▆▆") && nodeRows[0].contains("···········"), "\(nodeRows)")
    #expect(nodeRows[1].hasPrefix("2 leader    ") && nodeRows[1].hasSuffix("2,205  fsync 0.4 ms"))
    #expect(!nodeRows[1].contains("·"), "node 2 was never down")
    #expect(lines.contains { $0.hasPrefix("! Node 1 is unreachable. h: no response.") })
    #expect(lines.contains { $0.hasPrefix("errors") && $0.hasSuffix("4/s  peak 4/s") })
    #expect(lines.last == "12:00:41  Node 2 became leader in term 8. No leader for 340 ms.")
  }

  @Test(arguments: [20, 40, 60, 80, 133, 300])
  func outputFitsTerminalSize(columns: Int) throws {
    let renderer = Self.makeRenderer(columns: columns)
    for rows in [1, 3, 13, 60] {
      let lines = Self.text(renderer, rows: rows)
      #expect(lines.count <= rows && lines.allSatisfy { $0.count <= columns })
    }
  }

  @Test func fallsBackToASCIIWithoutUnicode() throws {
    let lines = Self.text(Self.makeRenderer { $0.showsUnicode = false })
    #expect(lines.allSatisfy { $0.utf8.allSatisfy { $0 < 128 } }, "\(lines)")
    #expect(lines.contains { $0.hasPrefix("2 leader") && $0.contains("=") })
  }

  @Test func textIsIdenticalWithAndWithoutColor() throws {
    let renderer = Self.makeRenderer()
    for line in renderer.lines(atMost: 40) {
      let colored = line.text(width: 80, hasColors: true)
      let plain = colored.replacing(/\u{1B}\[[0-9]+m/, with: "")
      #expect(plain == line.text(width: 80, hasColors: false))
    }
  }

  @Test func warnsAboutStaleData() throws {
    let lines = Self.text(Self.makeRenderer(after: 3))
    #expect(lines[0].hasPrefix("No response from any node for 3.0 s. Showing stale data."))
  }

  @Test func showsHistoricalValuesAtCursor() throws {
    let renderer = Self.makeRenderer { $0.cursorOffset = 30 }
    let lines = Self.text(renderer)
    #expect(lines.contains { $0.contains("▲") })
    let first = try #require(lines.first { $0.hasPrefix("1 unreachable") })
    #expect(first.contains("wrote "), "node 1 was still writing at the cursor position: \(first)")
  }
}

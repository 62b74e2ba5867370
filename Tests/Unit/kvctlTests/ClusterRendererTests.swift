import RoostBase
import Testing

@testable import kvctl

/// Tests how `kvctl top` renders the status stream that it shares with the dashboard.
@Suite struct ClusterRendererTests {
  private static let second: UInt64 = 1_000_000_000

  /// Returns a one-minute trace of a failover.
  ///
  /// Node 1 was the leader until it crashed 20 s ago. Node 2 took over one second later.
  private static func trace(isKnown: Bool = true) throws -> ClusterTrace {
    func samples(of id: Int) -> String {
      (0..<240).reversed().compactMap { index -> String? in
        let age = index * 250 + 10
        let isLeader = age > 20_000 ? id == 1 : id == 2 && age < 19_000
        let lastIndex = 1000 + (240 - index) * 5
        if id == 1, age < 20_000 { return nil }
        let writes = isLeader ? 5 : 0
        return
          "[\(age),\(isLeader ? 1 : 0),\(age > 20_000 ? 7 : 8),\(lastIndex),\(writes),0,400,900]"
      }.joined(separator: ",")
    }
    let history = (1...3).map { "{\"id\":\($0),\"samples\":[\(samples(of: $0))]}" }
    var trace = ClusterTrace()
    let now = 100 * second
    try trace.record(
      past: JSON(decoding: Array("[\(history.joined(separator: ","))]".utf8)),
      at: now
    )
    try trace.record(JSON(decoding: Array(statusJSON.utf8)), at: now)
    return trace
  }

  private static let statusJSON = """
    {"state":"attention","finding":"Node 1 is unreachable.","outlook":"If another node fails, writes stop.",
    "cluster":"00000000000000c1","asked":2,"leader":2,"term":8,"leaderFor":19,"pace":{"writes":20,"reads":0,"write99":0.0009},
    "nodes":[{"id":1,"address":"10.0.4.11:7401","role":"silent","silentFor":20.1,"behind":95},
    {"id":2,"address":"10.0.4.12:7401","role":"leader","last":2205,"behind":0,"sync":0.0004},
    {"id":3,"address":"10.0.4.13:7401","role":"follower","last":2205,"behind":0,"sync":0.0003}],
    "checks":[{"state":"attention","name":"Quorum","finding":"2 of 3 voters answer; 1 silent for 20 s"}],
    "history":[{"ago":19,"what":"Node 2 became leader in term 8","more":"No leader for 340 ms."}]}
    """.replacing("\n", with: "")

  private static func makeRenderer(
    columns: Int = 80,
    after seconds: UInt64 = 0,
    configure: (inout ClusterRenderer) -> Void = { _ in }
  ) throws -> ClusterRenderer {
    var renderer = ClusterRenderer(
      trace: try trace(),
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
    let lines = Self.text(try Self.makeRenderer())
    #expect(lines[0].hasPrefix("Node 1 is unreachable. If another node fails, writes stop."))
    #expect(lines[0].hasSuffix("c1 12:00:60") && lines[0].count == 80)
    #expect(lines[1].hasPrefix("Leader: node 2 since 12:00:41, term 8. "))
    #expect(lines[1].hasSuffix("p99 0.9 ms."))
    let nodeRows = lines.filter { $0.first?.isNumber == true }
    #expect(nodeRows[0].hasPrefix("1 silent    ") && nodeRows[0].hasSuffix("down for 20 s"))
    #expect(nodeRows[0].contains("▆▆▆▆▆▆▆") && nodeRows[0].contains("···········"), "\(nodeRows)")
    #expect(nodeRows[1].hasPrefix("2 leader    ") && nodeRows[1].hasSuffix("2,205  fsync 0.4 ms"))
    #expect(!nodeRows[1].contains("·"), "node 2 was never down")
    #expect(
      lines.contains(
        "!  Quorum".replacing("  ", with: " ") + "     2 of 3 voters answer; 1 silent for 20 s"
      )
    )
    #expect(lines.last == "12:00:41  Node 2 became leader in term 8. No leader for 340 ms.")
  }

  @Test(arguments: [20, 40, 60, 80, 133, 300])
  func outputFitsTerminalSize(columns: Int) throws {
    let renderer = try Self.makeRenderer(columns: columns)
    for rows in [1, 3, 13, 60] {
      let lines = Self.text(renderer, rows: rows)
      #expect(lines.count <= rows && lines.allSatisfy { $0.count <= columns })
    }
  }

  @Test func fallsBackToASCIIWithoutUnicode() throws {
    let lines = Self.text(try Self.makeRenderer { $0.showsUnicode = false })
    #expect(lines.allSatisfy { $0.utf8.allSatisfy { $0 < 128 } }, "\(lines)")
    #expect(lines.contains { $0.hasPrefix("2 leader") && $0.contains("=") })
  }

  @Test func textIsIdenticalWithAndWithoutColor() throws {
    let renderer = try Self.makeRenderer()
    for line in renderer.lines(atMost: 40) {
      let colored = line.text(width: 80, hasColors: true)
      let plain = colored.replacing(/\u{1B}\[[0-9]+m/, with: "")
      #expect(plain == line.text(width: 80, hasColors: false))
    }
  }

  @Test func warnsAboutStaleData() throws {
    let lines = Self.text(try Self.makeRenderer(after: 3))
    #expect(lines[0].hasPrefix("No response from any node for 3.0 s. Showing stale data."))
  }

  @Test func showsHistoricalValuesAtCursor() throws {
    let renderer = try Self.makeRenderer { $0.cursorOffset = 30 }
    let lines = Self.text(renderer)
    #expect(lines.contains { $0.contains("▲") })
    let first = try #require(lines.first { $0.hasPrefix("1 silent") })
    #expect(first.contains("wrote "), "node 1 was still writing at the cursor position: \(first)")
  }
}

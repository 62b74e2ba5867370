import RoostBase
import Testing

@testable import kvctl

/// What `kvctl top` makes of the stream that the page reads too.
@Suite struct ClusterPictureTests {
  private static let second: UInt64 = 1_000_000_000

  /// A minute in which node 1 led until it was killed 20 s ago; node 2 leads since 19 s ago.
  private static func trace(isKnown: Bool = true) throws -> ClusterTrace {
    func samples(of id: Int) -> String {
      (0..<240).reversed().compactMap { place -> String? in
        let ago = place * 250 + 10
        let leads = ago > 20_000 ? id == 1 : id == 2 && ago < 19_000
        let last = 1000 + (240 - place) * 5
        if id == 1, ago < 20_000 { return nil }
        let writes = leads ? 5 : 0
        return "[\(ago),\(leads ? 1 : 0),\(ago > 20_000 ? 7 : 8),\(last),\(writes),0,400,900]"
      }.joined(separator: ",")
    }
    let past = (1...3).map { "{\"id\":\($0),\"samples\":[\(samples(of: $0))]}" }
    var trace = ClusterTrace()
    let now = 100 * second
    try trace.record(past: JSON(decoding: Array("[\(past.joined(separator: ","))]".utf8)), at: now)
    try trace.record(JSON(decoding: Array(line.utf8)), at: now)
    return trace
  }

  private static let line = """
    {"state":"attention","finding":"Node 1 does not answer.","outlook":"If another one fails, writes stop.",
    "cluster":"00000000000000c1","asked":2,"leader":2,"term":8,"leaderFor":19,"pace":{"writes":20,"reads":0,"write99":0.0009},
    "nodes":[{"id":1,"address":"10.0.4.11:7401","role":"silent","silentFor":20.1,"behind":95},
    {"id":2,"address":"10.0.4.12:7401","role":"leader","last":2205,"behind":0,"sync":0.0004},
    {"id":3,"address":"10.0.4.13:7401","role":"follower","last":2205,"behind":0,"sync":0.0003}],
    "checks":[{"state":"attention","name":"Quorum","finding":"2 of 3 voters answer; 1 silent for 20 s"}],
    "history":[{"ago":19,"what":"Node 2 leads, term 8","more":"No leader for 340 ms."}]}
    """.replacing("\n", with: "")

  private static func picture(
    columns: Int = 80,
    after seconds: UInt64 = 0,
    change: (inout ClusterRenderer) -> Void = { _ in }
  ) throws -> ClusterRenderer {
    var picture = ClusterRenderer(
      trace: try trace(),
      now: (100 + seconds) * second,
      columns: columns,
      clock: { "12:00:\(60 - min($0 / second, 50))" }
    )
    change(&picture)
    return picture
  }

  private static func text(_ picture: ClusterRenderer, rows: Int = 40) -> [String] {
    picture.lines(atMost: rows).map { $0.text(width: picture.columns, hasColors: false) }
  }

  @Test func theVerdictComesFirstAndEachNodeHasItsStrip() throws {
    let lines = Self.text(try Self.picture())
    #expect(lines[0].hasPrefix("Node 1 does not answer. If another one fails, writes stop."))
    #expect(lines[0].hasSuffix("c1 12:00:60") && lines[0].count == 80)
    #expect(lines[1].hasPrefix("Node 2 leads since 12:00:41, term 8. "))
    #expect(lines[1].hasSuffix("99 of 100 within 0.9 ms."))
    let strips = lines.filter { $0.first?.isNumber == true }
    #expect(strips[0].hasPrefix("1 silent    ") && strips[0].hasSuffix("silent for 20 s"))
    #expect(strips[0].contains("▆▆▆▆▆▆▆") && strips[0].contains("···········"), "\(strips)")
    #expect(strips[1].hasPrefix("2 leader    ") && strips[1].hasSuffix("2,205  synced in 0.4 ms"))
    #expect(!strips[1].contains("·"), "it never was silent")
    #expect(
      lines.contains(
        "!  Quorum".replacing("  ", with: " ") + "     2 of 3 voters answer; 1 silent for 20 s"
      )
    )
    #expect(lines.last == "12:00:41  Node 2 leads, term 8. No leader for 340 ms.")
  }

  @Test(arguments: [20, 40, 60, 80, 133, 300])
  func noLineIsLongerThanTheTerminal(columns: Int) throws {
    let picture = try Self.picture(columns: columns)
    for rows in [1, 3, 13, 60] {
      let lines = Self.text(picture, rows: rows)
      #expect(lines.count <= rows && lines.allSatisfy { $0.count <= columns })
    }
  }

  @Test func aTerminalWithoutUnicodeGetsPlainSigns() throws {
    let lines = Self.text(try Self.picture { $0.showsUnicode = false })
    #expect(lines.allSatisfy { $0.utf8.allSatisfy { $0 < 128 } }, "\(lines)")
    #expect(lines.contains { $0.hasPrefix("2 leader") && $0.contains("=") })
  }

  @Test func coloursAreNeverTheOnlySign() throws {
    let picture = try Self.picture()
    for line in picture.lines(atMost: 40) {
      let colored = line.text(width: 80, hasColors: true)
      let plain = colored.replacing(/\u{1B}\[[0-9]+m/, with: "")
      #expect(plain == line.text(width: 80, hasColors: false))
    }
  }

  @Test func oldNewsIsCalledOld() throws {
    let lines = Self.text(try Self.picture(after: 3))
    #expect(lines[0].hasPrefix("No node answers for 3.0 s. What you see is old."))
  }

  @Test func lookingBackShowsTheNumbersOfThatMoment() throws {
    let picture = try Self.picture { $0.cursorOffset = 30 }
    let lines = Self.text(picture)
    #expect(lines.contains { $0.contains("▲") })
    let first = try #require(lines.first { $0.hasPrefix("1 silent") })
    #expect(first.contains("wrote "), "node 1 still wrote then: \(first)")
  }
}

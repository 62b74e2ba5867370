import Testing

@testable import kvbench

/// Tests option parsing, JSON output, and the comparison table.
@Suite struct ReportTests {
  @Test func derivesClientAndConnectionCounts() throws {
    let options = try LoadOptions(.put, parsing: ["--connections", "8", "--outstanding=125"])
    #expect(options.clients == 1000 && options.connections == 8)
    let clients = try LoadOptions(.put, parsing: ["--clients", "1000"])
    #expect(clients.clients == 1000 && clients.connections == 100)
  }

  @Test(arguments: [
    ["--clients", "none"], ["--clients"], ["clients"], ["--rate", "0"], ["--system", "other"],
    ["--connections", "1", "--outstanding", "513"], ["--system", "redis"], ["--fast"],
  ])
  func rejectsInvalidOptions(arguments: [String]) {
    #expect(throws: LoadError.self) { try LoadOptions(.put, parsing: arguments) }
  }

  @Test func jsonLineRoundTripsThroughTableParser() {
    var line = JSONLine()
    line.add("tag", "a \"b\"\\")
    line.add("operations", UInt64(12))
    line.add("seconds", 1.5, digits: 2)
    #expect(line.description == #"{"tag":"a \"b\"\\","operations":12,"seconds":1.50}"#)
    let fields = ComparisonTable.fields(of: Substring(line.description))
    #expect(fields == ["tag": "a \"b\"\\", "operations": "12", "seconds": "1.50"])
  }

  @Test func tableShowsMediansAndBaselineRatios() {
    let lines: [Substring] = [
      #"{"tag":"roost put:64","per_second":900.0}"#, #"{"tag":"roost put:64","per_second":100.0}"#,
      #"{"tag":"roost put:64","per_second":800.0}"#, #"{"tag":"etcd put:64","per_second":200.0}"#,
      #"{"tag":"etcd put:64","failed":1}"#,
      #"{"tag":"etcd lease","part":"grant","per_second":5.0}"#,
    ]
    #expect(
      ComparisonTable(lines: lines).markdown == """
        | workload | | roost | etcd |
        | --- | --- | --: | --: |
        | put:64 | ops/s | 800 | 200 (4.00 x) |
        | lease grant | ops/s |  | 5.0 |

        """
    )
  }

  @Test func measuresWatchLatencyFromValueTimestamp() throws {
    let arguments = ["--endpoints", "127.0.0.1:1", "--value-bytes", "20"]
    let load = try Load(try LoadOptions(.watch, parsing: arguments))
    load.readClock()
    load.values.stamp(load.now - 5_000)
    load.statistics.beginMeasuring(now: load.now)
    // SAFETY: The value is copied before the closure returns.
    let value = unsafe load.values.withNext { unsafe [UInt8]($0) }
    load.recordWatchEvent(value.span)
    #expect(load.statistics.events.count == 1)
    #expect(load.statistics.events.maximum == 5_000)
  }
}

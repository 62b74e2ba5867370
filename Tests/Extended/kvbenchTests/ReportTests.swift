import Testing

@testable import kvbench

/// Tests option parsing and JSON output.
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

  @Test func jsonLineEscapesTextAndFormatsNumbers() {
    var line = JSONLine()
    line.add("tag", "a \"b\"\\")
    line.add("operations", UInt64(12))
    line.add("seconds", 1.5, digits: 2)
    #expect(line.description == #"{"tag":"a \"b\"\\","operations":12,"seconds":1.50}"#)
  }

  @Test func measuresWatchLatencyFromValueTimestamp() throws {
    let arguments = ["--endpoints", "127.0.0.1:1", "--value-bytes", "20"]
    let load = try Load(try LoadOptions(.watch, parsing: arguments))
    load.readClock()
    load.values.stamp(load.now - 5_000)
    load.statistics.beginMeasuring()
    // SAFETY: The value is copied before the closure returns.
    let value = unsafe load.values.withNext { unsafe [UInt8]($0) }
    load.recordWatchEvent(value.span)
    #expect(load.statistics.events.count == 1)
    #expect(load.statistics.events.maximum == 5_000)
  }
}

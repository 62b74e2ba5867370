import RoostCLI
import Testing

@Suite struct ArgumentsTests {
  private static let table = [
    Option("yes", short: "y", help: "Confirm"),
    Option("limit", .integer(1...9), short: "n", default: "3", help: "Limit"),
    Option(
      "wait",
      .duration(.milliseconds(1) ... .seconds(60)),
      help: String(repeating: "word ", count: 40)
    ),
    Option("size", .size(1024...4096), default: "1KiB", help: "Size"),
    Option("trace", .optionalChoice(["json"]), help: "Trace"),
    Option("secret", help: nil),
  ]

  private func parse(_ line: String) -> Arguments {
    Arguments(line.split(separator: " ").map(String.init), options: Self.table)
  }

  @Test(arguments: ["--yes --limit 5", "--limit=5 -y", "-yn5", "-yn 5", "-n1 -y -n5"])
  func acceptsEveryOptionSyntax(line: String) throws {
    var arguments = parse(line)
    try arguments.validate()
    let values = (arguments.flag("yes"), try arguments.integer("limit"))
    #expect(values == (true, 5))
    try arguments.finish()
  }

  @Test func separatesPositionalArgumentsFromOptions() {
    var arguments = parse("a --trace b -n 2 - -3 -- --yes")
    #expect(arguments.takeRemaining() == ["a", "b", "-", "-3", "--yes"])
    #expect(parse("a -yn").incompleteOption?.name == "limit")
  }

  @Test(arguments: ["--wait 2ms", "--wait 0.0011s"])
  func roundsDurationsUp(line: String) throws {
    var arguments = parse(line)
    #expect(try arguments.duration("wait") == .milliseconds(2))
  }

  @Test(arguments: [
    ("--limti 2", "unknown option --limti; did you mean --limit?"),
    ("-x", "unknown option -x"),
    ("--limit", "missing value for --limit"),
    ("--yes=no", "--yes does not take a value"),
    ("--wait 1s --wait 5s", "--wait is given twice"),
    ("-n 10", "invalid value '10' for --limit: expected an integer from 1 to 9"),
    ("-n \u{1B}", #"'\x1b'"#),
    ("--wait 5", "expected a duration from 1ms to 1m with a unit"),
    ("--wait 0.1ms", "expected a duration"),
    ("--wait 0s", "expected a duration"),
    ("--wait 99999999999999999999s", "expected a duration"),
    ("--size 2048", "expected a size from 1KiB to 4KiB with a unit"),
    ("--size 99999999999TiB", "expected a size"),
    ("--trace=jsno", "did you mean json?"),
    ("--yes", "--yes does not apply"),
    ("extra", "unexpected argument 'extra'"),
  ])
  func reportsUsageErrors(line: String, message: String) {
    var arguments = parse(line)
    let error = #expect(throws: UsageError.self) {
      try arguments.validate(allowingRepeats: false)
      _ = try (arguments.integer("limit"), arguments.time(of: "wait"))
      _ = try (arguments.size("size"), arguments.value(of: "trace"))
      try arguments.finish()
    }
    #expect(error?.message.contains(message) == true)
  }

  @Test func parsesConfigFileLineByLine() throws {
    let text = "# comment\r\n\n limit = 4 # comment\nwait\nyes\n"
    var file = Arguments(configuration: text, path: "f", options: Self.table)
    #expect(try file.integer("limit") == 4 && file.has("yes"))
    let error = #expect(throws: UsageError.self) { try file.validate() }
    #expect(error?.message == "missing value for --wait in f:4")
  }

  @Test func helpWrapsAndOmitsHiddenNames() {
    let help = Help.page("usage", options: Self.table)
    #expect(help.split(separator: "\n").allSatisfy { $0.count <= 80 })
    #expect(help.contains("  -n, --limit N    Limit (default: 3)\n"))
    #expect(!help.contains("secret"))
  }
}

import RoostBase
import Testing

@Suite struct UnitsTests {
  @Test(arguments: [
    "2": 2000, ".5": 500, "5.": 5000, "1.5s": 1500, "300 ms": 300, "5m": 300_000, "5min": 300_000,
    "0.1h": 360_000, "7d": 604_800_000,
  ])
  func parsesDurations(text: String, milliseconds: Int) {
    let expected = Duration.milliseconds(milliseconds).attoseconds
    #expect(Units.time.parse(text, defaultUnit: "s") == expected)
  }

  @Test(arguments: ["", ".s", "s", "5", "-1s", "1.2.3s", "1e3s", "1w", "99999999999999999999d"])
  func rejectsInvalidDurations(text: String) { #expect(Units.time.parse(text) == nil) }

  @Test(arguments: ["1.5KiB": "1536B", "1024 MiB": "1GiB", "2000kB": "2MB"])
  func parsesAndFormatsSizes(text: String, formatted: String) {
    #expect(Units.bytes.parse(text).map(Units.bytes.format) == formatted)
  }
}

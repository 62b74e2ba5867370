import RoostPlatform
import Testing

@Suite struct CalendarTimeTests {
  @Test func parsesAndFormatsLeapDay() {
    #expect(CalendarTime("2024-02-29T01:02:03Z")?.second == 1_709_168_523)
    #expect(CalendarTime(second: 1_709_168_523).description == "2024-02-29T01:02:03Z")
  }

  @Test(arguments: [
    "", "2023-02-29T00:00:00Z", "1969-12-31T23:59:59Z", "2024-01-01T24:00:00Z",
    "2024:01:01T00-00-00Z", "2024-01-01T00:00:00",
  ])
  func rejectsInvalidTimestamp(text: String) {
    #expect(CalendarTime(text) == nil)
  }
}

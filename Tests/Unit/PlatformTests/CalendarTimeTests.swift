import RoostPlatform
import Testing

@Suite struct CalendarTimeTests {
  @Test func formatsLeapDay() {
    #expect(CalendarTime(second: 1_709_168_523).description == "2024-02-29T01:02:03Z")
  }
}

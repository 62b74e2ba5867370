import RoostValues
import Testing

@Suite struct PartWriterTests {
  @Test func readsSequencesLazilyAndInOrder() {
    var writer = PartWriter<String>()
    writer.write("a")
    writer.write(contentsOf: [])
    writer.write(contentsOf: 1...Int.max) { "\($0)" }
    #expect((0..<3).map { _ in writer.takePart() } == ["a", "1", "2"])
  }

  @Test func mapsSetsAndDurationsRoundTrip() throws {
    var map = SortedMap<Int, Set<Int>>()
    map[2] = []
    map[1] = [5, 3, 4]
    #expect(try map.encoded() == Array("[1,[3,4,5],2,[]]".utf8))
    #expect(try SortedMap(decoding: map.encoded()) == map)
    let durations: Set<Duration> = [.seconds(-1.5), .nanoseconds(1), .seconds(1 << 40)]
    #expect(try Set(decoding: durations.encoded()) == durations)
  }
}

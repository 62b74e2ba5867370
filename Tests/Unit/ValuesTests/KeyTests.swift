import RoostValues
import Testing

@Suite struct KeyTests {
  @Test func buildsKeysFromStrings() {
    let user = "ann"
    let key: Key = "users/\(user)/\(7)"
    #expect(key.bytes == Array("users/ann/7".utf8))
    #expect("a" / "b" == Key("a/b"))
  }

  @Test func interpolationPreservesBinaryKey() {
    let binaryKey = Key(bytes: [0xFF, 0])
    let key: Key = "a/\(binaryKey)"
    #expect(key.bytes == [97, 47, 0xFF, 0])
  }

  @Test func integerComponentsSortNumerically() {
    let keys = [0, 9, 10, 255, 256, Int.max].map { "queue" / $0 }
    #expect(keys == keys.sorted())
    #expect(keys.map(\.number) == [0, 9, 10, 255, 256, UInt64(Int.max)])
    #expect(("queue" / UInt64.max).number == .max)
    #expect(Key("queue/17").number == nil)
    let numbers = [Int.min, .min + 1, -256, -10, -9, -1, 0, 1, .max]
    #expect(numbers.reversed().map { "queue" / $0 }.sorted().map(\.signedNumber) == numbers)
    let negative: Key = "queue" / -1
    #expect(negative == "queue/-9223372036854775807" && negative.number == nil)
    let others: [Key] = ["-1", "queue/-9223372036854775808", "queue" / UInt64.max]
    #expect(others.compactMap(\.signedNumber) == [])
  }

  @Test func keysSortLexicographically() {
    let keys: [Key] = ["b", "a/2", "a", "", "a/10"]
    #expect(keys.sorted() == ["", "a", "a/10", "a/2", "b"])
  }

  @Test func dropsMatchingPrefix() {
    let key: Key = "jobs/17"
    #expect(key.dropping("jobs/") == "17")
    #expect(key.dropping("users/") == nil)
  }

  @Test func descriptionEscapesNonprintableBytes() {
    #expect("\(Key(bytes: [97, 0, 0xFF]))" == "a\\x00\\xff")
    #expect("\(Key("grüß"))" == "grüß")
  }
}

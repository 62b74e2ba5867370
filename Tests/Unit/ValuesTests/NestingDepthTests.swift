import RoostValues
import Testing

/// Tests that every value that can be encoded can also be decoded.
@Suite struct NestingDepthTests {
  private struct Branch: Codable, Storable, Equatable {
    var children: [Branch] = []

    /// Creates a value with two levels of JSON for each branch.
    init(length: Int) { children = length > 1 ? [Branch(length: length - 1)] : [] }
  }

  @Test func encodesDeepestDecodableValue() throws {
    let value = [Branch(length: 64)]
    #expect(try [Branch](decoding: value.encoded()) == value)
  }

  @Test(arguments: [65, 300])
  func rejectsValueTooDeepToDecode(length: Int) {
    #expect(throws: EncodingError.self) { try Branch(length: length).encoded() }
  }
}

import RoostValues
import Testing

@Suite struct StorableTests {
  enum Shape: Codable, Storable, Equatable {
    case dot
    case line(from: [Double], to: [Double])
  }

  struct Job: Codable, Storable, Equatable {
    var id: UInt64
    var mail: String?
    var tags: [String: Int] = [:]
    var shapes: [Shape] = []
    var bytes: [UInt8] = []
    var isDone = false
  }

  private static func text(_ value: some Storable) throws -> String {
    String(decoding: try value.encoded(), as: UTF8.self)
  }

  private static func read<Value: Storable>(_ text: String, as _: Value.Type) throws -> Value {
    try Value(decoding: Array(text.utf8))
  }

  private static let job = Job(
    id: .max,
    mail: "a\"b\\c\n\u{1}\u{1F600}",
    tags: ["z": 1, "a": -2, "é": 3],
    shapes: [.dot, .line(from: [0.1, .leastNonzeroMagnitude], to: [-0.0, .infinity])],
    bytes: [0, 255]
  )

  /// Pins the storage format, which all future versions must be able to read.
  // Invariants: L3.
  @Test func encodesCodableAsJSONWithSortedKeys() throws {
    #expect(
      try Self.text(Self.job) == #"""
        {"bytes":[0,255],"id":18446744073709551615,"isDone":false,"mail":"a\"b\\c\n\u0001😀","shapes":[\#
        {"dot":{}},{"line":{"from":[0.1,5e-324],"to":[-0.0,{"$float":"inf"}]}}],\#
        "tags":{"a":-2,"z":1,"é":3}}
        """#
    )
  }

  @Test func codableValueRoundTrips() throws {
    let decoded = try Job(decoding: try Self.job.encoded())
    #expect(decoded == Self.job)
  }

  @Test func storesPrimitivesAsPlainText() throws {
    #expect(try Self.text("hello") == "hello")
    #expect(try Self.text(-5) == "-5")
    #expect(try Self.text(true) == "true")
    #expect(try Self.text(["a", "b"]) == #"["a","b"]"#)
    #expect(try [UInt8]([1, 2]).encoded() == [1, 2])
    #expect(try Self.read("42", as: Int.self) == 42)
    #expect(try Self.read("hello", as: String.self) == "hello")
    #expect(try Self.read("xyz", as: [UInt8].self) == Array("xyz".utf8))
    #expect(try Self.read(#"{"a":[1]}"#, as: [String: [Int]].self) == ["a": [1]])
  }

  @Test func decodesJSONFromOtherEncoders() throws {
    let text =
      #" { "later" : [ null, {} ], "id" : 7.0, "mail" : "\ud83d\ude00\/\u00e9", "tags":{}, "#
    let suffix = #""shapes" : [ ] , "bytes": [], "isDone" : true }"#
    let job = try Self.read(text + suffix, as: Job.self)
    #expect(job == Job(id: 7, mail: "😀/é", isDone: true))
  }

  @Test(arguments: [
    (#"{"id":1}"#, "missing field 'bytes'"),
    (#"{"id":"1"}"#, "id: expected UInt64 but found a string"),
    ("[1]", "expected an object but found an array"),
    ("{", "invalid JSON at byte 1: expected a quoted object key"),
    ("", "invalid JSON at byte 0: unexpected end of input"),
  ])
  func decodingErrorDescribesCause(text: String, reason: String) throws {
    let error = #expect(throws: ValueDecodingError.self) { try Self.read(text, as: Job.self) }
    let message = error?.description ?? ""
    // The synthesized decoder determines which missing field is reported first.
    #expect(
      reason.hasPrefix("missing field") ? message.hasPrefix("missing field") : message == reason
    )
  }

  /// Truncated input must be rejected, and a bit flip must yield either an error or a value that
  /// round-trips.
  // Invariants: L3.
  @Test func handlesTruncatedAndCorruptInput() throws {
    let bytes = try Self.job.encoded()
    for count in bytes.indices {
      #expect(throws: ValueDecodingError.self) { try Job(decoding: Array(bytes[..<count])) }
    }
    for offset in bytes.indices {
      for bit in 0..<8 {
        var corrupted = bytes
        corrupted[offset] ^= 1 << bit
        guard let decoded = try? Job(decoding: corrupted) else { continue }
        #expect(try Job(decoding: decoded.encoded()) == decoded)
      }
    }
  }

  @Test func rejectsExcessiveNesting() {
    let text = String(repeating: "[", count: 100_000)
    #expect(throws: ValueDecodingError.self) { try Self.read(text, as: [[Int]].self) }
  }

  /// Opens its containers once per element, and tries two types for each element that it decodes.
  private struct Piecewise: Codable, Storable {
    enum Name: CodingKey { case body, items }
    var items: [String] = []

    init(from decoder: any Decoder) throws {
      var list = try decoder.unkeyedContainer()
      while !list.isAtEnd {
        items.append(try (try? list.decode(Int.self))?.description ?? list.decode(String.self))
      }
    }

    func encode(to encoder: any Encoder) throws {
      var root = encoder.container(keyedBy: Name.self)
      for item in items {
        var body = root.nestedContainer(keyedBy: Name.self, forKey: .body)
        var list = body.nestedUnkeyedContainer(forKey: .items)
        try list.encode(item)
      }
    }
  }

  @Test func reopenedContainerKeepsItsContents() throws {
    let value = try Self.read("[1,2]", as: Piecewise.self)
    #expect(try Self.text(value) == #"{"body":{"items":["1","2"]}}"#)
  }

  @Test func failedDecodingDoesNotSkipElement() throws {
    #expect(try Self.read(#"[1,"a","b"]"#, as: Piecewise.self).items == ["1", "a", "b"])
  }

  @Test(arguments: ["-9223372036854775809", "9007199254740993.0"])
  func rejectsIntegerThatWouldBeRounded(text: String) {
    #expect(throws: ValueDecodingError.self) { try Self.read(text, as: Int.self) }
  }

  @Test func revisionArithmeticDoesNotMakeIntegersAmbiguous() {
    let number: UInt64? = nil
    let fallback: UInt64 = 1
    #expect(String(1000 + (number ?? fallback)) == "1001")
    #expect(StoreRevision(5) + 1 == 6 && StoreRevision(5) - 9 == 0)
  }
}

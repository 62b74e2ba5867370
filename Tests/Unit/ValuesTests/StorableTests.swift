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

  /// What is stored today is read by every later version.
  // Invariants: L3.
  @Test func aCodableValueIsJSONWithItsFieldsInOrder() throws {
    #expect(
      try Self.text(Self.job) == #"""
        {"bytes":[0,255],"id":18446744073709551615,"isDone":false,"mail":"a\"b\\c\n\u0001😀","shapes":[\#
        {"dot":{}},{"line":{"from":[0.1,5e-324],"to":[-0.0,"inf"]}}],"tags":{"a":-2,"z":1,"é":3}}
        """#
    )
  }

  @Test func aCodableValueComesBackAsItWas() throws {
    let back = try Job(decoding: try Self.job.encoded())
    #expect(back == Self.job)
  }

  @Test func plainValuesAreStoredAsOneWouldTypeThem() throws {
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

  @Test func otherLanguagesMayWriteIt() throws {
    let text =
      #" { "later" : [ null, {} ], "id" : 7.0, "mail" : "\ud83d\ude00\/\u00e9", "tags":{}, "#
    let more = #""shapes" : [ ] , "bytes": [], "isDone" : true }"#
    let job = try Self.read(text + more, as: Job.self)
    #expect(job == Job(id: 7, mail: "😀/é", isDone: true))
  }

  @Test(arguments: [
    (#"{"id":1}"#, "the field 'bytes' is missing"),
    (#"{"id":"1"}"#, "id: UInt64 was expected, and there is a text"),
    ("[1]", "an object was expected, and there is a list"),
    ("{", "it is not JSON at byte 1: a member begins with its name"),
    ("", "it is not JSON at byte 0: a value is missing"),
  ])
  func whatCannotBeReadSaysWhy(text: String, reason: String) throws {
    let error = #expect(throws: ValueDecodingError.self) { try Self.read(text, as: Job.self) }
    let said = error?.description ?? ""
    // Which of several missing fields is named first is the compiler's business.
    #expect(reason.contains("is missing") ? said.hasSuffix("is missing") : said == reason)
  }

  /// A law of every codec: no beginning of a value is a value, and whatever a changed bit makes of it is refused or a sound value.
  // Invariants: L3.
  @Test func partsAndDamagedValuesAreRefusedOrSound() throws {
    let bytes = try Self.job.encoded()
    for count in bytes.indices {
      #expect(throws: ValueDecodingError.self) { try Job(decoding: Array(bytes[..<count])) }
    }
    for place in bytes.indices {
      for bit in 0..<8 {
        var damaged = bytes
        damaged[place] ^= 1 << bit
        guard let other = try? Job(decoding: damaged) else { continue }
        #expect(try Job(decoding: other.encoded()) == other)
      }
    }
  }

  @Test func deepNestingIsRefusedAndNotFollowed() {
    let text = String(repeating: "[", count: 100_000)
    #expect(throws: ValueDecodingError.self) { try Self.read(text, as: [[Int]].self) }
  }
}

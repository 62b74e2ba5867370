import RoostBase
import TestSupport
import Testing

/// Tests the JSON parser and encoder used for the HTTP API and stored values.
@Suite struct JSONTests {
  private static let example = """
    {"a":[1,-0,18446744073709551615,-9223372036854775808,1.50e+3],"b":{"c":null,"d":true},"é":"\\"\\\\\\n\\u0001😀"}
    """

  @Test func roundTripsByteForByte() throws {
    let value = try JSON(decoding: Array(Self.example.utf8))
    #expect(String(decoding: value.encoded(), as: UTF8.self) == Self.example)
    #expect(value["a"] != nil && value["z"] == nil)
  }

  @Test func preserves64BitIntegerPrecision() throws {
    #expect(try JSON(decoding: Array("18446744073709551615".utf8)).unsigned == .max)
    #expect(try JSON(decoding: Array("18446744073709551616".utf8)).unsigned == nil)
    #expect(try JSON(decoding: Array("-9223372036854775808".utf8)).signed == .min)
    #expect(try JSON(decoding: Array("\"41\"".utf8)).unsigned == 41)
    #expect(try JSON(decoding: Array("1.0".utf8)).unsigned == nil)
  }

  @Test(arguments: [
    "", " ", "{", "[1,]", "{\"a\":1,}", "{\"a\":1,\"a\":2}", "{a:1}", "01", "1.", ".5", "+1", "-",
    "1e",
    "nul", "truex", "\"", "\"\\x\"", "\"\\ud800\"", "\"\\udc00\"", "\"\\ud800\\u0041\"", "\"\t\"",
    "1 2",
    "NaN", "'a'", "[1 2]", "\"\\u12\"",
  ])
  func rejectsInvalidJSON(text: String) {
    #expect(throws: JSONError.self) { try JSON(decoding: Array(text.utf8)) }
  }

  @Test func validatesUnicodeInStrings() throws {
    #expect(throws: JSONError.self) { try JSON(decoding: [34, 0xC3, 34]) }
    #expect(try JSON(decoding: Array(#""\ud83d\ude00\/""#.utf8)) == .string("😀/"))
  }

  // Invariants: I8.
  @Test func rejectsExcessiveNesting() {
    let deep = String(repeating: "[", count: 129) + String(repeating: "]", count: 129)
    #expect(throws: Never.self) { try JSON(decoding: Array(deep.utf8)) }
    #expect(throws: JSONError.self) { try JSON(decoding: Array("[\(deep)]".utf8)) }
    let unterminated = [UInt8](repeating: UInt8(ascii: "["), count: 1_000_000)
    #expect(throws: JSONError.self) { try JSON(decoding: unterminated) }
  }

  @Test func binaryDataRoundTripsAsBase64() {
    for count in 0..<9 {
      let bytes = (0..<count).map { UInt8(0xFF - $0 * 3) }
      #expect(JSON(bytes: bytes).bytes == bytes)
    }
    #expect(JSON(bytes: [0xFF, 0xFE]).encoded() == Array(#"{"base64":"//4="}"#.utf8))
    #expect(JSON(bytes: Array("text".utf8)) == .string("text"))
    for text in ["//4", "//5=", "/=4=", "//4=\n"] {
      #expect(JSON.object([.init("base64", .string(text))]).bytes == nil, "\(text)")
    }
  }

  @Test(.slow) func fuzzedInputRoundTripsIfAccepted() {
    var random = SplitMix64(seed: 3)
    for round in 0..<20_000 {
      var bytes = Array(Self.example.utf8)
      for _ in 0...random.below(3) {
        bytes[Int(random.below(UInt64(bytes.count)))] = UInt8(truncatingIfNeeded: random.next())
      }
      guard let value = try? JSON(decoding: bytes) else { continue }
      #expect((try? JSON(decoding: value.encoded())) == value, "seed 3, round \(round)")
    }
  }
}

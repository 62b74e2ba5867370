import RoostBase
import Testing

@Suite struct EscapingTests {
  @Test func escapesControlCharactersAndInvalidText() {
    let text = Array("a\\\n\t\r\u{7F}é\u{85}\u{A0}\u{2028}\u{2027}😀".utf8)
    let rest = #"\x0d\x7fé\xc2\x85\#u{A0}\xe2\x80\xa8\#u{2027}😀"#
    #expect(Escaping.printable(text) == "a\\\n\t" + rest)
    #expect(Escaping.field(text) == #"a\\\n\t"# + rest)
    #expect(Escaping.field(Array("\\\né".utf8) + [0xE2]) == #"\\\x0a\xc3\xa9\xe2"#)
  }

  @Test func escapesEveryCharacterAtEveryOffsetOfJSONString() throws {
    for code in UInt8.min...UInt8.max {
      let character = String(Unicode.Scalar(code))
      let escaped = JSON.string(character).encoded().dropFirst().dropLast()
      for offset in 0..<10 {
        let padding = String(repeating: "!", count: offset)
        let text = padding + character + "]]]]]]]]"
        let encoded = JSON.string(text).encoded()
        #expect(encoded.dropFirst(1 + offset).dropLast(9) == escaped)
        #expect(JSON.escapedByteCount(of: Array(text.utf8)) == encoded.count - 2)
        #expect(try JSON(decoding: encoded) == .string(text))
      }
    }
  }
}

import RoostBase
import Testing

@Suite struct HexadecimalTests {
  @Test func padsToWidthOfType() {
    #expect(String(hexadecimal: UInt8(10)) == "0a")
    #expect(String(hexadecimal: UInt64(0x9F00)) == "0000000000009f00")
  }
}

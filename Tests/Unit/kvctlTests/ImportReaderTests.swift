import RoostBase
import RoostCLI
import Testing

@testable import kvctl

@Suite struct ImportReaderTests {
  @Test func plainParserAgreesWithJSONParserAfterAnyByteChange() throws {
    let line = Array(#"{"key":"a/1","value":"x y"}"#.utf8)
    #expect(ImportReader.parsePlain(line)?.value == Array("x y".utf8))
    for index in line.indices {
      #expect(ImportReader.parsePlain(Array(line[..<index])) == nil)
      for byte in UInt8.min...UInt8.max {
        var changed = line
        changed[index] = byte
        guard let (key, value) = ImportReader.parsePlain(changed) else { continue }
        let object = try JSON(decoding: changed)
        #expect(object["key"]?.bytes == key && object["value"]?.bytes == value)
      }
    }
  }
}

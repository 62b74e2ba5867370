import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests range queries that return the sizes of values.
@Suite struct ValueSizeQueryTests {
  private var server = CodecTestServer()
  private var query = RangeQuery(KeyRange(prefix: Array("k".utf8)))

  init() {
    for (index, size) in [0, 300, 70_000].enumerated() {
      let put = Put(key: Array("k\(index)".utf8), value: [UInt8](repeating: 1, count: size))
      server.run(.operation(.put(put)))
    }
    query.keysOnly = true
    query.includesValueSizes = true
  }

  private func readValues() throws -> [[UInt8]]? {
    var reply: [UInt8] = []
    server.state.read(Query.range(query).encoded().span, into: &reply)
    guard case .page(let page) = try Reply(decodingAll: reply) else { return nil }
    return page.entries.map(\.value)
  }

  @Test func returnsSizesInPlaceOfValues() throws {
    #expect(try readValues() == [[0, 0, 0, 0], [0x2C, 1, 0, 0], [0x70, 0x11, 1, 0]])
  }

  @Test(arguments: [(87, 1), (88, 2)])
  mutating func sizesCountTowardByteLimit(byteLimit: UInt32, entryCount: Int) throws {
    query.byteLimit = byteLimit
    #expect(try readValues()?.count == entryCount)
  }

  @Test mutating func rejectsSizesWithoutKeysOnly() throws {
    query.keysOnly = false
    #expect(try readValues() == nil)
  }
}

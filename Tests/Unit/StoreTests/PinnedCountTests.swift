import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests counting the keys in a range at a past revision.
@Suite struct PinnedCountTests {
  private var server = CodecTestServer()

  private mutating func put(_ indices: Range<Int>, suffix: String = "") {
    let puts = indices.map { Operation.put(Put(key: Array("k\($0)\(suffix)".utf8), value: [])) }
    server.run(.operation(.transaction(TransactionOperation(then: puts))))
  }

  private func count(from start: String, to end: String, at revision: UInt64) throws -> Page? {
    var query = RangeQuery(KeyRange(from: Array(start.utf8), to: Array(end.utf8)))
    query.countOnly = true
    query.revision = Revision(revision)
    var reply: [UInt8] = []
    server.state.read(Query.range(query).encoded().span, into: &reply)
    guard case .page(let page) = try Reply(decodingAll: reply) else { return nil }
    return page
  }

  @Test mutating func countsLargeRangeInOneQuery() throws {
    put(1000..<1400)
    put(1400..<1800)
    put(1700..<2100)
    let deleted = KeyRange(prefix: Array("k11".utf8))
    server.run(.operation(.deleteRange(DeleteRange(deleted))))
    put(1100..<1150)
    for (revision, expected) in [(1, 0), (2, 399), (3, 799), (4, 999), (5, 899), (6, 949)] {
      let page = try count(from: "k1001", to: "k2000", at: UInt64(revision))
      #expect(page?.count == UInt64(expected) && page?.next == nil, "revision \(revision)")
    }
  }

  @Test mutating func scansOnePageAfterTooManyChanges() throws {
    put(1000..<1400)
    put(1400..<1800)
    put(3000..<3150, suffix: String(repeating: "a", count: 8000))
    let page = try count(from: "k", to: "l", at: 3)
    #expect(page?.count == 512 && page?.next == Array("k1512".utf8))
  }
}

import RoostBase
import RoostWire
import TestSupport
import Testing

@Suite struct EncodedPageTests {
  private static let entries: [KeyValue] = [[], [7, 8]].map { (value: [UInt8]) in
    let revisions = (Revision(2), Revision(3))
    return KeyValue(key: [1] + value, value: value, revisions: revisions, version: 4, lease: 5)
  }

  private static func decode(_ bytes: [UInt8]) -> Page? {
    var entries: [KeyValue] = []
    let page = try? EncodedPage(decodingAll: bytes.span) {
      entries.append($0.copied(from: bytes.span))
    }
    return page.map { Page(revision: $0.revision, count: 0, next: $0.next, entries: entries) }
  }

  private static func page(of reply: Reply?) -> Page? {
    switch reply {
    case .page(let page)?:
      Page(revision: page.revision, count: 0, next: page.next, entries: page.entries)
    case .value(let revision, let entry)?:
      Page(revision: revision, count: 0, next: nil, entries: entry.map { [$0] } ?? [])
    default: nil
    }
  }

  @Test(arguments: [
    Reply.page(Page(revision: Revision(9), count: 2, next: [3], entries: entries)),
    .value(revision: Revision(9), entries[1]), .value(revision: Revision(9), nil), .done,
  ])
  func agreesWithReplyDecoder(reply: Reply) {
    let bytes = reply.encoded()
    #expect(Self.decode(bytes) == Self.page(of: reply))
    #expect(bytes.indices.allSatisfy { Self.decode(Array(bytes[..<$0])) == nil })
    EncodingChecks.flipEveryBit(of: bytes) { flipped, bit in
      let page = Self.decode(flipped)
      let expected = try? Reply(decodingAll: flipped)
      #expect(expected == nil || page == Self.page(of: expected), "bit \(bit)")
    }
  }
}

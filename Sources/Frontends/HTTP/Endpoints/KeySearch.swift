import RoostBase
import RoostCodec
import RoostWire

/// The handler for `GET /v1/search`, which scans key names for a substring.
///
/// The store has no substring index, so each request examines a bounded number of keys and returns
/// a cursor. It reads no values, and the node serves other clients between its pages.
struct KeySearch: HTTPExchange {
  private static let maxPagesPerRequest = 32
  private static let pageByteLimit: UInt32 = 64 << 10
  /// The total size of the matching keys at which a response ends before its `limit`.
  private static let responseByteLimit = 256 << 10
  private static let maxTextByteCount = 1024

  private var query: RangeQuery
  private let level: ReadLevel
  private let matcher: SubstringMatcher
  private let requiresLease: Bool
  private let limit: Int

  private var matches: [JSON] = []
  private var revision = Revision.zero
  private var pageCount = 0
  private var scannedCount = 0
  private var responseByteCount = 0

  var heldByteCount: Int { matcher.byteCount + responseByteCount + 256 * matches.count }

  init(_ call: inout HTTPCall) throws(HTTPError) {
    let prefix = try call.target.takeKey("prefix") ?? []
    let from = try call.target.takeKey("from") ?? []
    let start = from.lexicographicallyPrecedes(prefix) ? prefix : from
    query = RangeQuery(KeyRange(from: start, to: KeyRange(prefix: prefix).end))
    query.keysOnly = true
    query.byteLimit = Self.pageByteLimit
    let text = try call.target.takeKey("contains", limit: Self.maxTextByteCount) ?? []
    matcher = SubstringMatcher(text)
    requiresLease = try call.target.takeFlag("leased")
    limit = Int(try KeyList.limit(&call))
    level = try call.target.takeReadLevel()
  }

  func begin(_ scope: inout HTTPScope) { scope.submit(.range(query), level) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    // Each page counts toward the user's rate limit. Failing here would lose the progress.
    if pageCount > 0, case .failure(let failure)? = try? Reply(decodingAll: reply),
      failure.code == .rateLimited
    {
      return respond(next: query.range.start, &scope)
    }
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    revision = page.revision
    pageCount += 1
    for entry in page.entries {
      guard matches.count < limit, responseByteCount < Self.responseByteLimit else {
        return respond(next: entry.key, &scope)
      }
      scannedCount += 1
      guard !requiresLease || entry.lease != 0, matcher.matches(entry.key) else { continue }
      matches.append(Self.describe(entry))
      responseByteCount += entry.key.count + 128
    }
    guard let next = page.next, pageCount < Self.maxPagesPerRequest else {
      return respond(next: page.next, &scope)
    }
    query.range = KeyRange(from: next, to: query.range.end)
    scope.submit(.range(query), .serializable)
  }

  private static func describe(_ entry: KeyValue) -> JSON {
    .members(
      ("key", JSON(bytes: entry.key)),
      ("revision", .number(entry.modified.rawValue)),
      ("createRevision", .number(entry.created.rawValue)),
      ("version", .number(entry.version)),
      ("lease", entry.lease > 0 ? .string("\(entry.lease)") : nil)
    )
  }

  private func respond(next: [UInt8]?, _ scope: inout HTTPScope) {
    scope.respond(
      HTTPResponse(
        fields: ("revision", .number(revision.rawValue)),
        ("scannedCount", .number(scannedCount)),
        ("keys", .array(matches)),
        ("next", next.map { JSON(bytes: $0) })
      )
    )
  }
}

/// A Knuth-Morris-Pratt matcher that ignores ASCII case and takes linear time on any input.
private struct SubstringMatcher: Sendable {
  private let pattern: [UInt8]
  /// For each prefix of the pattern, the length of its longest proper prefix that is also a suffix.
  private var borders = [0]

  var byteCount: Int { pattern.count + MemoryLayout<Int>.stride * borders.count }

  init(_ text: [UInt8]) {
    pattern = text.map(Self.lowercased)
    var length = 0
    for byte in pattern.dropFirst() {
      length = advance(length, with: byte)
      borders.append(length)
    }
  }

  func matches(_ text: [UInt8]) -> Bool {
    var length = 0
    for byte in text {
      guard length < pattern.count else { break }
      length = advance(length, with: Self.lowercased(byte))
    }
    return length == pattern.count
  }

  /// Returns the length of the match after `byte`, given the length before it.
  private func advance(_ matchedCount: Int, with byte: UInt8) -> Int {
    var length = matchedCount
    while length > 0, pattern[length] != byte { length = borders[length - 1] }
    return pattern[length] == byte ? length + 1 : 0
  }

  private static func lowercased(_ byte: UInt8) -> UInt8 {
    byte >= UInt8(ascii: "A") && byte <= UInt8(ascii: "Z") ? byte | 0x20 : byte
  }
}

import RoostReports
import RoostBase
import RoostWire

/// The handler for `GET /v1/keys`, which returns one page of keys with a prefix.
struct KeyList: HTTPExchange {
  static let defaultLimit: UInt32 = 100
  static let maxLimit: UInt32 = 500

  private var query: RangeQuery
  private let level: ReadLevel
  private let includesValues: Bool

  init(_ call: inout HTTPCall) throws(HTTPError) {
    var range = KeyRange(prefix: try call.target.takeKey("prefix") ?? [])
    // Appending a zero byte gives the smallest key greater than `after`.
    if let after = try call.target.takeKey("after"), !after.lexicographicallyPrecedes(range.start) {
      range = KeyRange(from: after + [0], to: range.end)
    }
    query = RangeQuery(range)
    query.limit = try Self.limit(&call)
    query.revision = Revision(try call.target.takeNumber("revision") ?? 0)
    includesValues = try call.target.takeFlag("values")
    level = try call.target.takeReadLevel()
  }

  /// Parses the page size from the `limit` parameter.
  static func limit(_ call: inout HTTPCall) throws(HTTPError) -> UInt32 {
    guard let limit = try call.target.takeNumber("limit") else { return defaultLimit }
    guard (1...UInt64(maxLimit)).contains(limit) else {
      throw HTTPError(.badRequest, "invalid limit \(limit): expected 1 to \(maxLimit)")
    }
    return UInt32(limit)
  }

  func begin(_ scope: inout HTTPScope) { scope.submit(.range(query), level) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    if page.entries.isEmpty, let next = page.next {
      // The scan hit its work limit after finding only deleted keys. Resume where it stopped.
      query.range = KeyRange(from: next, to: query.range.end)
      query.revision = page.revision
      return scope.submit(.range(query), .serializable)
    }
    let last = page.next == nil ? nil : page.entries.last?.key
    scope.respond(
      HTTPResponse(
        fields: ("revision", .number(page.revision.rawValue)),
        ("keys", .array(page.entries.map { $0.describe(withValue: includesValues) })),
        ("next", last.map { JSON(bytes: $0) })
      )
    )
  }
}

/// The handler for `GET /v1/tree`, which lists keys like a directory.
///
/// Keys that contain the delimiter after the prefix are grouped like files in a subdirectory. The
/// response lists each group's common prefix and key count. Skipping past a group takes one query,
/// however many keys it has. The counts come from separate queries, so they may reflect different
/// revisions.
struct KeyGroups: HTTPExchange {
  private static let pageByteLimit: UInt32 = 64 << 10
  /// The total size of the keys and prefixes at which a response ends before its `limit`.
  private static let responseByteLimit = 512 << 10
  private static let countStep = 1
  private static let rangeStep = 0

  private let prefix: [UInt8]
  private let delimiter: [UInt8]
  private let limit: Int
  private let level: ReadLevel
  private var start: [UInt8]
  private let end: [UInt8]?
  private var revision = Revision.zero

  private var keys: [JSON] = []
  private var groups: [(prefix: [UInt8], count: UInt64)] = []
  /// The pagination cursor: the last key or prefix listed, or `nil` if there are no more.
  private var cursor: [UInt8]?
  private var responseByteCount = 0

  var heldByteCount: Int { responseByteCount + 256 * keys.count }

  init(_ call: inout HTTPCall) throws(HTTPError) {
    prefix = try call.target.takeKey("prefix") ?? []
    delimiter = try call.target.take("delimiter") ?? [UInt8(ascii: "/")]
    guard (1...16).contains(delimiter.count) else {
      throw HTTPError(.badRequest, "delimiter must be 1 to 16 bytes long")
    }
    limit = Int(try KeyList.limit(&call))
    level = try call.target.takeReadLevel()
    let range = KeyRange(prefix: prefix)
    start = range.start
    end = range.end
    if let after = try call.target.takeKey("after") {
      // If the cursor is a group, skip every key in that group.
      let isGroup = after.count > prefix.count && after.suffix(delimiter.count) == delimiter[...]
      guard let nextStart = isGroup ? KeyRange(prefix: after).end : after + [0] else {
        throw HTTPError(.badRequest, "invalid 'after' parameter: no key can follow this prefix")
      }
      if nextStart.lexicographicallyPrecedes(start) == false { start = nextStart }
    }
  }

  private var hasRoom: Bool {
    keys.count + groups.count < limit && responseByteCount < Self.responseByteLimit
  }

  func begin(_ scope: inout HTTPScope) { requestPage(&scope, level) }

  private func requestPage(_ scope: inout HTTPScope, _ level: ReadLevel = .serializable) {
    var query = RangeQuery(KeyRange(from: start, to: end))
    query.limit = UInt32(limit)
    query.byteLimit = Self.pageByteLimit
    scope.submit(.range(query), level, step: Self.rangeStep)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    if step == Self.countStep {
      groups[groups.count - 1].count = page.count
      guard let nextStart = groups.last.flatMap({ KeyRange(prefix: $0.prefix).end }),
        end.map({ nextStart.lexicographicallyPrecedes($0) }) ?? true
      else {
        cursor = nil
        return respond(&scope)
      }
      start = nextStart
      cursor = groups.last?.prefix
      guard hasRoom else { return respond(&scope) }
      return requestPage(&scope)
    }
    revision = max(revision, page.revision)
    for entry in page.entries {
      guard hasRoom else { return respond(&scope) }
      responseByteCount += entry.key.count + 128
      if let group = group(of: entry.key) {
        groups.append((group, 0))
        var query = RangeQuery(KeyRange(prefix: group))
        query.countOnly = true
        return scope.submit(.range(query), .serializable, step: Self.countStep)
      }
      keys.append(entry.describe(withValue: false))
      cursor = entry.key
    }
    guard let nextStart = page.next else {
      cursor = nil
      return respond(&scope)
    }
    start = nextStart
    requestPage(&scope)
  }

  /// Returns the key up to and including the first delimiter after the prefix, or `nil` if there is
  /// no such delimiter.
  private func group(of key: [UInt8]) -> [UInt8]? {
    var offset = prefix.count
    while offset + delimiter.count <= key.count {
      if key[offset..<(offset + delimiter.count)] == delimiter[...] {
        return Array(key[..<(offset + delimiter.count)])
      }
      offset += 1
    }
    return nil
  }

  private func respond(_ scope: inout HTTPScope) {
    let prefixes = groups.map { group in
      JSON.members(("prefix", JSON(bytes: group.prefix)), ("keyCount", .number(group.count)))
    }
    scope.respond(
      HTTPResponse(
        fields: ("revision", .number(revision.rawValue)),
        ("prefixes", .array(prefixes)),
        ("keys", .array(keys)),
        ("next", cursor.map { JSON(bytes: $0) })
      )
    )
  }
}

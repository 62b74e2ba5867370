import RoostReports
import RoostBase
import RoostWire

/// `GET /v1/keys/PREFIX?list`: keys that begin alike, a page at a time.
struct KeyList: HTTPExchange {
  static let defaultLimit: UInt32 = 100
  static let maxLimit: UInt32 = 500

  private var query: RangeQuery
  private let level: ReadLevel
  private let withValues: Bool

  init(_ call: inout HTTPCall, prefix: [UInt8]) throws(HTTPError) {
    var range = KeyRange(prefix: prefix)
    // The first key behind another one is that key with a zero byte.
    if let after = try call.target.take("after"), !after.lexicographicallyPrecedes(range.start) {
      range = KeyRange(from: after + [0], to: range.end)
    }
    query = RangeQuery(range)
    query.limit = try Self.limit(&call)
    query.revision = Revision(try call.target.takeNumber("at") ?? 0)
    withValues = try call.target.takeFlag("values")
    level = try call.target.takeFlag("local") ? .serializable : .linearizable
  }

  /// How many items a client wants at once.
  static func limit(_ call: inout HTTPCall) throws(HTTPError) -> UInt32 {
    guard let limit = try call.target.takeNumber("limit") else { return defaultLimit }
    guard (1...UInt64(maxLimit)).contains(limit) else {
      throw HTTPError(.badRequest, "limit is 1 to \(maxLimit)")
    }
    return UInt32(limit)
  }

  func begin(_ turn: inout HTTPTurn) { turn.submit(.range(query), level) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    if page.entries.isEmpty, let next = page.next {
      // Only removed keys were seen; what a page may look at is bounded.
      query = query.resuming(from: next, at: page.revision)
      return turn.submit(.range(query), .serializable)
    }
    let last = page.next == nil ? nil : page.entries.last?.key
    turn.respond(
      HTTPResponse(
        json: .members(
          ("revision", .number(page.revision.rawValue)),
          ("keys", .list(page.entries.map { $0.describe(withValue: withValues) })),
          ("next", last.map { JSON(bytes: $0) })
        )
      )
    )
  }
}

extension RangeQuery {
  /// The same question from `start` on, at the revision that was read before.
  func resuming(from start: [UInt8], at revision: Revision) -> RangeQuery {
    var query = RangeQuery(KeyRange(from: start, to: range.end))
    query.limit = limit
    query.byteLimit = byteLimit
    query.revision = revision
    return query
  }
}

/// `GET /v1/keys/PREFIX?list&delimiter=/`: what there is one level below, as folders are listed.
///
/// Keys that go on behind the next delimiter are told as one prefix with their number. Each prefix is passed over in one
/// step, however many keys it has. The numbers are of moments close to each other, not of one revision.
struct KeyGroups: HTTPExchange {
  private static let pageBytes: UInt32 = 64 << 10
  private static let count = 1
  private static let range = 0

  private let prefix: [UInt8]
  private let delimiter: [UInt8]
  private let limit: Int
  private let level: ReadLevel
  private var start: [UInt8]
  private let end: [UInt8]?
  private var revision = Revision.zero

  private var keys: [JSON] = []
  private var groups: [(prefix: [UInt8], count: UInt64)] = []
  /// The last key or prefix that was told, if there are more.
  private var next: [UInt8]?

  init(_ call: inout HTTPCall, prefix: [UInt8], delimiter: [UInt8]) throws(HTTPError) {
    guard (1...16).contains(delimiter.count) else {
      throw HTTPError(.badRequest, "a delimiter has 1 to 16 bytes", hint: "delimiter=/")
    }
    self.prefix = prefix
    self.delimiter = delimiter
    limit = Int(try KeyList.limit(&call))
    level = try call.target.takeFlag("local") ? .serializable : .linearizable
    let range = KeyRange(prefix: prefix)
    start = range.start
    end = range.end
    if let after = try call.target.take("after") {
      // Behind a prefix comes what does not begin with it.
      let isGroup = after.count > prefix.count && after.suffix(delimiter.count) == delimiter[...]
      guard let behind = isGroup ? KeyRange(prefix: after).end : after + [0] else {
        throw HTTPError(.badRequest, "nothing stands behind that key")
      }
      if behind.lexicographicallyPrecedes(start) == false { start = behind }
    }
  }

  var heldByteCount: Int { (keys.count + groups.count) * 128 }

  func begin(_ turn: inout HTTPTurn) { requestPage(&turn, level) }

  private func requestPage(_ turn: inout HTTPTurn, _ level: ReadLevel = .serializable) {
    var query = RangeQuery(KeyRange(from: start, to: end))
    query.limit = UInt32(limit)
    query.byteLimit = Self.pageBytes
    turn.submit(.range(query), level, step: Self.range)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard case .page(let page) = try Reply(reply) else { throw .unexpectedReply }
    if step == Self.count {
      groups[groups.count - 1].count = page.count
      guard let behind = groups.last.flatMap({ KeyRange(prefix: $0.prefix).end }),
        end.map({ behind.lexicographicallyPrecedes($0) }) ?? true
      else {
        next = nil
        return respond(&turn)
      }
      start = behind
      guard keys.count + groups.count < limit else {
        next = groups.last?.prefix
        return respond(&turn)
      }
      return requestPage(&turn)
    }
    revision = max(revision, page.revision)
    for entry in page.entries {
      guard keys.count + groups.count < limit else { return respond(&turn) }
      if let group = group(of: entry.key) {
        groups.append((group, 0))
        var query = RangeQuery(KeyRange(prefix: group))
        query.countOnly = true
        return turn.submit(.range(query), .serializable, step: Self.count)
      }
      keys.append(entry.describe(withValue: false))
      next = entry.key
    }
    guard let behind = page.next else {
      next = nil
      return respond(&turn)
    }
    start = behind
    requestPage(&turn)
  }

  /// The key up to the first delimiter behind the prefix; nil if there is none.
  private func group(of key: [UInt8]) -> [UInt8]? {
    var place = prefix.count
    while place + delimiter.count <= key.count {
      if key[place..<(place + delimiter.count)] == delimiter[...] {
        return Array(key[..<(place + delimiter.count)])
      }
      place += 1
    }
    return nil
  }

  private func respond(_ turn: inout HTTPTurn) {
    let prefixes = groups.map { group in
      JSON.members(("prefix", JSON(bytes: group.prefix)), ("count", .number(group.count)))
    }
    turn.respond(
      HTTPResponse(
        json: .members(
          ("revision", .number(revision.rawValue)),
          ("prefixes", .list(prefixes)),
          ("keys", .list(keys)),
          ("next", next.map { JSON(bytes: $0) })
        )
      )
    )
  }
}

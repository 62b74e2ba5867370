import RoostBase

/// A cursor that reads the entries of a ``DeferredReply`` one page at a time.
///
/// Send ``nextQuery`` to a node that has applied the transaction and pass the result to
/// ``advance(past:)``, until there is no next query. Then ``reply(with:)`` returns the reply that
/// the operation would have produced if replies had no size limit.
package struct DeferredReader: Sendable {
  /// The query for the next page, or `nil` if all entries have been read.
  package private(set) var nextQuery: RangeQuery?

  private let summary: Reply
  private let countsOnly: Bool
  /// The keys whose versions in the history are newer than the operation's step.
  private var supersededKeys: Set<[UInt8]> = []
  /// The entries of those keys that haven't been returned yet, from last to first.
  private var supersededEntries: [KeyValue] = []
  private var remainingCount: Int
  /// The cursor for the keys that the operation's limit excluded.
  private var nextKey: [UInt8]?

  /// Creates a reader, or returns `nil` if the operation doesn't return entries.
  package init?(_ operation: Operation, _ reply: DeferredReply, superseded: [SupersededVersion]) {
    guard var query = Self.query(for: operation, summary: reply.summary) else { return nil }
    query.revision = reply.point.revision
    query.changeCount = reply.point.changeCount
    summary = reply.summary
    countsOnly = query.countOnly
    // Counting needs the keys, because some of them may be superseded.
    if query.countOnly {
      query.countOnly = false
      query.keysOnly = true
      query.limit = 0
    }
    query.byteLimit = 0
    remainingCount = query.limit == 0 ? .max : Int(query.limit)
    nextQuery = query
    for version in superseded.dropFirst(Int(reply.firstSuperseded)) {
      let entry = version.entry
      guard version.changeIndex < reply.point.changeCount, query.range.contains(entry.key),
        supersededKeys.insert(entry.key).inserted, entry.version > 0, query.matchesFilter(entry)
      else { continue }
      supersededEntries.append(query.keysOnly ? entry.keyOnly : entry)
    }
    supersededEntries.sort { query.orders($1, before: $0) }
  }

  /// Handles the reply to ``nextQuery`` and returns the result's next entries, if there are any.
  package mutating func advance(past page: Page) -> [KeyValue] {
    guard var query = nextQuery.take() else { return [] }
    if let next = page.next {
      let range = query.range
      query.range =
        query.isReverse
        ? KeyRange(from: range.start, to: next) : KeyRange(from: next, to: range.end)
    }
    var entries = page.entries
    if !supersededKeys.isEmpty {
      entries.removeAll { [supersededKeys] in supersededKeys.contains($0.key) }
      while let entry = supersededEntries.last, page.next == nil || !query.range.contains(entry.key)
      {
        entries.append(supersededEntries.removeLast())
      }
      entries.sort { query.orders($0, before: $1) }
    }
    guard entries.count <= remainingCount else {
      nextKey = entries[remainingCount].key + (query.isReverse ? [0] : [])
      return Array(entries[..<remainingCount])
    }
    remainingCount -= entries.count
    query.limit = UInt32(clamping: remainingCount)
    if remainingCount == 0 { nextKey = page.next } else if page.next != nil { nextQuery = query }
    return entries
  }

  /// Returns the operation's reply, given all entries that ``advance(past:)`` returned.
  package func reply(with entries: [KeyValue]) -> Reply {
    switch summary {
    case .value(let revision, _): return .value(revision: revision, entries.first)
    case .page(let page):
      let count = UInt64(entries.count)
      let listed = countsOnly ? [] : entries
      return .page(Page(revision: page.revision, count: count, next: nextKey, entries: listed))
    case .written(var write):
      write.previous = entries.first
      return .written(write)
    case .deleted(var deletion):
      deletion.previous = entries
      return .deleted(deletion)
    default: return summary
    }
  }

  private static func query(for operation: Operation, summary: Reply) -> RangeQuery? {
    func query(_ key: [UInt8]) -> RangeQuery { RangeQuery(KeyRange(from: key, to: key + [0])) }
    switch (operation, summary) {
    case (.get(let get), .value): return query(get.key)
    case (.put(let put), .written): return query(put.key)
    case (.update(let update), .written): return query(update.key)
    case (.delete(let delete), .deleted): return query(delete.key)
    case (.range(let range), .page): return range
    case (.deleteRange(let delete), .deleted(let deletion)):
      var range = RangeQuery(delete.range)
      range.limit = UInt32(clamping: deletion.count)
      return range
    default: return nil
    }
  }
}

extension RangeQuery {
  fileprivate func matchesFilter(_ entry: KeyValue) -> Bool {
    guard let filter else { return true }
    return filter.modified.contains(entry.modified) && filter.created.contains(entry.created)
  }

  fileprivate func orders(_ first: KeyValue, before second: KeyValue) -> Bool {
    isReverse
      ? second.key.lexicographicallyPrecedes(first.key)
      : first.key.lexicographicallyPrecedes(second.key)
  }
}

extension KeyValue {
  fileprivate var keyOnly: KeyValue {
    KeyValue(key: key, value: [], revisions: (created, modified), version: version, lease: lease)
  }
}

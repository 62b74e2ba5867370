public import RoostValues
import RoostWire

/// A reader that fetches a key range page by page, using the first page's revision for all later
/// pages.
struct PageReader {
  private let cluster: ClusterClient
  private var keys: Keys
  private var query: PageQuery
  private let limit: Int
  private var count = 0
  private var isAtEnd = false
  /// The cursor for the next page, or `nil` at the end of the range.
  private(set) var nextKey: Key?

  init(_ cluster: ClusterClient, _ keys: Keys, _ query: PageQuery) {
    self.cluster = cluster
    self.keys = keys
    self.query = query
    limit = query.limit
  }

  /// The revision being read, or 0 if it hasn't been determined yet.
  var revision: UInt64 { query.revision }

  /// Returns the next page, or `nil` if there are no more.
  mutating func next() async throws -> [Entry<[UInt8]>]? {
    guard !isAtEnd else { return nil }
    if limit > 0 { query.limit = limit - count }
    let page = try await cluster.page(keys, query)
    query.revision = page.revision.rawValue
    count += page.values.count
    nextKey = page.next
    let range = keys.range
    if let next = page.next, limit == 0 || count < limit {
      keys =
        query.isReverse
        ? .range(from: Key(bytes: range.start), to: next)
        : .range(from: next, to: range.end.map { Key(bytes: $0) })
    } else {
      isAtEnd = true
    }
    return page.values
  }
}

/// An asynchronous sequence of the entries in a key range at a single revision.
///
/// Entries are fetched one page at a time, so the range doesn't need to fit in memory. If iteration
/// takes so long that the revision is compacted, the sequence throws a ``RoostError`` with the
/// code `compacted`.
public struct Entries<Value: Storable>: AsyncSequence, Sendable {
  let pages: PageReader
  let prefix: Key

  /// Creates an iterator that starts at the beginning of the range.
  public func makeAsyncIterator() -> AsyncIterator { AsyncIterator(pages: pages, prefix: prefix) }

  /// Collects all entries into an array.
  ///
  /// Use this method only for ranges that fit in memory.
  ///
  /// - Returns: The entries in iteration order.
  /// - Throws: ``RoostError`` if a page can't be read or a value can't be decoded.
  public func all() async throws -> [Entry<Value>] {
    var entries: [Entry<Value>] = []
    for try await entry in self { entries.append(entry) }
    return entries
  }

  /// An iterator over the entries in a key range.
  public struct AsyncIterator: AsyncIteratorProtocol {
    private var pages: PageReader
    private let prefix: Key
    private var page: [Entry<[UInt8]>] = []
    private var index = 0

    fileprivate init(pages: PageReader, prefix: Key) {
      self.pages = pages
      self.prefix = prefix
    }

    /// Advances to the next entry, fetching another page if necessary.
    ///
    /// - Parameter actor: The caller's actor isolation.
    /// - Returns: The next entry, or `nil` at the end of the range.
    /// - Throws: ``RoostError`` if a page can't be read or the value can't be decoded.
    public mutating func next(
      isolation actor: isolated (any Actor)? = #isolation
    ) async throws -> Entry<Value>? {
      while index == page.count {
        guard let next = try await pages.next() else { return nil }
        page = next
        index = 0
      }
      defer { index += 1 }
      return try page[index].decoded(as: Value.self, below: prefix)
    }
  }
}

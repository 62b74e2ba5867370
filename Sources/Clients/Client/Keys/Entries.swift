public import RoostValues
import RoostWire

/// Reads a range page after page, all at the revision of the first page.
struct PageReader {
  private let cluster: Cluster
  private var keys: Keys
  private var query: PageQuery
  private let limit: Int
  private var count = 0
  private var isAtEnd = false
  /// Where the range goes on behind the last page; nil at its end.
  private(set) var nextKey: Key?

  init(_ cluster: Cluster, _ keys: Keys, _ query: PageQuery) {
    self.cluster = cluster
    self.keys = keys
    self.query = query
    limit = query.limit
  }

  /// The revision that is read; 0 before the first page.
  var revision: UInt64 { query.revision }

  /// The next page; nil after the last one.
  mutating func next() async throws -> [Entry<[UInt8]>]? {
    guard !isAtEnd else { return nil }
    if limit > 0 { query.limit = limit - count }
    let page = try await cluster.page(keys, query)
    query.revision = page.revision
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

/// The keys of a range with their values, as they were at one revision.
///
/// They are read a page at a time, so that a range may be larger than the memory. Reading each page anew is possible as long as the
/// cluster has the history: a reader that takes many minutes may get a ``ClientError`` with the code `compacted`.
public struct Entries<Value: Storable>: AsyncSequence, Sendable {
  /// A key with its value.
  public typealias Element = Entry<Value>

  private let cluster: Cluster
  private let prefix: Key
  private let keys: Keys
  private let query: PageQuery

  init(_ cluster: Cluster, below prefix: Key, _ keys: Keys, _ query: PageQuery) {
    self.cluster = cluster
    self.prefix = prefix
    self.keys = keys
    self.query = query
  }

  /// Reads the range from its beginning.
  public func makeAsyncIterator() -> AsyncIterator {
    AsyncIterator(pages: PageReader(cluster, keys, query), prefix: prefix)
  }

  /// All of them, for ranges that are known to be small.
  public func all() async throws -> [Entry<Value>] {
    var entries: [Entry<Value>] = []
    for try await entry in self { entries.append(entry) }
    return entries
  }

  /// Reads a range.
  public struct AsyncIterator: AsyncIteratorProtocol {
    /// A key with its value.
    public typealias Element = Entry<Value>

    private var pages: PageReader
    private let prefix: Key
    private var page: [Entry<[UInt8]>] = []
    private var index = 0

    fileprivate init(pages: PageReader, prefix: Key) {
      self.pages = pages
      self.prefix = prefix
    }

    /// The next key; nil behind the last one.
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

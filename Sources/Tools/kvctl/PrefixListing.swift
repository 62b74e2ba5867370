import RoostClient
import RoostWire

/// A directory-style listing of the keys under a prefix, using `/` as the separator.
///
/// Keys that contain another slash after the prefix are grouped into directories. The listing
/// counts each directory's keys with one request, regardless of their number, and then skips past
/// them. Because the requests are separate, the counts may come from different revisions.
struct PrefixListing {
  enum Item {
    case key(Entry<[UInt8]>)
    case directory(prefix: [UInt8], count: Int)

    var count: Int {
      switch self {
      case .key: 1
      case .directory(_, let count): count
      }
    }
  }

  private static let slash = UInt8(ascii: "/")
  private static let pageLimit = 100

  /// The highest revision of any page that was read.
  private(set) var revision: UInt64 = 0
  private(set) var items: [Item] = []

  init(
    below prefix: [UInt8],
    in cluster: Cluster,
    _ consistency: ReadConsistency = .linearizable
  ) async throws {
    let range = KeyRange(prefix: prefix)
    let end = range.end.map { Key(bytes: $0) }
    var start: [UInt8]? = range.start
    var query = PageQuery()
    query.consistency = consistency
    query.limit = Self.pageLimit
    while let from = start {
      let page = try await cluster.page(.range(from: Key(bytes: from), to: end), query)
      revision = max(revision, page.revision.rawValue)
      start = page.next?.bytes
      for entry in page.values {
        guard let directory = Self.directory(of: entry.key.bytes, below: prefix.count) else {
          items.append(.key(entry))
          continue
        }
        let count = try await cluster.count(
          .prefix(Key(bytes: directory)),
          consistency: consistency
        )
        items.append(.directory(prefix: directory, count: count))
        start = KeyRange(prefix: directory).end
        break
      }
    }
  }

  /// Returns the start of `key` up to and including the first slash after the prefix, or `nil` if
  /// there is no such slash.
  private static func directory(of key: [UInt8], below prefixLength: Int) -> [UInt8]? {
    key[prefixLength...].firstIndex(of: slash).map { Array(key[...$0]) }
  }
}

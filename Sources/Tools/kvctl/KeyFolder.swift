import RoostClient
import RoostWire

/// What there is one level below a prefix, as folders are listed: `/` ends a level.
///
/// Keys that go on behind the next slash are told as one folder with their number. Each folder is passed over in one step,
/// however many keys it has, so the numbers are of moments close to each other, not of one revision.
struct KeyFolder {
  enum Item {
    case key(Entry<[UInt8]>)
    case folder(prefix: [UInt8], count: Int)

    var count: Int {
      switch self {
      case .key: 1
      case .folder(_, let count): count
      }
    }
  }

  private static let slash = UInt8(ascii: "/")
  private static let pageLimit = 100

  /// The revision that was read first.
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
      revision = max(revision, page.revision)
      start = page.next?.bytes
      for entry in page.values {
        guard let folder = Self.folder(of: entry.key.bytes, below: prefix.count) else {
          items.append(.key(entry))
          continue
        }
        let count = try await cluster.count(.prefix(Key(bytes: folder)), consistency)
        items.append(.folder(prefix: folder, count: count))
        start = KeyRange(prefix: folder).end
        break
      }
    }
  }

  /// The key up to the first slash behind the prefix; nil if there is none.
  private static func folder(of key: [UInt8], below count: Int) -> [UInt8]? {
    key[count...].firstIndex(of: slash).map { Array(key[...$0]) }
  }
}

import RoostClient
import RoostWire

/// A directory-style listing of the keys under a prefix, using `/` as the separator.
///
/// Keys that contain another slash after the prefix are grouped into directories. Small directories
/// are counted from the pages of one scan. A large one is counted with a single request and then
/// skipped. Because the requests are separate, the counts may come from different revisions.
enum PrefixListing {
  enum Item {
    case key(Entry<[UInt8]>)
    case directory(prefix: [UInt8], count: Int)

    var name: [UInt8] {
      switch self {
      case .key(let entry): entry.key.bytes
      case .directory(let prefix, _): prefix
      }
    }

    var count: Int {
      switch self {
      case .key: 1
      case .directory(_, let count): count
      }
    }
  }

  /// Calls `body` in key order with each directory that is `depth` levels below the prefix, and
  /// with each key that isn't in such a directory.
  ///
  /// If the query includes the sizes of values, directories count bytes instead of keys.
  ///
  /// - Returns: The highest revision of any page that was read.
  @discardableResult
  static func scan(
    below prefix: [UInt8],
    depth: Int,
    in cluster: ClusterClient,
    _ query: PageQuery,
    _ body: (Item) -> Void
  ) async throws -> UInt64 {
    let range = KeyRange(prefix: prefix)
    let end = range.end.map { Key(bytes: $0) }
    var start: [UInt8]? = range.start
    var revision: UInt64 = 0
    var current: (prefix: [UInt8], count: Int)?
    while let from = start {
      let page = try await cluster.page(.range(from: Key(bytes: from), to: end), query)
      revision = max(revision, page.revision.rawValue)
      start = page.next?.bytes
      for entry in page.values {
        let key = entry.key.bytes
        let weight = query.includesValueSizes ? byteCount(of: entry) : 1
        if let (name, count) = current {
          if key.starts(with: name) {
            current = (name, count + weight)
            continue
          }
          body(.directory(prefix: name, count: count))
        }
        current = directory(of: key, below: prefix.count, depth: depth).map { ($0, weight) }
        if current == nil { body(.key(entry)) }
      }
      // A directory that fills half of a page probably fills the next one too.
      guard let (name, count) = current, start?.starts(with: name) == true,
        2 * count >= page.values.count, !query.includesValueSizes
      else { continue }
      let keys = Keys.prefix(Key(bytes: name))
      current = (name, try await cluster.count(keys, consistency: query.consistency))
      start = KeyRange(prefix: name).end
    }
    if let (name, count) = current { body(.directory(prefix: name, count: count)) }
    return revision
  }

  /// Returns the combined size of a key and its value, given an entry that has the value's size.
  static func byteCount(of entry: Entry<[UInt8]>) -> Int {
    entry.key.bytes.count + entry.value.reversed().reduce(0) { $0 << 8 | Int($1) }
  }

  /// Returns the start of `key` up to and including the slash that ends the given level below the
  /// prefix, or `nil` if there is no such slash.
  static func directory(of key: [UInt8], below prefixLength: Int, depth: Int) -> [UInt8]? {
    var end = prefixLength
    for _ in 0..<depth {
      guard let slash = key[end...].firstIndex(of: UInt8(ascii: "/")) else { return nil }
      end = slash + 1
    }
    return Array(key[..<end])
  }
}

import RoostBase

/// A database file of bbolt, in which etcd keeps its store: made at once, page after page.
///
/// Integers are little-endian. A page begins with 16 bytes: its number 8, kind 2, number of elements 2, further pages that it
/// takes up 4. The first two pages say where the root lies, the third lists free pages, of which there are none. A bucket is
/// a tree: leaves hold keys with their values, branches the first key of each page below.
struct BoltFile: Sendable {
  /// Keys with their values, in order.
  struct Bucket: Sendable {
    let name: [UInt8]
    let entries: [(key: [UInt8], value: [UInt8])]
  }

  private static let pageByteCount = 4096
  private static let headByteCount = 16

  private enum Content: Sendable {
    case branch(pages: Range<Int>)
    case leaf(bucket: Int, entries: Range<Int>)
    /// The list of buckets.
    case root
  }

  private struct Page: Sendable {
    let content: Content
    let number: Int
    /// How many pages it takes up.
    let width: Int
    let firstKey: [UInt8]
  }

  private let buckets: [Bucket]
  private var pages: [Page] = []
  /// For each bucket where its tree begins.
  private var roots: [Int] = []
  /// The first page number that is not in use.
  private var end = 3
  /// The next page to write.
  private var written = -3

  /// Plans a file of those buckets, which are ordered by name.
  init(_ buckets: [Bucket]) {
    self.buckets = buckets
    for place in buckets.indices { plan(place) }
    let sizes = buckets.map { 16 + $0.name.count + 16 }
    append(.root, byteCount: sizes.reduce(0, +), firstKey: [])
  }

  var byteCount: Int { end * Self.pageByteCount }

  private mutating func append(_ content: Content, byteCount: Int, firstKey: [UInt8]) {
    let width = max((Self.headByteCount + byteCount - 1) / Self.pageByteCount + 1, 1)
    pages.append(Page(content: content, number: end, width: width, firstKey: firstKey))
    end += width
  }

  /// Plans the pages of a bucket: its leaves, and branches above them until one page is above all.
  private mutating func plan(_ bucket: Int) {
    let entries = buckets[bucket].entries
    var level = pages.count
    paginate(entries.map { 16 + $0.key.count + $0.value.count }) { range, byteCount, pages in
      let firstKey = range.isEmpty ? [] : entries[range.lowerBound].key
      pages.append(.leaf(bucket: bucket, entries: range), byteCount: byteCount, firstKey: firstKey)
    }
    while pages.count - level > 1 {
      let below = level..<pages.count
      level = pages.count
      paginate(pages[below].map { 16 + $0.firstKey.count }) { range, byteCount, pages in
        let part = (below.lowerBound + range.lowerBound)..<(below.lowerBound + range.upperBound)
        let firstKey = pages.pages[part.lowerBound].firstKey
        pages.append(.branch(pages: part), byteCount: byteCount, firstKey: firstKey)
      }
    }
    roots.append(pages[pages.count - 1].number)
  }

  /// Cuts elements of those sizes into pages; there is one page at least.
  private mutating func paginate(
    _ sizes: [Int],
    _ body: (Range<Int>, Int, inout BoltFile) -> Void
  ) {
    var (start, byteCount) = (0, 0)
    for (place, size) in sizes.enumerated() {
      if place > start + 1, Self.headByteCount + byteCount + size > Self.pageByteCount {
        body(start..<place, byteCount, &self)
        (start, byteCount) = (place, 0)
      }
      byteCount += size
    }
    body(start..<sizes.count, byteCount, &self)
  }

  // MARK: Writing

  /// The next pages, about so many bytes of them; nil after the last.
  mutating func next(_ byteCount: Int) -> [UInt8]? {
    guard written < pages.count else { return nil }
    var bytes: [UInt8] = []
    while written < pages.count, bytes.count < byteCount {
      bytes += written < 0 ? preface(written + 3) : encode(pages[written])
      written += 1
    }
    return bytes
  }

  private static func head(_ number: Int, kind: UInt16, count: Int, width: Int) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: UInt64(number))
    bytes.append(littleEndian: kind)
    bytes.append(littleEndian: UInt16(truncatingIfNeeded: count))
    bytes.append(littleEndian: UInt32(width - 1))
    return bytes
  }

  /// One of the first three pages.
  private func preface(_ number: Int) -> [UInt8] {
    guard number < 2 else { return Self.padded(Self.head(number, kind: 16, count: 0, width: 1), 1) }
    var meta: [UInt8] = []
    for word in [0xED0C_DAED, 2, UInt32(Self.pageByteCount), 0] { meta.append(littleEndian: word) }
    let root = pages[pages.count - 1].number
    for word in [root, 0, 2, end, number] { meta.append(littleEndian: UInt64(word)) }
    // FNV-1a.
    let sum = meta.reduce(0xCBF2_9CE4_8422_2325 as UInt64) { ($0 ^ UInt64($1)) &* 0x100_0000_01B3 }
    meta.append(littleEndian: sum)
    return Self.padded(Self.head(number, kind: 4, count: 0, width: 1) + meta, 1)
  }

  private static func padded(_ bytes: [UInt8], _ width: Int) -> [UInt8] {
    bytes + [UInt8](repeating: 0, count: width * pageByteCount - bytes.count)
  }

  private func encode(_ page: Page) -> [UInt8] {
    switch page.content {
    case .leaf(let bucket, let range):
      return leaf(page, buckets[bucket].entries[range], flags: 0)
    case .root:
      let entries = zip(buckets, roots).map { bucket, root in
        var value: [UInt8] = []
        value.append(littleEndian: UInt64(root))
        value.append(littleEndian: UInt64(0))
        return (key: bucket.name, value: value)
      }
      return leaf(page, entries[...], flags: 1)
    case .branch(let below):
      var head = Self.head(page.number, kind: 1, count: below.count, width: page.width)
      var keys: [UInt8] = []
      for (place, child) in pages[below].enumerated() {
        // Where the key lies, counted from this element.
        head.append(littleEndian: UInt32(16 * (below.count - place) + keys.count))
        head.append(littleEndian: UInt32(child.firstKey.count))
        head.append(littleEndian: UInt64(child.number))
        keys += child.firstKey
      }
      return Self.padded(head + keys, page.width)
    }
  }

  private func leaf(
    _ page: Page,
    _ entries: ArraySlice<(key: [UInt8], value: [UInt8])>,
    flags: UInt32
  ) -> [UInt8] {
    var head = Self.head(page.number, kind: 2, count: entries.count, width: page.width)
    var content: [UInt8] = []
    for (place, entry) in entries.enumerated() {
      head.append(littleEndian: flags)
      head.append(littleEndian: UInt32(16 * (entries.count - place) + content.count))
      head.append(littleEndian: UInt32(entry.key.count))
      head.append(littleEndian: UInt32(entry.value.count))
      content += entry.key
      content += entry.value
    }
    return Self.padded(head + content, page.width)
  }
}

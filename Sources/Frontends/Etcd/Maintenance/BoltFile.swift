import RoostBase

/// A sequential writer for bbolt, the database format that etcd uses for its store.
///
/// Integers are little-endian. Each page starts with a 16-byte header: page ID (8 bytes), type (2),
/// element count (2), and overflow page count (4). Pages 0 and 1 are meta pages that point to the
/// root, and page 2 is an empty freelist. Each bucket is a B+ tree whose leaves hold key-value
/// pairs and whose branches hold the first key of each child.
struct BoltFile: Sendable {
  /// A named collection of key-value pairs, sorted by key.
  struct Bucket: Sendable {
    let name: [UInt8]
    let entries: [(key: [UInt8], value: [UInt8])]
  }

  private static let pageByteCount = 4096
  private static let headerByteCount = 16

  private enum Content: Sendable {
    case branch(pages: Range<Int>)
    case leaf(bucket: Int, entries: Range<Int>)
    /// The root page, which lists the buckets.
    case root
  }

  private struct Page: Sendable {
    let content: Content
    let pageID: Int
    /// The number of physical pages occupied, including overflow pages.
    let pageCount: Int
    let firstKey: [UInt8]
  }

  private let buckets: [Bucket]
  private var pages: [Page] = []
  /// The root page ID of each bucket.
  private var rootPageIDs: [Int] = []
  /// The first unallocated page ID.
  private var nextPageID = 3
  /// The index in `pages` to write next, where negative values denote the three reserved pages.
  private var writeIndex = -3

  /// Computes the page layout for `buckets`, which must be sorted by name.
  init(_ buckets: [Bucket]) {
    self.buckets = buckets
    for index in buckets.indices { layOutBucket(index) }
    let sizes = buckets.map { 16 + $0.name.count + 16 }
    append(.root, byteCount: sizes.reduce(0, +), firstKey: [])
  }

  var byteCount: Int { nextPageID * Self.pageByteCount }

  private mutating func append(_ content: Content, byteCount: Int, firstKey: [UInt8]) {
    let pageCount = max((Self.headerByteCount + byteCount - 1) / Self.pageByteCount + 1, 1)
    pages.append(
      Page(content: content, pageID: nextPageID, pageCount: pageCount, firstKey: firstKey)
    )
    nextPageID += pageCount
  }

  /// Allocates a bucket's leaf pages, then adds levels of branch pages until one root remains.
  private mutating func layOutBucket(_ bucket: Int) {
    let entries = buckets[bucket].entries
    var levelStart = pages.count
    paginate(entries.map { 16 + $0.key.count + $0.value.count }) { range, byteCount, file in
      let firstKey = range.isEmpty ? [] : entries[range.lowerBound].key
      file.append(.leaf(bucket: bucket, entries: range), byteCount: byteCount, firstKey: firstKey)
    }
    while pages.count - levelStart > 1 {
      let childLevel = levelStart..<pages.count
      levelStart = pages.count
      paginate(pages[childLevel].map { 16 + $0.firstKey.count }) { range, byteCount, file in
        let children =
          (childLevel.lowerBound + range.lowerBound)..<(childLevel.lowerBound + range.upperBound)
        let firstKey = file.pages[children.lowerBound].firstKey
        file.append(.branch(pages: children), byteCount: byteCount, firstKey: firstKey)
      }
    }
    rootPageIDs.append(pages[pages.count - 1].pageID)
  }

  /// Groups elements of the given sizes into pages and calls `body` for each page.
  ///
  /// If there are no elements, `body` is called once with an empty page.
  private mutating func paginate(
    _ sizes: [Int],
    _ body: (Range<Int>, Int, inout BoltFile) -> Void
  ) {
    var (start, byteCount) = (0, 0)
    for (index, size) in sizes.enumerated() {
      if index > start + 1, Self.headerByteCount + byteCount + size > Self.pageByteCount {
        body(start..<index, byteCount, &self)
        (start, byteCount) = (index, 0)
      }
      byteCount += size
    }
    body(start..<sizes.count, byteCount, &self)
  }

  // MARK: Writing

  /// Returns roughly `byteCount` bytes of encoded pages, or `nil` at the end of the file.
  mutating func nextChunk(_ byteCount: Int) -> [UInt8]? {
    guard writeIndex < pages.count else { return nil }
    var bytes: [UInt8] = []
    while writeIndex < pages.count, bytes.count < byteCount {
      bytes += writeIndex < 0 ? encodeReservedPage(writeIndex + 3) : encode(pages[writeIndex])
      writeIndex += 1
    }
    return bytes
  }

  private static func pageHeader(_ pageID: Int, kind: UInt16, count: Int, pageCount: Int) -> [UInt8]
  {
    var bytes: [UInt8] = []
    bytes.append(littleEndian: UInt64(pageID))
    bytes.append(littleEndian: kind)
    bytes.append(littleEndian: UInt16(truncatingIfNeeded: count))
    bytes.append(littleEndian: UInt32(pageCount - 1))
    return bytes
  }

  /// Encodes a meta page (ID 0 or 1) or the freelist page (ID 2).
  private func encodeReservedPage(_ pageID: Int) -> [UInt8] {
    guard pageID < 2 else {
      return Self.padded(Self.pageHeader(pageID, kind: 16, count: 0, pageCount: 1), 1)
    }
    var meta: [UInt8] = []
    for word in [0xED0C_DAED, 2, UInt32(Self.pageByteCount), 0] { meta.append(littleEndian: word) }
    let root = pages[pages.count - 1].pageID
    for word in [root, 0, 2, nextPageID, pageID] { meta.append(littleEndian: UInt64(word)) }
    // bbolt checksums meta pages with 64-bit FNV-1a.
    let checksum = meta.reduce(0xCBF2_9CE4_8422_2325 as UInt64) {
      ($0 ^ UInt64($1)) &* 0x100_0000_01B3
    }
    meta.append(littleEndian: checksum)
    return Self.padded(Self.pageHeader(pageID, kind: 4, count: 0, pageCount: 1) + meta, 1)
  }

  private static func padded(_ bytes: [UInt8], _ pageCount: Int) -> [UInt8] {
    bytes + [UInt8](repeating: 0, count: pageCount * pageByteCount - bytes.count)
  }

  private func encode(_ page: Page) -> [UInt8] {
    switch page.content {
    case .leaf(let bucket, let range):
      return encodeLeaf(page, buckets[bucket].entries[range], flags: 0)
    case .root:
      let entries = zip(buckets, rootPageIDs).map { bucket, root in
        var value: [UInt8] = []
        value.append(littleEndian: UInt64(root))
        value.append(littleEndian: UInt64(0))
        return (key: bucket.name, value: value)
      }
      return encodeLeaf(page, entries[...], flags: 1)
    case .branch(let children):
      var header = Self.pageHeader(
        page.pageID,
        kind: 1,
        count: children.count,
        pageCount: page.pageCount
      )
      var keys: [UInt8] = []
      for (index, child) in pages[children].enumerated() {
        // The key's offset is relative to the start of this element.
        header.append(littleEndian: UInt32(16 * (children.count - index) + keys.count))
        header.append(littleEndian: UInt32(child.firstKey.count))
        header.append(littleEndian: UInt64(child.pageID))
        keys += child.firstKey
      }
      return Self.padded(header + keys, page.pageCount)
    }
  }

  private func encodeLeaf(
    _ page: Page,
    _ entries: ArraySlice<(key: [UInt8], value: [UInt8])>,
    flags: UInt32
  ) -> [UInt8] {
    var header = Self.pageHeader(
      page.pageID,
      kind: 2,
      count: entries.count,
      pageCount: page.pageCount
    )
    var content: [UInt8] = []
    for (index, entry) in entries.enumerated() {
      header.append(littleEndian: flags)
      header.append(littleEndian: UInt32(16 * (entries.count - index) + content.count))
      header.append(littleEndian: UInt32(entry.key.count))
      header.append(littleEndian: UInt32(entry.value.count))
      content += entry.key
      content += entry.value
    }
    return Self.padded(header + content, page.pageCount)
  }
}

import RoostBase

/// A streaming writer for bbolt, the database format that etcd uses for its store.
///
/// Integers are little-endian. Each page starts with a 16-byte header: page ID (8 bytes), type (2),
/// element count (2), and overflow page count (4). Pages 0 and 1 are meta pages that point to the
/// root, and page 2 is an empty freelist. Each bucket is a B+ tree whose leaves hold key-value
/// pairs and whose branches hold the first key of each child.
///
/// Add the buckets in name order and their entries in key order, and then call ``finish()``. The
/// writer keeps one unfinished page per tree level. ``reservedPages`` belongs at the start of the
/// file, but it is known only at the end.
struct BoltFile: Sendable {
  private static let pageByteCount = 4096
  private static let headerByteCount = 16

  private enum PageKind: UInt16 {
    case branch = 1
    case leaf = 2
    case meta = 4
    case freelist = 16
  }

  private struct Element: Sendable {
    let key: [UInt8]
    var value: [UInt8] = []
    /// The page ID of a branch element's child.
    var child = 0

    var byteCount: Int { 16 + key.count + value.count }
  }

  /// The unfinished page at each level of the current bucket, starting with the leaf.
  private var levels: [(elements: [Element], byteCount: Int)] = [([], 0)]
  private var buckets: [Element] = []
  private var rootPageID = 0
  /// The first unallocated page ID.
  private var nextPageID = 3
  /// The finished pages that haven't been taken.
  private var output: [UInt8] = []

  /// The size of the file so far, including the reserved pages.
  var byteCount: Int { nextPageID * Self.pageByteCount }

  /// Removes and returns the pages that have been finished since the last call.
  mutating func takeOutput() -> [UInt8] {
    defer { output = [] }
    return output
  }

  /// Adds an entry to the current bucket.
  mutating func add(key: [UInt8], value: [UInt8]) { add(Element(key: key, value: value), at: 0) }

  /// Completes the current bucket and starts an empty one.
  mutating func finishBucket(named name: String) {
    var level = 0
    while level < levels.count - 1 {
      finishPage(at: level)
      level += 1
    }
    var value: [UInt8] = []
    value.append(littleEndian: UInt64(write(levels[level].elements, level == 0 ? .leaf : .branch)))
    value.append(littleEndian: UInt64(0))
    buckets.append(Element(key: Array(name.utf8), value: value))
    levels = [([], 0)]
  }

  /// Writes the root page, which lists the buckets.
  mutating func finish() { rootPageID = write(buckets, .leaf, flags: 1) }

  /// The two meta pages and the freelist of a finished file.
  var reservedPages: [UInt8] {
    var bytes: [UInt8] = []
    for pageID in 0..<2 {
      var meta: [UInt8] = []
      for word in [0xED0C_DAED, 2, UInt32(Self.pageByteCount), 0] {
        meta.append(littleEndian: word)
      }
      for word in [rootPageID, 0, 2, nextPageID, pageID] { meta.append(littleEndian: UInt64(word)) }
      // bbolt checksums meta pages with 64-bit FNV-1a.
      let checksum = meta.reduce(0xCBF2_9CE4_8422_2325 as UInt64) {
        ($0 ^ UInt64($1)) &* 0x100_0000_01B3
      }
      meta.append(littleEndian: checksum)
      Self.appendPage(pageID, .meta, count: 0, meta, to: &bytes)
    }
    Self.appendPage(2, .freelist, count: 0, [], to: &bytes)
    return bytes
  }

  private mutating func add(_ element: Element, at level: Int) {
    if level == levels.count { levels.append(([], 0)) }
    if levels[level].elements.count > 1,
      Self.headerByteCount + levels[level].byteCount + element.byteCount > Self.pageByteCount
    {
      finishPage(at: level)
    }
    levels[level].elements.append(element)
    levels[level].byteCount += element.byteCount
  }

  /// Writes a level's unfinished page, which must not be empty, and adds it to its parent.
  private mutating func finishPage(at level: Int) {
    let elements = levels[level].elements
    levels[level] = ([], 0)
    let pageID = write(elements, level == 0 ? .leaf : .branch)
    add(Element(key: elements[0].key, child: pageID), at: level + 1)
  }

  /// Writes a leaf or branch page and returns its ID.
  private mutating func write(_ elements: [Element], _ kind: PageKind, flags: UInt32 = 0) -> Int {
    var body: [UInt8] = []
    var contentByteCount = 0
    for (index, element) in elements.enumerated() {
      if kind == .leaf { body.append(littleEndian: flags) }
      // The key's offset is relative to the start of this element.
      body.append(littleEndian: UInt32(16 * (elements.count - index) + contentByteCount))
      body.append(littleEndian: UInt32(element.key.count))
      if kind == .leaf {
        body.append(littleEndian: UInt32(element.value.count))
      } else {
        body.append(littleEndian: UInt64(element.child))
      }
      contentByteCount += element.key.count + element.value.count
    }
    for element in elements {
      body += element.key
      body += element.value
    }
    let (pageID, start) = (nextPageID, output.count)
    Self.appendPage(pageID, kind, count: elements.count, body, to: &output)
    nextPageID += (output.count - start) / Self.pageByteCount
    return pageID
  }

  private static func appendPage(
    _ pageID: Int,
    _ kind: PageKind,
    count: Int,
    _ body: [UInt8],
    to bytes: inout [UInt8]
  ) {
    let overflowCount = (headerByteCount + body.count - 1) / pageByteCount
    bytes.append(littleEndian: UInt64(pageID))
    bytes.append(littleEndian: kind.rawValue)
    bytes.append(littleEndian: UInt16(count))
    bytes.append(littleEndian: UInt32(overflowCount))
    bytes += body
    let padding = (overflowCount + 1) * pageByteCount - headerByteCount - body.count
    bytes += repeatElement(0, count: padding)
  }
}

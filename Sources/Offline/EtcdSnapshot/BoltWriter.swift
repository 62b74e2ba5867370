import RoostBase

/// A streaming writer for the ``BoltFormat``.
///
/// Add each bucket's entries in key order, and call ``finish()`` after the last bucket. The writer
/// keeps one unfinished page per tree level. ``reservedPages`` belongs at the start of the file,
/// but it is known only at the end.
package struct BoltWriter: Sendable {
  private static let pageByteCount = 4096
  /// The size from which an entry doesn't share its leaf with the next one.
  private static let largeEntryByteCount = 64 << 10

  private struct Element: Sendable {
    let key: [UInt8]
    var value: [UInt8] = []
    /// The number of value bytes that are missing because the writer is only measuring.
    var omittedByteCount = 0
    /// The page ID of a branch element's child.
    var child = 0

    var byteCount: Int { BoltFormat.elementByteCount + key.count + value.count + omittedByteCount }
  }

  private let isMeasuring: Bool
  /// The unfinished page at each level of the current bucket, starting with the leaf.
  private var levels: [(elements: [Element], byteCount: Int)] = [([], 0)]
  private var buckets: [Element] = []
  private var rootPageID = 0
  /// The first unallocated page ID, which starts after the meta pages and an empty freelist.
  private var nextPageID = 3
  /// The finished pages that haven't been taken.
  private var output: [UInt8] = []

  /// Creates a writer, which lays out pages without producing them if `isMeasuring` is `true`.
  package init(isMeasuring: Bool = false) { self.isMeasuring = isMeasuring }

  /// The size of the file so far, including the reserved pages.
  var byteCount: Int { nextPageID * Self.pageByteCount }
  var outputByteCount: Int { output.count }

  /// Removes and returns the pages that have been finished since the last call.
  package mutating func takeOutput() -> [UInt8] { exchange(&output, with: []) }

  /// Adds an entry to the current bucket.
  ///
  /// Only a measuring writer may omit part of the value.
  package mutating func add(key: [UInt8], value: [UInt8], omittedByteCount: Int = 0) {
    add(Element(key: key, value: value, omittedByteCount: omittedByteCount), at: 0)
  }

  /// Completes the current bucket and starts an empty one.
  package mutating func finishBucket(named name: String) {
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
  package mutating func finish() {
    let sorted = buckets.sorted { $0.key.lexicographicallyPrecedes($1.key) }
    rootPageID = write(sorted, .leaf, flags: BoltFormat.bucketFlag)
  }

  /// The two meta pages and the freelist of a finished file.
  package var reservedPages: [UInt8] {
    var bytes: [UInt8] = []
    for pageID in 0..<3 {
      Self.appendHeader(pageID, pageID < 2 ? .meta : .freelist, count: 0, pageCount: 1, to: &bytes)
      if pageID < 2 {
        var meta: [UInt8] = []
        for word in [BoltFormat.magic, BoltFormat.version, UInt32(Self.pageByteCount), 0] {
          meta.append(littleEndian: word)
        }
        meta.append(littleEndian: [rootPageID, 0, 2, nextPageID, pageID].map { UInt64($0) })
        bytes += meta
        bytes.append(littleEndian: BoltFormat.checksum(ofMeta: meta))
      }
      bytes += [UInt8](repeating: 0, count: (pageID + 1) * Self.pageByteCount - bytes.count)
    }
    return bytes
  }

  private mutating func add(_ element: Element, at level: Int) {
    if level == levels.count { levels.append(([], 0)) }
    let byteCount = BoltFormat.headerByteCount + levels[level].byteCount
    if byteCount + element.byteCount > Self.pageByteCount,
      levels[level].elements.count > 1 || byteCount >= Self.largeEntryByteCount
    {
      // bbolt panics when it rebalances a branch that has only one child, so the next branch starts
      // with two.
      let carried = level > 0 ? levels[level].elements.popLast() : nil
      finishPage(at: level)
      if let carried { levels[level] = ([carried], carried.byteCount) }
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
  private mutating func write(
    _ elements: [Element],
    _ kind: BoltFormat.PageKind,
    flags: UInt32 = 0
  ) -> Int {
    let byteCount = elements.reduce(BoltFormat.headerByteCount) { $0 + $1.byteCount }
    let pageID = nextPageID
    let pageCount = (byteCount - 1) / Self.pageByteCount + 1
    nextPageID += pageCount
    guard !isMeasuring else { return pageID }
    Self.appendHeader(pageID, kind, count: elements.count, pageCount: pageCount, to: &output)
    var keyOffset = BoltFormat.elementByteCount * elements.count
    for element in elements {
      if kind == .leaf { output.append(littleEndian: flags) }
      output.append(littleEndian: UInt32(keyOffset))
      output.append(littleEndian: UInt32(element.key.count))
      if kind == .leaf {
        output.append(littleEndian: UInt32(element.value.count))
      } else {
        output.append(littleEndian: UInt64(element.child))
      }
      keyOffset += element.key.count + element.value.count - BoltFormat.elementByteCount
    }
    for element in elements {
      output += element.key
      output += element.value
    }
    output += [UInt8](repeating: 0, count: pageCount * Self.pageByteCount - byteCount)
    return pageID
  }

  private static func appendHeader(
    _ pageID: Int,
    _ kind: BoltFormat.PageKind,
    count: Int,
    pageCount: Int,
    to bytes: inout [UInt8]
  ) {
    bytes.append(littleEndian: UInt64(pageID))
    bytes.append(littleEndian: kind.rawValue)
    bytes.append(littleEndian: UInt16(count))
    bytes.append(littleEndian: UInt32(pageCount - 1))
  }
}

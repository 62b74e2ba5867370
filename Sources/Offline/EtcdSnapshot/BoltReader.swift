import RoostJournal

/// A file in the ``BoltFormat``.
struct BoltFile {
  let name: String
  let byteCount: Int
  private let files: any ReadableFiles

  init(_ name: String, in files: any ReadableFiles) throws(EtcdSnapshotError) {
    self.name = name
    self.files = files
    do { byteCount = try files.status(of: name).byteCount } catch { throw .readFailed("\(error)") }
  }

  /// Reads `byteCount` bytes at `offset`, or fewer at the end of the file.
  func read(at offset: Int, byteCount: Int) throws(EtcdSnapshotError) -> [UInt8] {
    do { return try files.read(name, at: offset, byteCount: byteCount) } catch {
      throw .readFailed("\(error)")
    }
  }
}

/// A streaming reader for untrusted files in the ``BoltFormat``.
///
/// No page is visited twice and entries can't overlap, so the work is linear in the file size. Each
/// bucket can therefore be read only once.
final class BoltReader {
  /// A function that receives a key and the location of its value in the file.
  typealias Visitor = (_ key: [UInt8], _ value: Range<Int>) throws(EtcdSnapshotError) -> Void

  private static let maxDepth = 32
  private static let maxKeyByteCount = 32 << 10
  private static let maxBucketCount = 1024
  private static let readAheadByteCount = 16 << 10

  /// The total size of the pages, which excludes any checksum after them.
  let byteCount: Int
  /// The size of the pages that have been visited.
  private(set) var visitedByteCount = 0

  private let file: BoltFile
  private let pageByteCount: Int
  private let rootPageID: UInt64
  private var isVisited: [Bool]
  private var window: [UInt8] = []
  private var windowOffset = 0
  /// The last key that the current traversal returned.
  private var lastKey: [UInt8] = []

  /// Reads the newer of the file's meta pages.
  init(_ file: BoltFile) throws(EtcdSnapshotError) {
    guard file.byteCount >= BoltFormat.metaByteCount else {
      throw .corrupt("it is truncated after \(file.byteCount) bytes")
    }
    guard var meta = try Self.readMeta(at: 0, of: file) else { throw .corrupt("invalid meta page") }
    let pageByteCount = Int(BoltFormat.integer(in: meta, at: 24, byteCount: 4))
    guard (1024...(1 << 20)).contains(pageByteCount), pageByteCount.nonzeroBitCount == 1 else {
      throw .corrupt("invalid page size \(pageByteCount)")
    }
    if let other = try Self.readMeta(at: pageByteCount, of: file),
      BoltFormat.integer(in: other, at: 64) > BoltFormat.integer(in: meta, at: 64)
    {
      meta = other
    }
    let pageCount = BoltFormat.integer(in: meta, at: 56)
    guard pageCount <= UInt64(file.byteCount / pageByteCount) else {
      throw .corrupt(
        """
        it is truncated after \(file.byteCount) bytes; expected \(pageCount) pages of \
        \(pageByteCount) bytes
        """
      )
    }
    self.file = file
    self.pageByteCount = pageByteCount
    byteCount = Int(pageCount) * pageByteCount
    rootPageID = BoltFormat.integer(in: meta, at: 32)
    isVisited = [Bool](repeating: false, count: Int(pageCount))
  }

  private static func readMeta(
    at offset: Int,
    of file: BoltFile
  ) throws(EtcdSnapshotError) -> [UInt8]? {
    let meta = try file.read(at: offset, byteCount: BoltFormat.metaByteCount)
    guard meta.count == BoltFormat.metaByteCount,
      BoltFormat.integer(in: meta, at: 16, byteCount: 4) == UInt64(BoltFormat.magic),
      BoltFormat.integer(in: meta, at: 20, byteCount: 4) == UInt64(BoltFormat.version),
      BoltFormat.integer(in: meta, at: 72) == BoltFormat.checksum(ofMeta: meta[16..<72])
    else { return nil }
    return meta
  }

  /// Returns the location of each bucket by name.
  func readBuckets() throws(EtcdSnapshotError) -> [String: Range<Int>] {
    var buckets: [String: Range<Int>] = [:]
    lastKey = []
    try visit(page: rootPageID, depth: 0) { (name, value) throws(EtcdSnapshotError) in
      guard buckets.count < Self.maxBucketCount else { throw .corrupt("too many buckets") }
      buckets[String(decoding: name, as: UTF8.self)] = value
    }
    return buckets
  }

  /// Calls `body` with each entry of a bucket in key order, or does nothing if `bucket` is `nil`.
  func forEachEntry(in bucket: Range<Int>?, _ body: Visitor) throws(EtcdSnapshotError) {
    guard let bucket else { return }
    guard bucket.count >= BoltFormat.bucketByteCount else {
      throw .corrupt("invalid bucket at byte \(bucket.lowerBound)")
    }
    lastKey = []
    let root = BoltFormat.integer(in: try bytes(in: bucket.prefix(8)), at: 0)
    guard root == 0 else { return try visit(page: root, depth: 0, body) }
    try visitElements(in: bucket.dropFirst(BoltFormat.bucketByteCount), depth: 0, body)
  }

  /// Reads part of the file.
  func bytes(in range: Range<Int>) throws(EtcdSnapshotError) -> [UInt8] {
    if range.lowerBound < windowOffset || range.upperBound > windowOffset + window.count {
      let count = max(range.count, min(Self.readAheadByteCount, file.byteCount - range.lowerBound))
      let bytes = try file.read(at: range.lowerBound, byteCount: count)
      guard bytes.count == count else { throw .corrupt("it was truncated while it was being read") }
      guard count > range.count else { return bytes }
      window = bytes
      windowOffset = range.lowerBound
    }
    return Array(window[(range.lowerBound - windowOffset)..<(range.upperBound - windowOffset)])
  }

  private func visit(page id: UInt64, depth: Int, _ body: Visitor) throws(EtcdSnapshotError) {
    guard id >= 2, id < UInt64(isVisited.count) else {
      throw .corrupt("page \(id) is out of range")
    }
    guard depth < Self.maxDepth else { throw .corrupt("page \(id) is nested too deeply") }
    let start = Int(id) * pageByteCount
    let header = try bytes(in: start..<(start + BoltFormat.headerByteCount))
    let lastID = Int(id) + Int(BoltFormat.integer(in: header, at: 12, byteCount: 4))
    guard BoltFormat.integer(in: header, at: 0) == id, lastID < isVisited.count else {
      throw .corrupt("page \(id) has an invalid header")
    }
    for index in Int(id)...lastID {
      guard !isVisited[index] else { throw .corrupt("page \(index) is referenced more than once") }
      isVisited[index] = true
    }
    let page = start..<((lastID + 1) * pageByteCount)
    visitedByteCount += page.count
    try visitElements(in: page, depth: depth, body)
  }

  private func visitElements(
    in page: Range<Int>,
    depth: Int,
    _ body: Visitor
  ) throws(EtcdSnapshotError) {
    func invalid(_ part: String) -> EtcdSnapshotError {
      .corrupt("the page at byte \(page.lowerBound) has an invalid \(part)")
    }
    guard page.count >= BoltFormat.headerByteCount else { throw invalid("size") }
    let header = try bytes(in: page.prefix(BoltFormat.headerByteCount))
    let rawKind = UInt16(BoltFormat.integer(in: header, at: 8, byteCount: 2))
    let kind = BoltFormat.PageKind(rawValue: rawKind)
    let count = Int(BoltFormat.integer(in: header, at: 10, byteCount: 2))
    guard kind == .leaf || kind == .branch else { throw invalid("type") }
    let tableStart = page.lowerBound + BoltFormat.headerByteCount
    var end = tableStart + count * BoltFormat.elementByteCount
    guard end <= page.upperBound, kind == .leaf || count > 0 else { throw invalid("element count") }
    let table = try bytes(in: tableStart..<end)
    for offset in stride(from: 0, to: table.count, by: BoltFormat.elementByteCount) {
      guard kind == .leaf else {
        try visit(page: BoltFormat.integer(in: table, at: offset + 8), depth: depth + 1, body)
        continue
      }
      func field(_ index: Int) -> Int {
        Int(BoltFormat.integer(in: table, at: offset + 4 * index, byteCount: 4))
      }
      let keyStart = tableStart + offset + field(1)
      let valueStart = keyStart + field(2)
      let previousEnd = end
      end = valueStart + field(3)
      guard keyStart >= previousEnd, end <= page.upperBound, field(2) <= Self.maxKeyByteCount else {
        throw invalid("element")
      }
      let key = try bytes(in: keyStart..<valueStart)
      guard lastKey.lexicographicallyPrecedes(key) else { throw invalid("key order") }
      lastKey = key
      try body(key, valueStart..<end)
    }
  }
}

import RoostBase

/// A ``RecordTree`` node with 56 slots, stored in a single allocation.
///
/// A leaf holds records, and an inner node holds children and the separators between them. For each
/// key, the node caches a head: the eight bytes that follow the node's common prefix. A search
/// compares heads as integers and reads a full key only when its head matches.
///
///     words    leaf       inner node
///     0..<56   heads      separator heads
///     56..     records    separators
///     112..    -          children
///
/// The prefix is derived from the separators on either side of the node, so every key routed to the
/// node starts with the prefix. The prefix may be shorter than the longest common prefix of the
/// stored keys, but never longer. The root can receive any key, so each search of the root checks
/// for the prefix. A key that lacks the prefix sorts before or after all separators.
///
/// Every method keeps the counts consistent with the initialized slots. ``RecordTree`` never
/// mutates a shared node, so different threads can use different copies of a tree.
final class RecordTreeNode: ManagedBuffer<RecordTreeNode.Header, UInt64> {
  struct Header {
    /// The number of records in a leaf, or children in an inner node.
    var count: Int
    /// The height of the node, which is 0 for a leaf.
    let level: Int
    /// The length of the common key prefix, which heads omit.
    var prefixLength: Int
    /// The number of records in the subtree, excluding tombstones.
    var liveCount: Int
    /// The slots of a leaf that hold live records, as one bit each.
    ///
    /// A scan of the live records never loads a tombstone, so its cost depends only on its results.
    var liveSlots: UInt64 = 0
    /// The number of slots that the node may use.
    let maxCount: UInt8
    /// Whether searches must check that the key has the common prefix.
    var checksPrefix = false
  }

  /// The maximum number of children or records per node.
  ///
  /// With this capacity, the heads fill a whole number of cache lines. A leaf also stays under 1
  /// KiB, the allocation size at which malloc starts scanning all previously freed chunks.
  static let capacity = 56

  static func make(level: Int, prefixLength: Int, maxCount: Int = capacity) -> RecordTreeNode {
    let wordCount = (level == 0 ? 2 : 3) * capacity
    let limit = UInt8(min(maxCount, capacity))
    let buffer = RecordTreeNode.create(minimumCapacity: wordCount) { _ in
      Header(count: 0, level: level, prefixLength: prefixLength, liveCount: 0, maxCount: limit)
    }
    // SAFETY: `create` returns an instance of the class it's called on.
    return unsafe unsafeDowncast(buffer, to: RecordTreeNode.self)
  }

  deinit {
    // SAFETY: Exactly `keyCount` separators and `count` children are initialized. Records are plain
    // pointers and need no cleanup.
    if !isLeaf {
      unsafe separators.deinitialize(count: keyCount)
      unsafe children.deinitialize(count: count)
    }
  }

  /// A pointer to the header, which avoids the dynamic exclusivity checks on the `header` property.
  private var headerPointer: UnsafeMutablePointer<Header> {
    // SAFETY: The header lives as long as the node.
    unsafe withUnsafeMutablePointerToHeader { unsafe $0 }
  }

  var count: Int { unsafe headerPointer.pointee.count }
  var level: Int { unsafe headerPointer.pointee.level }
  var prefixLength: Int { unsafe headerPointer.pointee.prefixLength }
  var checksPrefix: Bool { unsafe headerPointer.pointee.checksPrefix }
  var isLeaf: Bool { level == 0 }
  var maxCount: Int { Int(unsafe headerPointer.pointee.maxCount) }
  var isFull: Bool { count == maxCount }
  var keyCount: Int { isLeaf ? count : max(count - 1, 0) }

  var liveCount: Int {
    get { unsafe headerPointer.pointee.liveCount }
    set { unsafe headerPointer.pointee.liveCount = newValue }
  }

  private var liveSlots: UInt64 {
    get { unsafe headerPointer.pointee.liveSlots }
    set {
      unsafe headerPointer.pointee.liveSlots = newValue
      liveCount = newValue.nonzeroBitCount
    }
  }

  /// Returns a mask with one bit for each of a leaf's slots in `indices`, optionally only those
  /// that hold live records.
  func slots(in indices: Range<Int>, liveOnly: Bool) -> UInt64 {
    let mask = Self.slots(before: indices.upperBound) & ~Self.slots(before: indices.lowerBound)
    return liveOnly ? mask & liveSlots : mask
  }

  private static func slots(before index: Int) -> UInt64 { 1 << index - 1 }

  // SAFETY: The next four pointers are valid for the node's lifetime. Each region that the node's
  // level uses holds `capacity` elements and is accessed as only one type.
  private var heads: UnsafeMutablePointer<UInt64> {
    unsafe withUnsafeMutablePointerToElements { unsafe $0 }
  }

  private var records: UnsafeMutablePointer<KeyRecord> {
    unsafe UnsafeMutableRawPointer(heads + Self.capacity).assumingMemoryBound(to: KeyRecord.self)
  }

  private var separators: UnsafeMutablePointer<[UInt8]> {
    unsafe UnsafeMutableRawPointer(heads + Self.capacity).assumingMemoryBound(to: [UInt8].self)
  }

  private var children: UnsafeMutablePointer<RecordTreeNode> {
    unsafe UnsafeMutableRawPointer(heads + 2 * Self.capacity).assumingMemoryBound(
      to: RecordTreeNode.self
    )
  }

  /// Returns a shallow copy of the node.
  func copy() -> RecordTreeNode {
    let copy = RecordTreeNode.make(level: level, prefixLength: prefixLength)
    unsafe copy.headerPointer.pointee = headerPointer.pointee
    // SAFETY: Both nodes have the same layout, and the copy's slots are uninitialized.
    unsafe copy.heads.update(from: heads, count: keyCount)
    if isLeaf {
      unsafe copy.records.initialize(from: records, count: count)
    } else {
      unsafe copy.separators.initialize(from: separators, count: keyCount)
      unsafe copy.children.initialize(from: children, count: count)
    }
    return copy
  }

  // MARK: Lookup

  func record(at index: Int) -> KeyRecord {
    precondition(isLeaf && index >= 0 && index < count, "record index out of range")
    // SAFETY: The precondition checks the node kind and the index.
    return unsafe records[index]
  }

  func separator(at index: Int) -> [UInt8] {
    precondition(!isLeaf && index >= 0 && index < keyCount, "separator index out of range")
    // SAFETY: The precondition checks the node kind and the index.
    return unsafe separators[index]
  }

  func child(at index: Int) -> RecordTreeNode {
    precondition(!isLeaf && index >= 0 && index < count, "child index out of range")
    // SAFETY: The precondition checks the node kind and the index.
    return unsafe children[index]
  }

  /// Returns the child at `index`, copying it first if it's shared with another tree.
  func uniqueChild(at index: Int) -> RecordTreeNode {
    precondition(!isLeaf && index >= 0 && index < count, "child index out of range")
    // SAFETY: The precondition checks the node kind and the index.
    if unsafe !isKnownUniquelyReferenced(&children[index]) {
      unsafe children[index] = children[index].copy()
    }
    return unsafe children[index]
  }

  /// Returns an unretained reference to the child that covers `key`, copying it first if it's
  /// shared.
  func uniqueChildReference(for key: borrowing Span<UInt8>) -> Unmanaged<RecordTreeNode> {
    precondition(!isLeaf && count > 0, "expected a nonempty inner node")
    let index = childIndex(for: key)
    // SAFETY: `index` is less than `count`, and this node keeps the child alive.
    if unsafe !isKnownUniquelyReferenced(&children[index]) {
      unsafe children[index] = children[index].copy()
    }
    return unsafe Unmanaged.passUnretained(children[index])
  }

  /// Returns the index of the first key greater than or equal to `key`, and whether it's equal.
  func search(_ key: borrowing Span<UInt8>) -> (index: Int, isFound: Bool) {
    if checksPrefix, let index = indexOutsidePrefix(key) { return (index, false) }
    let target = Self.head(of: key, after: prefixLength)
    let end = keyCount
    var low = headCountBelow(target, end)
    var high = low
    // SAFETY: Only the first `keyCount` heads are read.
    let heads = unsafe self.heads
    while high < end, unsafe heads[high] == target { high += 1 }
    while low < high {
      let middle = (low + high) / 2
      let order = compareKey(at: middle, to: key)
      guard order != 0 else { return (middle, true) }
      if order < 0 { low = middle + 1 } else { high = middle }
    }
    return (low, false)
  }

  /// Returns the insertion index for a key that lacks the common prefix, or `nil` if it has the
  /// prefix.
  private func indexOutsidePrefix(_ key: borrowing Span<UInt8>) -> Int? {
    guard prefixLength > 0, keyCount > 0 else { return nil }
    // SAFETY: The first separator is initialized and starts with the prefix.
    let sharedPrefix = unsafe separators[0].span.extracting(first: prefixLength)
    let order = KeyRecord.compare(key.extracting(first: min(key.count, prefixLength)), sharedPrefix)
    return order == 0 ? nil : order < 0 ? 0 : keyCount
  }

  /// Returns how many of the first `end` heads are less than `target`.
  ///
  /// Scans every eighth head and then one group of eight. The loads are independent, so a cold node
  /// costs one memory stall, compared with four for a binary search.
  private func headCountBelow(_ target: UInt64, _ end: Int) -> Int {
    // SAFETY: Callers ensure that `end <= keyCount`.
    unsafe Self.headCount(before: target, among: heads, end)
  }

  private static func headCount(
    before target: UInt64,
    among heads: UnsafeMutablePointer<UInt64>,
    _ end: Int
  ) -> Int {
    // Fast path for sequential inserts, which sort after every existing key.
    guard end > 0, unsafe heads[end - 1] >= target else { return end }
    var lineCount = 0
    var index = 0
    while index < end {
      lineCount += unsafe heads[index] < target ? 1 : 0
      index += 8
    }
    guard lineCount > 0 else { return 0 }
    let start = (lineCount - 1) * 8
    var matchCount = start
    index = start
    let lineEnd = min(start + 8, end)
    while index < lineEnd {
      matchCount += unsafe heads[index] < target ? 1 : 0
      index += 1
    }
    return matchCount
  }

  /// Returns the record for `key` in this subtree, or `nil` if there is none.
  func lookUp(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    // SAFETY: The caller keeps this node alive, and each node keeps its children alive.
    var node = unsafe Unmanaged.passUnretained(self)
    while true {
      let (child, record) = unsafe node._withUnsafeGuaranteedRef { node in
        let (index, isFound) = node.search(key)
        guard node.isLeaf else {
          let child = unsafe node.children[isFound ? index + 1 : index]
          return unsafe (
            Unmanaged.passUnretained(child) as Unmanaged<RecordTreeNode>?, nil as KeyRecord?
          )
        }
        return unsafe (nil, isFound ? node.records[index] : nil)
      }
      guard let child = unsafe child else { return record }
      unsafe node = unsafe child
    }
  }

  /// Loads the headers of the records in the first eight of `slots`, so that their cache misses
  /// overlap.
  func touch(_ slots: UInt64) {
    precondition(isLeaf && slots >> count == 0, "record slots out of bounds")
    var remaining = slots
    var sum = 0
    for _ in 0..<8 where remaining != 0 {
      // SAFETY: The precondition checks the node kind and the slots.
      sum &+= unsafe records[remaining.trailingZeroBitCount].byteCount
      remaining &= remaining - 1
    }
    precondition(sum != .min, "total record size overflowed")
  }

  /// Returns the index of the child whose range contains `key`.
  func childIndex(for key: borrowing Span<UInt8>) -> Int {
    let (index, isFound) = search(key)
    return isFound ? index + 1 : index
  }

  private func compareKey(at index: Int, to key: borrowing Span<UInt8>) -> Int {
    // SAFETY: Callers ensure that `index < keyCount`.
    if isLeaf { return unsafe records[index].compare(to: key) }
    return unsafe KeyRecord.compare(separators[index].span, key)
  }

  /// Returns the eight bytes after the key's prefix as a big-endian integer, padded with zeros.
  private static func head(of key: borrowing Span<UInt8>, after prefixLength: Int) -> UInt64 {
    let available = key.count - prefixLength
    guard available < 8 else {
      // SAFETY: The key has at least eight bytes after the prefix.
      return unsafe key.withUnsafeBytes { bytes in
        unsafe UInt64(bigEndian: bytes.loadUnaligned(fromByteOffset: prefixLength, as: UInt64.self))
      }
    }
    var head: UInt64 = 0
    for offset in 0..<max(available, 0) {
      head |= UInt64(key[prefixLength + offset]) << UInt64(56 - 8 * offset)
    }
    return head
  }

  /// Calls `body` with the record at `index`, if there is one.
  func withRecord(at index: Int, _ body: (borrowing KeyRecord) -> Void) {
    precondition(isLeaf, "expected a leaf node")
    // SAFETY: The first `count` slots are initialized.
    if index < count { unsafe body(records[index]) }
  }

  // MARK: Leaf mutation

  /// Returns a pointer to the slot for `key`, or `nil` if the key is absent or deleted.
  func pointerToLiveRecord(_ key: borrowing Span<UInt8>) -> UnsafeMutablePointer<KeyRecord>? {
    precondition(isLeaf, "expected a leaf node")
    let (index, isFound) = search(key)
    // SAFETY: A successful search returns the index of an initialized slot.
    return unsafe isFound && !records[index].isTombstone ? records + index : nil
  }

  /// Replaces a record with one that has the same key, and returns the old record.
  func replaceRecord(at index: Int, with record: KeyRecord) -> KeyRecord {
    precondition(isLeaf && index >= 0 && index < count, "record index out of range")
    // SAFETY: The precondition checks the node kind and the index.
    let old = unsafe records[index]
    unsafe records[index] = record
    if record.isTombstone != old.isTombstone { liveSlots ^= 1 << index }
    return old
  }

  func insertRecord(_ record: KeyRecord, at index: Int) {
    precondition(isLeaf && index >= 0 && index <= count && !isFull, "invalid index or full leaf")
    // SAFETY: The precondition checks the index and that the leaf has a free slot.
    unsafe Self.openGap(heads, at: index, count: count)
    unsafe Self.openGap(records, at: index, count: count)
    unsafe heads[index] = record.withKey { Self.head(of: $0, after: prefixLength) }
    unsafe (records + index).initialize(to: record)
    unsafe headerPointer.pointee.count += 1
    let before = liveSlots & Self.slots(before: index)
    liveSlots = before | (liveSlots ^ before) << 1 | (record.isTombstone ? 0 : 1 << index)
  }

  func removeRecord(at index: Int) -> KeyRecord {
    precondition(isLeaf && index >= 0 && index < count, "record index out of range")
    // SAFETY: The precondition checks the index. The record is moved out before the gap is closed.
    let record = unsafe (records + index).move()
    unsafe Self.closeGap(heads, at: index, count: count)
    unsafe Self.closeGap(records, at: index, count: count)
    unsafe headerPointer.pointee.count -= 1
    liveSlots = liveSlots & Self.slots(before: index) | (liveSlots >> (index + 1)) << index
    return record
  }

  // MARK: Inner node mutation

  /// Sets the first child of an empty inner node.
  func setFirstChild(_ child: RecordTreeNode) {
    precondition(!isLeaf && count == 0, "expected an empty inner node")
    // SAFETY: The node is empty, so its first slot is uninitialized.
    unsafe children.initialize(to: child)
    unsafe headerPointer.pointee.count = 1
    liveCount = child.liveCount
  }

  /// Prepares the node to be the root by recomputing its prefix and enabling the prefix check for
  /// later searches.
  func promoteToRoot() {
    guard !isLeaf else { return setPrefix(0) }
    unsafe headerPointer.pointee.checksPrefix = true
    guard keyCount > 0 else { return }
    setPrefix(
      RecordTreeNode.commonPrefixLength(separator(at: 0).span, separator(at: keyCount - 1).span)
    )
  }

  /// Inserts a separator and a child after the child at `index`.
  func insertChild(_ child: RecordTreeNode, after index: Int, separator: [UInt8]) {
    precondition(!isLeaf && index >= 0 && index < count && !isFull, "invalid index or full node")
    if checksPrefix {
      let commonLength =
        keyCount == 0
        ? separator.count
        : RecordTreeNode.commonPrefixLength(self.separator(at: 0).span, separator.span)
      setPrefix(keyCount == 0 ? commonLength : min(commonLength, prefixLength))
    }
    // SAFETY: The precondition checks the index and that the node has a free slot.
    unsafe Self.openGap(heads, at: index, count: keyCount)
    unsafe Self.openGap(separators, at: index, count: keyCount)
    unsafe Self.openGap(children, at: index + 1, count: count)
    unsafe heads[index] = Self.head(of: separator.span, after: prefixLength)
    unsafe (separators + index).initialize(to: separator)
    unsafe (children + index + 1).initialize(to: child)
    unsafe headerPointer.pointee.count += 1
  }

  /// Removes the separator and the child that follow the child at `index`.
  func removeChild(after index: Int) {
    precondition(!isLeaf && index >= 0 && index + 1 < count, "child index out of range")
    // SAFETY: The precondition checks the index. Slots are deinitialized before the gaps are
    // closed.
    unsafe (separators + index).deinitialize(count: 1)
    unsafe (children + index + 1).deinitialize(count: 1)
    unsafe Self.closeGap(heads, at: index, count: keyCount)
    unsafe Self.closeGap(separators, at: index, count: keyCount)
    unsafe Self.closeGap(children, at: index + 1, count: count)
    unsafe headerPointer.pointee.count -= 1
  }

  // MARK: Splitting and merging

  /// Moves the slots starting at `index` to a new right sibling, and returns it with its separator.
  func split(at index: Int) -> (right: RecordTreeNode, separator: [UInt8]) {
    let right = RecordTreeNode.make(level: level, prefixLength: prefixLength, maxCount: maxCount)
    unsafe right.headerPointer.pointee.checksPrefix = checksPrefix
    let movedCount = count - index
    let separator: [UInt8]
    if isLeaf {
      precondition(index > 0 && index < count, "split index out of range")
      separator = Self.separator(between: record(at: index - 1), and: record(at: index))
      // SAFETY: The source slots are initialized, and the new node is empty.
      unsafe right.heads.update(from: heads + index, count: movedCount)
      unsafe right.records.moveInitialize(from: records + index, count: movedCount)
      unsafe headerPointer.pointee.count = index
      unsafe right.headerPointer.pointee.count = movedCount
      right.liveSlots = liveSlots >> index
      liveSlots &= Self.slots(before: index)
    } else {
      precondition(index > 1 && index < count, "split index out of range")
      // SAFETY: The source slots are initialized, and the new node is empty. The separator at the
      // split point is moved out for the parent.
      separator = unsafe (separators + index - 1).move()
      unsafe right.heads.update(from: heads + index, count: movedCount - 1)
      unsafe right.separators.moveInitialize(from: separators + index, count: movedCount - 1)
      unsafe right.children.moveInitialize(from: children + index, count: movedCount)
      unsafe headerPointer.pointee.count = index
      unsafe right.headerPointer.pointee.count = movedCount
      recountLive()
      right.recountLive()
    }
    return (right, separator)
  }

  /// Merges the right sibling into this node, given the parent's separator between them.
  func append(_ right: RecordTreeNode, separator: [UInt8], prefixLength: Int) {
    precondition(
      count + right.count <= maxCount && level == right.level,
      "merged nodes must have the same level and fit in one node"
    )
    let oldKeyCount = keyCount
    // SAFETY: The precondition checks the capacity. Elements are copied rather than moved because
    // `right` may be shared with another tree.
    if isLeaf {
      unsafe (records + count).initialize(from: right.records, count: right.count)
      liveSlots |= right.liveSlots << count
    } else {
      unsafe (separators + oldKeyCount).initialize(to: separator)
      unsafe (separators + oldKeyCount + 1).initialize(
        from: right.separators,
        count: right.keyCount
      )
      unsafe (children + count).initialize(from: right.children, count: right.count)
      liveCount += right.liveCount
    }
    unsafe headerPointer.pointee.count += right.count
    unsafe headerPointer.pointee.prefixLength = prefixLength
    unsafe headerPointer.pointee.checksPrefix = false
    recomputeHeads()
  }

  /// Sets the prefix length, unless doing so would shorten the prefix.
  ///
  /// Every key that can be routed to this node must have the new prefix.
  func extendPrefix(_ prefixLength: Int) {
    guard prefixLength >= self.prefixLength else { return }
    unsafe headerPointer.pointee.checksPrefix = false
    setPrefix(prefixLength)
  }

  private func setPrefix(_ prefixLength: Int) {
    guard prefixLength != self.prefixLength else { return }
    unsafe headerPointer.pointee.prefixLength = prefixLength
    recomputeHeads()
  }

  private func recomputeHeads() {
    for index in 0..<keyCount {
      // SAFETY: The first `keyCount` slots are initialized.
      unsafe heads[index] =
        isLeaf
        ? records[index].withKey { Self.head(of: $0, after: prefixLength) }
        : Self.head(of: separators[index].span, after: prefixLength)
    }
  }

  private func recountLive() { liveCount = (0..<count).reduce(0) { $0 + child(at: $1).liveCount } }

  /// Returns the shortest key that is greater than `left` and less than or equal to `right`.
  static func separator(between left: KeyRecord, and right: KeyRecord) -> [UInt8] {
    left.withKey { left in
      right.withKey { right in
        let commonLength = commonPrefixLength(left, right)
        return right.extracting(first: min(commonLength + 1, right.count)).copied()
      }
    }
  }

  /// Returns the length of the longest common prefix of two keys.
  static func commonPrefixLength(
    _ left: borrowing Span<UInt8>,
    _ right: borrowing Span<UInt8>
  ) -> Int {
    let limit = min(left.count, right.count)
    var count = 0
    while count < limit, left[count] == right[count] { count += 1 }
    return count
  }

  /// Shifts elements right to leave an uninitialized slot at `index`.
  private static func openGap<Value>(
    _ slots: UnsafeMutablePointer<Value>,
    at index: Int,
    count: Int
  ) {
    // SAFETY: Callers check that the buffer has capacity for `count + 1` elements.
    unsafe (slots + index + 1).moveInitialize(from: slots + index, count: count - index)
  }

  /// Shifts elements left to fill the uninitialized slot at `index`.
  private static func closeGap<Value>(
    _ slots: UnsafeMutablePointer<Value>,
    at index: Int,
    count: Int
  ) {
    // SAFETY: Callers check that `index < count`.
    unsafe (slots + index).moveInitialize(from: slots + index + 1, count: count - index - 1)
  }
}

extension RecordTreeNode {
  /// An unretained node pointer used for prefetching.
  ///
  /// Retaining a node would access its memory and cause the stall that prefetching is meant to
  /// avoid.
  ///
  /// SAFETY: The caller must keep the tree alive and unmodified while using a cursor.
  @safe struct PrefetchCursor {
    private let start: UnsafeRawPointer
    private let headerOffset: Int
    private let headsOffset: Int

    init(_ node: RecordTreeNode) {
      unsafe start = UnsafeRawPointer(Unmanaged.passUnretained(node).toOpaque())
      headerOffset = unsafe UnsafeRawPointer(node.headerPointer) - start
      headsOffset = unsafe UnsafeRawPointer(node.heads) - start
    }

    private init(_ start: UnsafeRawPointer, like parent: PrefetchCursor) {
      unsafe self.start = start
      headerOffset = parent.headerOffset
      headsOffset = parent.headsOffset
    }

    private var header: UnsafePointer<Header> {
      unsafe (start + headerOffset).assumingMemoryBound(to: Header.self)
    }

    private var heads: UnsafeMutablePointer<UInt64> {
      unsafe UnsafeMutablePointer(
        mutating: (start + headsOffset).assumingMemoryBound(to: UInt64.self)
      )
    }

    private var records: UnsafePointer<KeyRecord> {
      unsafe UnsafeRawPointer(heads + RecordTreeNode.capacity).assumingMemoryBound(
        to: KeyRecord.self
      )
    }

    /// Prefetches the node's header and key heads.
    func prefetch() {
      unsafe Prefetch.bytes(at: start, count: headsOffset + 8 * RecordTreeNode.capacity)
    }

    /// Returns the child most likely to contain `key`, comparing only key heads.
    func likelyChild(for key: borrowing Span<UInt8>) -> PrefetchCursor {
      let count = unsafe header.pointee.count
      precondition(unsafe header.pointee.level > 0 && count > 0, "expected a nonempty inner node")
      let target = unsafe RecordTreeNode.head(of: key, after: header.pointee.prefixLength)
      var index = unsafe RecordTreeNode.headCount(before: target, among: heads, count - 1)
      if index < count - 1, unsafe heads[index] == target { index += 1 }
      // SAFETY: `index` is less than `count`, and an object reference is stored as its address.
      let children = unsafe UnsafeRawPointer(heads + 2 * RecordTreeNode.capacity)
      return unsafe PrefetchCursor(
        children.load(fromByteOffset: 8 * index, as: UnsafeRawPointer.self),
        like: self
      )
    }

    /// Returns the index of the slot most likely to contain `key`, and prefetches that slot.
    func likelyIndex(for key: borrowing Span<UInt8>) -> Int {
      let target = unsafe RecordTreeNode.head(of: key, after: header.pointee.prefixLength)
      let index = unsafe RecordTreeNode.headCount(
        before: target,
        among: heads,
        header.pointee.count
      )
      unsafe Prefetch.bytes(at: records + index, count: 1)
      return index
    }

    /// Returns the leaf's record at `index`, or `nil` if the index is out of range.
    func record(at index: Int) -> KeyRecord? {
      precondition(unsafe header.pointee.level == 0, "expected a leaf node")
      return unsafe index < header.pointee.count ? records[index] : nil
    }
  }
}

import RoostBase

/// A copy-on-write B+tree of records, sorted lexicographically by key.
///
/// Copying the tree is O(1). A write copies the shared nodes on its path, at most once per tree
/// copy, and mutates the others in place. Copies are therefore unaffected and can be read from
/// other threads. Each node tracks the number of live records in its subtree, so counting a range
/// doesn't require a scan.
struct RecordTree: Sendable {
  private var root: RecordTreeRoot?
  private(set) var count = 0
  private(set) var allocator: RecordAllocator?
  /// The number of records at which a leaf splits.
  private let leafCapacity: Int

  init(leafCapacity: Int = RecordTreeNode.capacity) {
    precondition(leafCapacity >= 2, "a full leaf must be able to split")
    self.leafCapacity = leafCapacity
  }

  /// Returns an allocator that only this tree uses, creating a child if the current one is shared.
  @inline(__always)
  mutating func uniqueAllocator() -> RecordAllocator {
    guard isKnownUniquelyReferenced(&allocator), let allocator else {
      let child = RecordAllocator(inheriting: allocator)
      allocator = child
      return child
    }
    allocator.adoptParentIfUnique()
    return allocator
  }

  /// Returns the allocator, or `nil` if there is none or a copy of the tree shares any records.
  mutating func exclusiveAllocator() -> RecordAllocator? {
    guard isKnownUniquelyReferenced(&allocator), let allocator else { return nil }
    allocator.adoptParentIfUnique()
    return allocator.hasParent ? nil : allocator
  }

  /// Allocates a record from ``uniqueAllocator()``.
  ///
  /// Avoids retaining the allocator, because the atomic operation would stall until pending stores
  /// complete.
  @inline(__always)
  mutating func make(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ metadata: KeyRecord.Metadata
  ) -> KeyRecord {
    // SAFETY: The tree keeps the allocator alive.
    let allocator = unsafe Unmanaged.passUnretained(uniqueAllocator())
    return unsafe allocator._withUnsafeGuaranteedRef { $0.make(key, value, metadata) }
  }

  /// Releases unused memory while the tree is idle.
  mutating func trimMemory() {
    if isKnownUniquelyReferenced(&allocator) { allocator?.drainFreeLists() }
  }

  /// The number of records, excluding tombstones.
  var liveCount: Int { root?.node.liveCount ?? 0 }

  var rootNode: RecordTreeNode? { root?.node }

  func find(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    root?.node.lookUp(key)
  }

  /// Empties the tree and returns its records in key order.
  ///
  /// Previously obtained records remain valid.
  mutating func takeAll() -> RecordStream {
    defer {
      root = nil
      count = 0
    }
    return RecordStream(root, in: allocator)
  }

  /// Sets the value for a key, freeing the record it replaces.
  mutating func set(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ metadata: KeyRecord.Metadata
  ) {
    let allocator = uniqueAllocator()
    let record = allocator.make(key, value, metadata)
    var previous: KeyRecord?
    update(key) { old in
      previous = copy old
      return record
    }
    if let previous { allocator.deallocate(previous) }
  }

  /// Removes and frees a record without leaving a tombstone.
  ///
  /// Returns the combined length of its key and value, or `nil` if the key doesn't exist.
  @discardableResult
  mutating func remove(_ key: borrowing Span<UInt8>) -> Int? {
    guard let record = take(key) else { return nil }
    let byteCount = record.byteCount
    uniqueAllocator().deallocate(record)
    return byteCount
  }

  /// Calls `body` with the current record for `key`, if any, and stores the record it returns.
  ///
  /// The new record must have the same key. If `body` returns `nil`, the tree is unchanged.
  mutating func update(
    _ key: borrowing Span<UInt8>,
    _ body: (borrowing KeyRecord?) -> KeyRecord?
  ) {
    let topNode = uniqueRoot()
    let oldCount = topNode.count
    var didInsert = false
    var split: Split?
    if !Self.updateWithoutSplit(topNode, key, &didInsert, body), let newRecord = body(nil) {
      didInsert = true
      split = Self.insert(newRecord, key, below: topNode)
    }
    if didInsert { count += 1 }
    guard let split else {
      // An empty tree must not have a root.
      if oldCount == 0, !didInsert { root = nil }
      return
    }
    let newRoot = RecordTreeNode.make(level: topNode.level + 1, prefixLength: 0)
    newRoot.setFirstChild(topNode)
    newRoot.promoteToRoot()
    newRoot.insertChild(split.right, after: 0, separator: split.separator)
    newRoot.liveCount = topNode.liveCount + split.right.liveCount
    root = RecordTreeRoot(newRoot)
  }

  /// Inserts records, skipping the search for those that sort after every existing key.
  ///
  /// This is the fast path for sorted input, such as a snapshot.
  mutating func append(_ records: [KeyRecord]) {
    var index = 0
    while index < records.count {
      if root != nil {
        let appendedCount = Self.append(records[index...], below: uniqueRoot()).count
        count += appendedCount
        index += appendedCount
      }
      guard index < records.count else { return }
      let record = records[index]
      record.withKey { key in update(key) { _ in record } }
      index += 1
    }
  }

  /// Returns a pointer to the leaf slot for `key`, or `nil` if the key is absent or deleted.
  ///
  /// The caller may store another live record through the pointer, which is valid until the next
  /// mutation. This is faster than ``update(_:_:)`` because no ancestor counts need updating.
  mutating func pointerToLiveRecord(
    _ key: borrowing Span<UInt8>
  ) -> UnsafeMutablePointer<KeyRecord>? {
    guard root != nil else { return nil }
    // SAFETY: The tree keeps the root alive, and each node keeps its children alive.
    var node = unsafe Unmanaged.passUnretained(uniqueRoot())
    while true {
      let (child, slot) = unsafe node._withUnsafeGuaranteedRef { node in
        guard node.isLeaf else {
          return unsafe (
            node.uniqueChildReference(for: key) as Unmanaged<RecordTreeNode>?,
            nil as UnsafeMutablePointer<KeyRecord>?
          )
        }
        return unsafe (nil, node.pointerToLiveRecord(key))
      }
      guard let child = unsafe child else { return unsafe slot }
      unsafe node = unsafe child
    }
  }

  /// Removes and returns a record, which the caller must free through ``uniqueAllocator()``.
  mutating func take(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    guard root != nil else { return nil }
    let topNode = uniqueRoot()
    guard let removed = Self.remove(topNode, key) else { return nil }
    count -= 1
    if topNode.count == 0 {
      root = nil
    } else if !topNode.isLeaf, topNode.count == 1 {
      let onlyChild = topNode.uniqueChild(at: 0)
      onlyChild.promoteToRoot()
      root = RecordTreeRoot(onlyChild)
    }
    return removed
  }

  /// Calls `body` with each record in a range, in order, until it returns `false`.
  ///
  /// If `liveOnly` is set, tombstones are skipped. Either way, the records that `body` receives
  /// don't depend on the shape of the tree, which differs between replicas.
  func visit(
    from start: borrowing Span<UInt8>,
    to end: [UInt8]?,
    isReverse: Bool = false,
    liveOnly: Bool = false,
    _ body: (KeyRecord) -> Bool
  ) {
    guard let root, start.isEmpty || Self.isBefore(start, end) else { return }
    var bounds = Bounds(start: start.isEmpty ? nil : start.copied(), end: end)
    bounds.liveOnly = liveOnly
    if isReverse {
      _ = Self.visitBackward(root.node, bounds, body)
    } else {
      _ = Self.visitForward(root.node, bounds, body)
    }
  }

  /// Returns the number of records in a range, excluding tombstones.
  func liveCount(from start: borrowing Span<UInt8>, to end: [UInt8]?) -> Int {
    guard let root, start.isEmpty || Self.isBefore(start, end) else { return 0 }
    return Self.liveCount(
      root.node,
      Bounds(start: start.isEmpty ? nil : start.copied(), end: end, liveOnly: true)
    )
  }

  private static func isBefore(_ start: borrowing Span<UInt8>, _ end: [UInt8]?) -> Bool {
    guard let end else { return true }
    return KeyRecord.compare(start, end.span) < 0
  }

  /// Returns the root node, copying it first if it's shared with another tree.
  private mutating func uniqueRoot() -> RecordTreeNode {
    guard root != nil, isKnownUniquelyReferenced(&root), let node = root?.node else {
      let node =
        root?.node.copy() ?? RecordTreeNode.make(level: 0, prefixLength: 0, maxCount: leafCapacity)
      root = RecordTreeRoot(node)
      return node
    }
    return node
  }

  /// The bounds of a range within a subtree, where `nil` means unbounded.
  private struct Bounds {
    var start: [UInt8]?
    var end: [UInt8]?
    /// Whether to skip tombstones.
    var liveOnly = false

    /// Returns the slots of the leaf's records that are in the range, as one bit each.
    func slots(in leaf: RecordTreeNode) -> UInt64 {
      let first = start.map { leaf.search($0.span).index } ?? 0
      let last = end.map { leaf.search($0.span).index } ?? leaf.count
      return leaf.slots(in: first..<max(first, last), liveOnly: liveOnly)
    }

    /// Returns the indices of the children that overlap the range.
    func children(of node: RecordTreeNode) -> ClosedRange<Int> {
      let first = start.map { node.childIndex(for: $0.span) } ?? 0
      let last = end.map { node.childIndex(for: $0.span) } ?? (node.count - 1)
      return first...max(first, last)
    }

    /// Returns the bounds that apply to the child at `index`.
    func narrowed(_ index: Int, of children: ClosedRange<Int>) -> Bounds {
      Bounds(
        start: index == children.lowerBound ? start : nil,
        end: index == children.upperBound ? end : nil,
        liveOnly: liveOnly
      )
    }
  }
}

/// A `Sendable` reference to the root of a tree or of a read-only subtree.
///
/// A mutable root node is held by exactly one instance.
///
/// SAFETY: The node is stored as the bit pattern of a strong reference that this object owns. A
/// node is mutated only if every reference on the path to it is unique, starting with the
/// `RecordTreeRoot`. A reader on another thread holds one of those references, which forces the
/// writer to copy.
final class RecordTreeRoot: Sendable {
  private let bits: UInt

  init(_ node: RecordTreeNode) {
    // SAFETY: This retain is balanced by the release in `deinit`.
    bits = unsafe UInt(bitPattern: Unmanaged.passRetained(node).toOpaque())
  }

  deinit {
    // SAFETY: `bits` is the reference retained in `init`.
    guard let pointer = unsafe UnsafeRawPointer(bitPattern: bits) else { return }
    unsafe Unmanaged<RecordTreeNode>.fromOpaque(pointer).release()
  }

  var node: RecordTreeNode {
    guard let pointer = unsafe UnsafeRawPointer(bitPattern: bits) else {
      preconditionFailure("root node pointer is null")
    }
    // SAFETY: This object keeps the node alive.
    return unsafe Unmanaged<RecordTreeNode>.fromOpaque(pointer).takeUnretainedValue()
  }
}

/// Mutations of the tree.
///
/// A mutation copies shared nodes on the way down. On the way back up, it updates counts and
/// rebalances.
extension RecordTree {
  private typealias Split = (right: RecordTreeNode, separator: [UInt8])

  private static func insert(
    _ newRecord: KeyRecord,
    _ key: borrowing Span<UInt8>,
    below node: RecordTreeNode
  ) -> Split? {
    guard !node.isLeaf else { return insert(newRecord, key, intoFull: node) }
    let index = node.childIndex(for: key)
    let child = node.uniqueChild(at: index)
    let oldLiveCount = child.liveCount
    let split = insert(newRecord, key, below: child)
    guard let split else {
      node.liveCount += child.liveCount - oldLiveCount
      return nil
    }
    node.liveCount += child.liveCount + split.right.liveCount - oldLiveCount
    refinePrefixes(of: child, at: index, in: node, split)
    guard node.isFull else {
      node.insertChild(split.right, after: index, separator: split.separator)
      return nil
    }
    // When appending, split at the end so that sequential inserts leave nodes nearly full.
    let isLast = index == node.count - 1
    let parentSplit = node.split(at: isLast ? node.count - 1 : node.count / 2)
    let target = index < node.count ? node : parentSplit.right
    target.insertChild(
      split.right,
      after: index < node.count ? index : index - node.count,
      separator: split.separator
    )
    target.liveCount += split.right.liveCount
    return parentSplit
  }

  /// Lengthens the key prefixes of the two nodes that result from a split.
  ///
  /// Each node's new prefix is the common prefix of the separators on either side of that node.
  private static func refinePrefixes(
    of left: RecordTreeNode,
    at index: Int,
    in parent: RecordTreeNode,
    _ split: Split
  ) {
    if index > 0 {
      let lowerBound = parent.separator(at: index - 1)
      left.extendPrefix(RecordTreeNode.commonPrefixLength(lowerBound.span, split.separator.span))
    }
    if index < parent.count - 1 {
      let upperBound = parent.separator(at: index)
      split.right.extendPrefix(
        RecordTreeNode.commonPrefixLength(split.separator.span, upperBound.span)
      )
    }
  }

  /// Performs ``update(_:_:)``, or returns `false` without calling `body` if the leaf would need to
  /// split.
  ///
  /// Only the live counts of the ancestors change, so the path doesn't need to retain its nodes.
  private static func updateWithoutSplit(
    _ topNode: RecordTreeNode,
    _ key: borrowing Span<UInt8>,
    _ didInsert: inout Bool,
    _ body: (borrowing KeyRecord?) -> KeyRecord?
  ) -> Bool {
    // SAFETY: The caller keeps the root alive, and each node keeps its children alive.
    var path = unsafe InlineArray<12, Unmanaged<RecordTreeNode>>(
      repeating: .passUnretained(topNode)
    )
    precondition(topNode.level < 12, "tree exceeds the maximum depth")
    for level in 0..<topNode.level {
      unsafe path[level + 1] = path[level]._withUnsafeGuaranteedRef { node in
        unsafe node.uniqueChildReference(for: key)
      }
    }
    let liveDelta = unsafe path[topNode.level]._withUnsafeGuaranteedRef { leaf -> Int? in
      let (index, isFound) = leaf.search(key)
      guard isFound || !leaf.isFull else { return nil }
      let oldLiveCount = leaf.liveCount
      if isFound {
        if let newRecord = body(leaf.record(at: index)) {
          _ = leaf.replaceRecord(at: index, with: newRecord)
        }
      } else if let newRecord = body(nil) {
        didInsert = true
        leaf.insertRecord(newRecord, at: index)
      }
      return leaf.liveCount - oldLiveCount
    }
    guard let liveDelta else { return false }
    guard liveDelta != 0 else { return true }
    for level in 0..<topNode.level {
      unsafe path[level]._withUnsafeGuaranteedRef { $0.liveCount += liveDelta }
    }
    return true
  }

  private static func insert(
    _ newRecord: KeyRecord,
    _ key: borrowing Span<UInt8>,
    intoFull leaf: RecordTreeNode
  ) -> Split {
    let index = leaf.search(key).index
    guard index < leaf.count else {
      let right = RecordTreeNode.make(
        level: 0,
        prefixLength: leaf.prefixLength,
        maxCount: leaf.maxCount
      )
      right.insertRecord(newRecord, at: 0)
      return (
        right, RecordTreeNode.separator(between: leaf.record(at: leaf.count - 1), and: newRecord)
      )
    }
    let split = leaf.split(at: leaf.count / 2)
    if index <= leaf.count {
      // At the split point, choose the half by comparing with the separator, as searches do.
      let isRight = index == leaf.count && KeyRecord.compare(split.separator.span, key) <= 0
      isRight ? split.right.insertRecord(newRecord, at: 0) : leaf.insertRecord(newRecord, at: index)
    } else {
      split.right.insertRecord(newRecord, at: index - leaf.count)
    }
    return split
  }

  /// Appends records to the last leaf until it's full or a key is out of order.
  ///
  /// Returns the number of records appended and how many of them are live.
  private static func append(
    _ records: ArraySlice<KeyRecord>,
    below node: RecordTreeNode
  ) -> (count: Int, live: Int) {
    guard node.isLeaf else {
      let added = append(records, below: node.uniqueChild(at: node.count - 1))
      node.liveCount += added.live
      return added
    }
    let oldLiveCount = node.liveCount
    var count = 0
    for record in records {
      guard !node.isFull, node.count > 0,
        record.withKey({ node.record(at: node.count - 1).compare(to: $0) }) < 0
      else { break }
      node.insertRecord(record, at: node.count)
      count += 1
    }
    return (count, node.liveCount - oldLiveCount)
  }

  private static func remove(_ node: RecordTreeNode, _ key: borrowing Span<UInt8>) -> KeyRecord? {
    guard !node.isLeaf else {
      let (index, isFound) = node.search(key)
      return isFound ? node.removeRecord(at: index) : nil
    }
    let index = node.childIndex(for: key)
    let child = node.uniqueChild(at: index)
    guard let removed = remove(child, key) else { return nil }
    if !removed.isTombstone { node.liveCount -= 1 }
    if child.count <= child.maxCount / 3 { merge(around: index, in: node) }
    return removed
  }

  /// Merges an underfull child with its right or left sibling, if both fit in one node.
  private static func merge(around index: Int, in node: RecordTreeNode) {
    let count = node.child(at: index).count
    let maxCount = node.child(at: index).maxCount
    // Leave headroom for future inserts, but always merge an empty child.
    let limit = count == 0 ? maxCount : maxCount * 3 / 4
    let fits = { (other: Int) in
      other >= 0 && other < node.count && node.child(at: other).count + count <= limit
    }
    let left: Int
    if fits(index + 1) {
      left = index
    } else if fits(index - 1) {
      left = index - 1
    } else {
      return
    }
    let target = node.uniqueChild(at: left)
    // Use the common prefix of the bounding separators, falling back to the parent's prefix.
    var prefix = node.checksPrefix ? 0 : node.prefixLength
    if left > 0, left + 1 < node.keyCount {
      prefix = max(
        prefix,
        RecordTreeNode.commonPrefixLength(
          node.separator(at: left - 1).span,
          node.separator(at: left + 1).span
        )
      )
    }
    target.append(
      node.child(at: left + 1),
      separator: node.separator(at: left),
      prefixLength: prefix
    )
    node.removeChild(after: left)
  }
}

/// Range traversal.
extension RecordTree {
  private static func visitForward(
    _ node: RecordTreeNode,
    _ bounds: Bounds,
    _ body: (KeyRecord) -> Bool
  ) -> Bool {
    guard !bounds.liveOnly || node.liveCount > 0 else { return true }
    guard !node.isLeaf else {
      var slots = bounds.slots(in: node)
      var visitedCount = 0
      while slots != 0 {
        if visitedCount % 8 == 0 { node.touch(slots) }
        guard body(node.record(at: slots.trailingZeroBitCount)) else { return false }
        slots &= slots - 1
        visitedCount += 1
      }
      return true
    }
    let children = bounds.children(of: node)
    for index in children {
      let childBounds = bounds.narrowed(index, of: children)
      guard visitForward(node.child(at: index), childBounds, body) else { return false }
    }
    return true
  }

  private static func visitBackward(
    _ node: RecordTreeNode,
    _ bounds: Bounds,
    _ body: (KeyRecord) -> Bool
  ) -> Bool {
    guard !bounds.liveOnly || node.liveCount > 0 else { return true }
    guard !node.isLeaf else {
      var slots = bounds.slots(in: node)
      while slots != 0 {
        let index = 63 - slots.leadingZeroBitCount
        guard body(node.record(at: index)) else { return false }
        slots ^= 1 << index
      }
      return true
    }
    let children = bounds.children(of: node)
    for index in children.reversed() {
      let childBounds = bounds.narrowed(index, of: children)
      guard visitBackward(node.child(at: index), childBounds, body) else { return false }
    }
    return true
  }

  private static func liveCount(_ node: RecordTreeNode, _ bounds: Bounds) -> Int {
    guard bounds.start != nil || bounds.end != nil else { return node.liveCount }
    guard !node.isLeaf else { return bounds.slots(in: node).nonzeroBitCount }
    let children = bounds.children(of: node)
    return children.reduce(0) { sum, index in
      sum + liveCount(node.child(at: index), bounds.narrowed(index, of: children))
    }
  }
}

extension RecordTree {
  /// Traverses the entire tree and traps if an invariant is violated.
  func checkInvariants() {
    guard let root else { return precondition(count == 0, "nonempty tree has no root") }
    var previous: KeyRecord?
    var visitedCount = 0
    let start: [UInt8] = []
    visit(from: start.span, to: nil) { record in
      if let previous {
        precondition(
          record.withKey { previous.compare(to: $0) } < 0,
          "records are not sorted by key"
        )
      }
      record.withKey { key in
        precondition(find(key)?.isSameVersion(as: record) == true, "lookup missed a stored record")
      }
      previous = record
      visitedCount += 1
      return true
    }
    precondition(visitedCount == count, "record count does not match the tree's contents")
    _ = Self.checkNode(root.node)
  }

  private static func checkNode(_ node: RecordTreeNode) -> Int {
    precondition(node.count > 0, "tree contains an empty node")
    var liveTotal = 0
    for index in 0..<node.count {
      if node.isLeaf {
        let isLive = node.slots(in: index..<index + 1, liveOnly: true) != 0
        precondition(isLive != node.record(at: index).isTombstone, "leaf has the wrong live slots")
        liveTotal += isLive ? 1 : 0
      } else {
        precondition(node.child(at: index).level == node.level - 1, "tree is unbalanced")
        liveTotal += checkNode(node.child(at: index))
      }
    }
    precondition(liveTotal == node.liveCount, "node's live count does not match its subtree")
    return liveTotal
  }
}

import RoostBase

/// Records in the bytewise order of their keys: a B+tree whose copies share what they have in common.
///
/// A copy of the map costs a reference. A write goes down one path and changes nodes where they are,
/// except those that a copy shares, which it replaces by copies of their own; so a copy stays as it was, may
/// be read by another thread, and costs a later write the nodes of its path at most once. Every inner node
/// knows how many live records are below it, so counting a range does not walk it.
struct RecordTree: Sendable {
  private var root: RecordTreeRoot?
  private(set) var count = 0
  /// Where the records lie.
  private(set) var memory: RecordAllocator?

  init() {}

  /// The memory for records, which no copy of the map writes after the call.
  @inline(__always)
  mutating func uniqueAllocator() -> RecordAllocator {
    guard isKnownUniquelyReferenced(&memory), let memory else {
      let own = RecordAllocator(behind: memory)
      memory = own
      return own
    }
    memory.adoptParentIfUnique()
    return memory
  }

  /// Makes a record in ``uniqueAllocator()``, which nobody counts a reference to meanwhile: that would wait until all is written.
  @inline(__always)
  mutating func make(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ numbers: KeyRecord.Metadata
  ) -> KeyRecord {
    // SAFETY: the map keeps its memory.
    let memory = unsafe Unmanaged.passUnretained(uniqueAllocator())
    return unsafe memory._withUnsafeGuaranteedRef { $0.make(key, value, numbers) }
  }

  /// Lets memory that nobody needs go back to the system, while nothing is written.
  mutating func trimMemory() {
    if isKnownUniquelyReferenced(&memory) { memory?.drainFreeLists() }
  }

  /// How many records are there that are no tombstones.
  var liveCount: Int { root?.node.live ?? 0 }

  /// The node where every path begins.
  var rootNode: RecordTreeNode? { root?.node }

  func find(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    root?.node.lookUp(key)
  }

  /// Gives the records away, in order; no key is found afterwards, but who knows a record can read it as before.
  mutating func takeAll() -> RecordStream {
    defer { (root, count) = (nil, 0) }
    return RecordStream(root, in: memory)
  }

  /// Puts a record under a key, in place of the one that was there.
  mutating func set(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    _ numbers: KeyRecord.Metadata
  ) {
    let memory = uniqueAllocator()
    let record = memory.make(key, value, numbers)
    var earlier: KeyRecord?
    update(key) { old in
      earlier = copy old
      return record
    }
    if let earlier { memory.deallocate(earlier) }
  }

  /// Removes a record for good; answers the bytes of its key and value, or nil if there was none.
  @discardableResult
  mutating func remove(_ key: borrowing Span<UInt8>) -> Int? {
    guard let record = take(key) else { return nil }
    let byteCount = record.byteCount
    uniqueAllocator().deallocate(record)
    return byteCount
  }

  /// Lets `body` see the record under `key` and put another in its place, or leave it with nil.
  ///
  /// The new record must have that key.
  mutating func update(
    _ key: borrowing Span<UInt8>,
    _ body: (borrowing KeyRecord?) -> KeyRecord?
  ) {
    let top = uniqueRoot()
    let before = top.count
    var isInserted = false
    var split: Split?
    if !Self.updateWithoutSplit(top, key, &isInserted, body), let new = body(nil) {
      isInserted = true
      split = Self.insert(new, key, below: top)
    }
    if isInserted { count += 1 }
    guard let split else {
      // An empty map stays without a root.
      if before == 0, !isInserted { root = nil }
      return
    }
    let newTop = RecordTreeNode.make(level: top.level + 1, prefix: 0)
    newTop.setFirstChild(top)
    newTop.guardPrefix()
    newTop.insertChild(split.right, after: 0, separator: split.separator)
    newTop.live = top.live + split.right.live
    root = RecordTreeRoot(newTop)
  }

  /// Adds records whose keys most likely come behind all others, each behind the one before, as in a snapshot: then nothing is searched.
  mutating func append(_ records: [KeyRecord]) {
    var next = 0
    while next < records.count {
      if root != nil {
        let added = Self.append(records[next...], below: uniqueRoot()).count
        count += added
        next += added
      }
      guard next < records.count else { return }
      let record = records[next]
      record.withKey { key in update(key) { _ in record } }
      next += 1
    }
  }

  /// Where the version under `key` is named, if there is one; another may be put there until the map is changed otherwise.
  ///
  /// It is what ``update(_:_:)`` would do, but no count changes, so nothing is left to do on the way up.
  mutating func pointerToLiveRecord(
    _ key: borrowing Span<UInt8>
  ) -> UnsafeMutablePointer<KeyRecord>? {
    guard root != nil else { return nil }
    // SAFETY: the root is kept by the map and each node by its parent, so none needs to be counted.
    var node = unsafe Unmanaged.passUnretained(uniqueRoot())
    while true {
      let (child, place) = unsafe node._withUnsafeGuaranteedRef { node in
        guard node.isLeaf else {
          return unsafe (
            node.uniqueChildReference(for: key) as Unmanaged<RecordTreeNode>?,
            nil as UnsafeMutablePointer<KeyRecord>?
          )
        }
        return unsafe (nil, node.pointerToLiveRecord(key))
      }
      guard let child = unsafe child else { return unsafe place }
      unsafe node = unsafe child
    }
  }

  /// Takes a record out of the map; whoever asked has to give it back to ``uniqueAllocator()``.
  mutating func take(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    guard root != nil else { return nil }
    let top = uniqueRoot()
    guard let removed = Self.remove(top, key) else { return nil }
    count -= 1
    if top.count == 0 {
      root = nil
    } else if !top.isLeaf, top.count == 1 {
      let only = top.uniqueChild(at: 0)
      only.guardPrefix()
      root = RecordTreeRoot(only)
    }
    return removed
  }

  /// Shows the records of a range in order until `body` answers false.
  ///
  /// If it is `liveOnly`, nodes with nothing but tombstones are passed over; some tombstones are shown nevertheless.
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

  /// How many records of a range are no tombstones.
  func liveCount(from start: borrowing Span<UInt8>, to end: [UInt8]?) -> Int {
    guard let root, start.isEmpty || Self.isBefore(start, end) else { return 0 }
    return Self.liveCount(
      root.node,
      Bounds(start: start.isEmpty ? nil : start.copied(), end: end)
    )
  }

  private static func isBefore(_ start: borrowing Span<UInt8>, _ end: [UInt8]?) -> Bool {
    guard let end else { return true }
    return KeyRecord.compare(start, end.span) < 0
  }

  /// The root, which after the call is in no other map.
  private mutating func uniqueRoot() -> RecordTreeNode {
    guard root != nil, isKnownUniquelyReferenced(&root), let node = root?.node else {
      let node = root?.node.copy() ?? RecordTreeNode.make(level: 0, prefix: 0)
      root = RecordTreeRoot(node)
      return node
    }
    return node
  }

  /// What of a range concerns a subtree; nil where all of it does.
  private struct Bounds {
    var start: [UInt8]?
    var end: [UInt8]?
    /// Nodes without a live record don't matter.
    var liveOnly = false

    /// The places of a leaf that lie within.
    func indices(in leaf: RecordTreeNode) -> Range<Int> {
      let first = start.map { leaf.search($0.span).index } ?? 0
      let last = end.map { leaf.search($0.span).index } ?? leaf.count
      return first..<max(first, last)
    }

    /// The children of an inner node that lie within, wholly or in part.
    func children(of node: RecordTreeNode) -> ClosedRange<Int> {
      let first = start.map { node.childIndex(for: $0.span) } ?? 0
      let last = end.map { node.childIndex(for: $0.span) } ?? (node.count - 1)
      return first...max(first, last)
    }

    /// What concerns one of `children`.
    func within(_ index: Int, of children: ClosedRange<Int>) -> Bounds {
      Bounds(
        start: index == children.lowerBound ? start : nil,
        end: index == children.upperBound ? end : nil,
        liveOnly: liveOnly
      )
    }
  }
}

/// Holds the root of a map, which exactly one of these does; or of a part of one that is only read any more.
///
/// SAFETY: the node is kept as the bits of a counted reference, which this object owns. It lets maps go
/// from thread to thread: a node is written only through a map whose path of references to it is unshared,
/// down from a `RecordTreeRoot` that is unshared itself, so whoever reads it elsewhere holds a reference that
/// prevents this.
final class RecordTreeRoot: Sendable {
  private let bits: UInt

  init(_ node: RecordTreeNode) {
    // SAFETY: the count raised here is lowered by `deinit`.
    bits = unsafe UInt(bitPattern: Unmanaged.passRetained(node).toOpaque())
  }

  deinit {
    // SAFETY: the bits are those of a reference that this object owns.
    guard let pointer = unsafe UnsafeRawPointer(bitPattern: bits) else { return }
    unsafe Unmanaged<RecordTreeNode>.fromOpaque(pointer).release()
  }

  var node: RecordTreeNode {
    guard let pointer = unsafe UnsafeRawPointer(bitPattern: bits) else {
      preconditionFailure("a root has a node")
    }
    // SAFETY: the reference lives as long as this object.
    return unsafe Unmanaged<RecordTreeNode>.fromOpaque(pointer).takeUnretainedValue()
  }
}

/// Writing: the way down makes nodes the map's own, the way up mends counts, splits and merges.
extension RecordTree {
  private typealias Split = (right: RecordTreeNode, separator: [UInt8])

  /// A node that has become this small is merged with a neighbour, if both fit into one.
  private static var mergeLimit: Int { RecordTreeNode.capacity / 3 }

  private static func insert(
    _ new: KeyRecord,
    _ key: borrowing Span<UInt8>,
    below node: RecordTreeNode
  ) -> Split? {
    guard !node.isLeaf else { return insert(new, key, intoFull: node) }
    let index = node.childIndex(for: key)
    let child = node.uniqueChild(at: index)
    let live = child.live
    let split = insert(new, key, below: child)
    guard let split else {
      node.live += child.live - live
      return nil
    }
    node.live += child.live + split.right.live - live
    refinePrefixes(of: child, at: index, in: node, split)
    guard node.isFull else {
      node.insertChild(split.right, after: index, separator: split.separator)
      return nil
    }
    // Keys that come in order fill nodes: what is appended to the last place starts a new node.
    let isLast = index == node.count - 1
    let half = node.split(at: isLast ? node.count - 1 : node.count / 2)
    let target = index < node.count ? node : half.right
    target.insertChild(
      split.right,
      after: index < node.count ? index : index - node.count,
      separator: split.separator
    )
    target.live += split.right.live
    return half
  }

  /// Lengthens the shared prefixes of two halves, as far as the parent's separators prove them.
  private static func refinePrefixes(
    of left: RecordTreeNode,
    at index: Int,
    in parent: RecordTreeNode,
    _ split: Split
  ) {
    if index > 0 {
      let before = parent.separator(at: index - 1)
      left.extendPrefix(RecordTreeNode.commonPrefix(before.span, split.separator.span))
    }
    if index < parent.count - 1 {
      let after = parent.separator(at: index)
      split.right.extendPrefix(RecordTreeNode.commonPrefix(split.separator.span, after.span))
    }
  }

  /// Does what ``update(_:_:)`` says if the leaf has room, and answers false if not: then nothing has happened.
  ///
  /// All that is left to do on the way up is to count, so nobody has to keep the nodes of the path.
  private static func updateWithoutSplit(
    _ top: RecordTreeNode,
    _ key: borrowing Span<UInt8>,
    _ isInserted: inout Bool,
    _ body: (borrowing KeyRecord?) -> KeyRecord?
  ) -> Bool {
    // SAFETY: whoever calls keeps the root, and each node is kept by its parent.
    var path = unsafe InlineArray<12, Unmanaged<RecordTreeNode>>(repeating: .passUnretained(top))
    precondition(top.level < 12, "a map of so many records fits no memory")
    for level in 0..<top.level {
      unsafe path[level + 1] = path[level]._withUnsafeGuaranteedRef { node in
        unsafe node.uniqueChildReference(for: key)
      }
    }
    let change = unsafe path[top.level]._withUnsafeGuaranteedRef { leaf -> Int? in
      let (index, isFound) = leaf.search(key)
      guard isFound || !leaf.isFull else { return nil }
      let live = leaf.live
      if isFound {
        if let new = body(leaf.record(at: index)) { _ = leaf.replaceRecord(at: index, by: new) }
      } else if let new = body(nil) {
        isInserted = true
        leaf.insertRecord(new, at: index)
      }
      return leaf.live - live
    }
    guard let change else { return false }
    guard change != 0 else { return true }
    for level in 0..<top.level {
      unsafe path[level]._withUnsafeGuaranteedRef { $0.live += change }
    }
    return true
  }

  private static func insert(
    _ new: KeyRecord,
    _ key: borrowing Span<UInt8>,
    intoFull leaf: RecordTreeNode
  ) -> Split {
    let index = leaf.search(key).index
    guard index < leaf.count else {
      let right = RecordTreeNode.make(level: 0, prefix: leaf.prefix)
      right.insertRecord(new, at: 0)
      return (right, RecordTreeNode.separator(between: leaf.record(at: leaf.count - 1), and: new))
    }
    let half = leaf.split(at: leaf.count / 2)
    if index <= leaf.count {
      // At the border the separator decides, as it will for every search.
      let isRight = index == leaf.count && KeyRecord.compare(half.separator.span, key) <= 0
      isRight ? half.right.insertRecord(new, at: 0) : leaf.insertRecord(new, at: index)
    } else {
      half.right.insertRecord(new, at: index - leaf.count)
    }
    return half
  }

  /// Adds records to the last leaf, as long as they belong behind all others and there is room; answers how many, and how many of them
  /// are no tombstones.
  private static func append(
    _ records: ArraySlice<KeyRecord>,
    below node: RecordTreeNode
  ) -> (count: Int, live: Int) {
    guard node.isLeaf else {
      let added = append(records, below: node.uniqueChild(at: node.count - 1))
      node.live += added.live
      return added
    }
    let live = node.live
    var count = 0
    for record in records {
      guard !node.isFull, node.count > 0,
        record.withKey({ node.record(at: node.count - 1).compare(to: $0) }) < 0
      else { break }
      node.insertRecord(record, at: node.count)
      count += 1
    }
    return (count, node.live - live)
  }

  private static func remove(_ node: RecordTreeNode, _ key: borrowing Span<UInt8>) -> KeyRecord? {
    guard !node.isLeaf else {
      let (index, isFound) = node.search(key)
      return isFound ? node.removeRecord(at: index) : nil
    }
    let index = node.childIndex(for: key)
    let child = node.uniqueChild(at: index)
    guard let removed = remove(child, key) else { return nil }
    if !removed.isTombstone { node.live -= 1 }
    if child.count <= mergeLimit { merge(around: index, in: node) }
    return removed
  }

  /// Merges a small child with the next one or the one before, if both fit into one node.
  private static func merge(around index: Int, in node: RecordTreeNode) {
    let count = node.child(at: index).count
    // Some room is left for what comes next, but an empty child must go.
    let limit = count == 0 ? RecordTreeNode.capacity : RecordTreeNode.capacity * 3 / 4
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
    // The merged node's keys share what the separators around both share, or else what all here share.
    var prefix = node.guardsPrefix ? 0 : node.prefix
    if left > 0, left + 1 < node.keyCount {
      prefix = max(
        prefix,
        RecordTreeNode.commonPrefix(
          node.separator(at: left - 1).span,
          node.separator(at: left + 1).span
        )
      )
    }
    target.append(
      node.child(at: left + 1),
      separator: node.separator(at: left),
      prefix: prefix
    )
    node.removeChild(after: left)
  }
}

/// Reading ranges.
extension RecordTree {
  private static func visitForward(
    _ node: RecordTreeNode,
    _ bounds: Bounds,
    _ body: (KeyRecord) -> Bool
  ) -> Bool {
    guard !bounds.liveOnly || node.live > 0 else { return true }
    guard !node.isLeaf else {
      let places = bounds.indices(in: node)
      for index in places {
        if (index - places.lowerBound) % 8 == 0 {
          node.touch(index..<min(index + 8, places.upperBound))
        }
        guard body(node.record(at: index)) else { return false }
      }
      return true
    }
    let children = bounds.children(of: node)
    for index in children {
      let within = bounds.within(index, of: children)
      guard visitForward(node.child(at: index), within, body) else { return false }
    }
    return true
  }

  private static func visitBackward(
    _ node: RecordTreeNode,
    _ bounds: Bounds,
    _ body: (KeyRecord) -> Bool
  ) -> Bool {
    guard !bounds.liveOnly || node.live > 0 else { return true }
    guard !node.isLeaf else {
      for index in bounds.indices(in: node).reversed() where !body(node.record(at: index)) {
        return false
      }
      return true
    }
    let children = bounds.children(of: node)
    for index in children.reversed() {
      let within = bounds.within(index, of: children)
      guard visitBackward(node.child(at: index), within, body) else { return false }
    }
    return true
  }

  private static func liveCount(_ node: RecordTreeNode, _ bounds: Bounds) -> Int {
    guard bounds.start != nil || bounds.end != nil else { return node.live }
    guard !node.isLeaf else {
      return bounds.indices(in: node).reduce(0) { sum, index in
        sum + (node.record(at: index).isTombstone ? 0 : 1)
      }
    }
    let children = bounds.children(of: node)
    return children.reduce(0) { sum, index in
      sum + liveCount(node.child(at: index), bounds.within(index, of: children))
    }
  }
}

extension RecordTree {
  /// Checks everything that must be true of the tree, in time that grows with it.
  func checkInvariants() {
    guard let root else { return precondition(count == 0, "an empty map has no root") }
    var previous: KeyRecord?
    var seen = 0
    let start: [UInt8] = []
    visit(from: start.span, to: nil) { record in
      if let previous {
        precondition(
          record.withKey { previous.compare(to: $0) } < 0,
          "records stand in the order of keys"
        )
      }
      record.withKey { key in
        precondition(find(key)?.isSameVersion(as: record) == true, "every record is found")
      }
      previous = record
      seen += 1
      return true
    }
    precondition(seen == count, "the count is right")
    _ = Self.checkNode(root.node)
  }

  private static func checkNode(_ node: RecordTreeNode) -> Int {
    precondition(node.count > 0, "no node is empty")
    var live = 0
    for index in 0..<node.count {
      if node.isLeaf {
        live += node.record(at: index).isTombstone ? 0 : 1
      } else {
        precondition(node.child(at: index).level == node.level - 1, "all leaves lie equally deep")
        live += checkNode(node.child(at: index))
      }
    }
    precondition(live == node.live, "live records are counted")
    return live
  }
}

import RoostWire

/// An interval tree for finding the key ranges that contain a given key.
///
/// It is an AVL tree ordered by range start, and each node stores the maximum end in its subtree.
/// Clients choose the ranges and their order, so its balance must hold in the worst case. Lookup
/// time grows with the number of matches and the logarithm of the number of ranges.
struct RangeIndex: Sendable {
  private struct Node: Sendable {
    let range: KeyRange
    let id: Int
    var height = 1
    var left = -1
    var right = -1
    /// The maximum range end in this subtree, or `nil` if a range is unbounded.
    var maxEnd: [UInt8]?
  }

  /// A range's sort key, used as a cursor to resume iteration.
  struct Position: Sendable {
    let start: [UInt8]
    let id: Int
  }

  private var nodes = ChunkedArray<Node>()
  private var freeIndexes: [Int] = []
  private var root = -1

  init() {}

  var count: Int { nodes.count - freeIndexes.count }
  /// The number of nodes on the longest path from the root.
  var height: Int { height(of: root) }

  /// Inserts a range with an ID that must not already be in use.
  mutating func insert(_ range: KeyRange, id: Int) {
    let node = Node(range: range, id: id, maxEnd: range.end)
    let index: Int
    if let freeIndex = freeIndexes.popLast() {
      nodes[freeIndex] = node
      index = freeIndex
    } else {
      nodes.append(node)
      index = nodes.count - 1
    }
    root = inserting(index, at: Position(start: range.start, id: id), into: root)
  }

  /// Removes the range that was inserted with `id`.
  mutating func remove(_ range: KeyRange, id: Int) {
    root = removing(Position(start: range.start, id: id), from: root)
  }

  /// Visits the ranges that contain `key`, in sorted order.
  ///
  /// - Parameters:
  ///   - key: The key to look up.
  ///   - cursor: The position to resume after, which is valid even if its range has been removed.
  ///   - body: A closure that receives each range's ID and returns `false` to stop.
  /// - Returns: `false` if `body` stopped the iteration.
  @discardableResult
  func forEach(
    containing key: [UInt8],
    after cursor: Position? = nil,
    _ body: (Int) -> Bool
  ) -> Bool {
    visit(root, key, cursor, body)
  }

  private func visit(
    _ index: Int,
    _ key: [UInt8],
    _ cursor: Position?,
    _ body: (Int) -> Bool
  ) -> Bool {
    guard index >= 0 else { return true }
    let (left, right, id, isAfterCursor) = nodes.withElement(index) { node in
      guard Self.isBefore(key, node.maxEnd) else { return (-1, -1, -1, false) }
      let isAfterCursor = cursor.map { Self.isBefore($0, node.range.start, node.id) } ?? true
      let isAtOrAfterStart = !Self.isBefore(key, node.range.start)
      let containsKey = isAtOrAfterStart && Self.isBefore(key, node.range.end)
      return (
        node.left, isAtOrAfterStart ? node.right : -1, containsKey ? node.id : -1, isAfterCursor
      )
    }
    if isAfterCursor {
      guard visit(left, key, cursor, body) else { return false }
      if id >= 0 { guard body(id) else { return false } }
    }
    return visit(right, key, cursor, body)
  }

  private static func isBefore(_ key: [UInt8], _ end: [UInt8]?) -> Bool {
    guard let end else { return true }
    return KeyRecord.compare(key.span, end.span) < 0
  }

  private static func isBefore(_ position: Position, _ start: [UInt8], _ id: Int) -> Bool {
    let order = KeyRecord.compare(position.start.span, start.span)
    return order < 0 || (order == 0 && position.id < id)
  }

  // MARK: Balancing

  // Each of these methods returns the new root of the subtree that it changes.

  private mutating func inserting(_ new: Int, at position: Position, into index: Int) -> Int {
    guard index >= 0 else { return new }
    let isLeft = nodes.withElement(index) { Self.isBefore(position, $0.range.start, $0.id) }
    let subtree = inserting(new, at: position, into: child(of: index, isLeft: isLeft))
    return rebalancing(index, withChild: subtree, isLeft: isLeft)
  }

  private mutating func removing(_ position: Position, from index: Int) -> Int {
    guard index >= 0 else { return index }
    let (id, left, right) = nodes.withElement(index) { ($0.id, $0.left, $0.right) }
    guard id == position.id else {
      let isLeft = nodes.withElement(index) { Self.isBefore(position, $0.range.start, $0.id) }
      let subtree = removing(position, from: isLeft ? left : right)
      return rebalancing(index, withChild: subtree, isLeft: isLeft)
    }
    nodes[index] = Node(range: KeyRange(from: [], to: []), id: -1, maxEnd: [])
    freeIndexes.append(index)
    guard right >= 0 else { return left }
    let (successor, rest) = detachingFirst(of: right)
    nodes.update(successor) { $0.left = left }
    return rebalancing(successor, withChild: rest, isLeft: false)
  }

  private mutating func detachingFirst(of index: Int) -> (first: Int, rest: Int) {
    let left = child(of: index, isLeft: true)
    guard left >= 0 else { return (index, child(of: index, isLeft: false)) }
    let (first, rest) = detachingFirst(of: left)
    return (first, rebalancing(index, withChild: rest, isLeft: true))
  }

  /// Replaces a node's child, and rotates the node if its children's heights then differ by two.
  private mutating func rebalancing(_ index: Int, withChild subtree: Int, isLeft: Bool) -> Int {
    setChild(of: index, to: subtree, isLeft: isLeft)
    let difference = leftExcess(of: index)
    guard abs(difference) > 1 else { return index }
    let isLeftTaller = difference > 0
    var taller = child(of: index, isLeft: isLeftTaller)
    if leftExcess(of: taller) * difference < 0 {
      taller = raisingChild(of: taller, isLeft: !isLeftTaller)
      setChild(of: index, to: taller, isLeft: isLeftTaller)
    }
    return raisingChild(of: index, isLeft: isLeftTaller)
  }

  private mutating func raisingChild(of index: Int, isLeft: Bool) -> Int {
    let raised = child(of: index, isLeft: isLeft)
    setChild(of: index, to: child(of: raised, isLeft: !isLeft), isLeft: isLeft)
    setChild(of: raised, to: index, isLeft: !isLeft)
    return raised
  }

  private func child(of index: Int, isLeft: Bool) -> Int {
    nodes.withElement(index) { isLeft ? $0.left : $0.right }
  }

  private func height(of index: Int) -> Int {
    index < 0 ? 0 : nodes.withElement(index) { $0.height }
  }

  private func leftExcess(of index: Int) -> Int {
    height(of: child(of: index, isLeft: true)) - height(of: child(of: index, isLeft: false))
  }

  /// Replaces a node's child, and updates the node's height and maximum end.
  private mutating func setChild(of index: Int, to subtree: Int, isLeft: Bool) {
    let other = child(of: index, isLeft: !isLeft)
    let height = 1 + max(height(of: subtree), height(of: other))
    var maxEnd = nodes.withElement(index) { $0.range.end }
    for child in [subtree, other] where child >= 0 {
      let childMaxEnd = nodes.withElement(child) { $0.maxEnd }
      if let current = maxEnd, Self.isBefore(current, childMaxEnd) { maxEnd = childMaxEnd }
    }
    nodes.update(index) { node in
      (node.left, node.right) = isLeft ? (subtree, other) : (other, subtree)
      node.height = height
      node.maxEnd = maxEnd
    }
  }
}

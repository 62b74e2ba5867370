import RoostWire

/// An interval tree for finding the key ranges that contain a given key.
///
/// The tree is a treap ordered by range start, and each node stores the maximum end in its subtree.
/// Priorities are hashed from the IDs, so balance doesn't depend on insertion order. Lookup time
/// grows with the number of matches and the logarithm of the number of ranges.
struct RangeIndex: Sendable {
  private struct Node: Sendable {
    let range: KeyRange
    let id: Int
    let priority: UInt64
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

  /// Inserts a range with an ID that must not already be in use.
  mutating func insert(_ range: KeyRange, id: Int) {
    let priority = StateHash.mix(UInt64(bitPattern: Int64(id)))
    let node = Node(range: range, id: id, priority: priority, maxEnd: range.end)
    let index: Int
    if let freeIndex = freeIndexes.popLast() {
      nodes[freeIndex] = node
      index = freeIndex
    } else {
      nodes.append(node)
      index = nodes.count - 1
    }
    let (left, right) = split(root, before: range.start, id)
    root = merge(merge(left, index), right)
  }

  /// Removes the range that was inserted with `id`.
  mutating func remove(_ range: KeyRange, id: Int) {
    let (left, remainder) = split(root, before: range.start, id)
    let (match, right) = split(remainder, before: range.start, id + 1)
    if match >= 0 {
      nodes[match] = Node(range: KeyRange(from: [], to: []), id: -1, priority: 0, maxEnd: [])
      freeIndexes.append(match)
    }
    root = merge(left, right)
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

  /// Splits a subtree into the nodes that sort before (`start`, `id`) and the remaining nodes.
  private mutating func split(_ index: Int, before start: [UInt8], _ id: Int) -> (Int, Int) {
    guard index >= 0 else { return (-1, -1) }
    let (isLeft, left, right) = nodes.withElement(index) { node in
      let order = KeyRecord.compare(node.range.start.span, start.span)
      return (order < 0 || (order == 0 && node.id < id), node.left, node.right)
    }
    if isLeft {
      let (lower, upper) = split(right, before: start, id)
      nodes.update(index) { $0.right = lower }
      updateMaxEnd(index)
      return (index, upper)
    }
    let (lower, upper) = split(left, before: start, id)
    nodes.update(index) { $0.left = upper }
    updateMaxEnd(index)
    return (lower, index)
  }

  /// Merges two subtrees, where every node in `left` sorts before every node in `right`.
  private mutating func merge(_ left: Int, _ right: Int) -> Int {
    guard left >= 0 else { return right }
    guard right >= 0 else { return left }
    let (leftPriority, leftInnerChild) = nodes.withElement(left) { ($0.priority, $0.right) }
    let (rightPriority, rightInnerChild) = nodes.withElement(right) { ($0.priority, $0.left) }
    if leftPriority > rightPriority {
      let merged = merge(leftInnerChild, right)
      nodes.update(left) { $0.right = merged }
      updateMaxEnd(left)
      return left
    }
    let merged = merge(left, rightInnerChild)
    nodes.update(right) { $0.left = merged }
    updateMaxEnd(right)
    return right
  }

  private mutating func updateMaxEnd(_ index: Int) {
    let (end, left, right) = nodes.withElement(index) { ($0.range.end, $0.left, $0.right) }
    var maxEnd = end
    for child in [left, right] where child >= 0 {
      guard let current = maxEnd else { break }
      guard let childMaxEnd = nodes.withElement(child, { $0.maxEnd }) else {
        maxEnd = nil
        break
      }
      if Self.isBefore(current, childMaxEnd) { maxEnd = childMaxEnd }
    }
    nodes.update(index) { $0.maxEnd = maxEnd }
  }
}

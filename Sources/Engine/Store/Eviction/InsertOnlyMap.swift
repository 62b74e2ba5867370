import Synchronization

/// A map from integers to values that can grow through a shared reference without a lock.
///
/// It is a digital search tree on the mixed bits of the keys, so its expected depth is logarithmic.
final class InsertOnlyMap<Value: Sendable>: Sendable {
  private final class Node: Sendable {
    let key: UInt64
    let value: Value
    let left = AtomicLazyReference<Node>()
    let right = AtomicLazyReference<Node>()

    init(_ key: UInt64, _ value: Value) {
      self.key = key
      self.value = value
    }
  }

  private let root = AtomicLazyReference<Node>()

  /// All values in a deterministic order that starts with the first one inserted.
  var values: [Value] {
    var result: [Value] = []
    var stack = [root.load()]
    while let next = stack.popLast() {
      guard let node = next else { continue }
      result.append(node.value)
      stack.append(node.right.load())
      stack.append(node.left.load())
    }
    return result
  }

  subscript(key: UInt64) -> Value? {
    var path = StateHash.mix(key)
    var cursor = root.load()
    while let node = cursor, node.key != key {
      cursor = path & 1 == 0 ? node.left.load() : node.right.load()
      path >>= 1
    }
    return cursor?.value
  }

  /// Inserts a value unless the key is already present.
  func insert(_ value: Value, for key: UInt64) {
    let new = Node(key, value)
    var path = StateHash.mix(key)
    var node = root.storeIfNil(new)
    while node.key != key {
      node = path & 1 == 0 ? node.left.storeIfNil(new) : node.right.storeIfNil(new)
      path >>= 1
    }
  }
}

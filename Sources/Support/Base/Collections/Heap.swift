/// A zero-indexed, array-like container that can back a ``Heap``.
@usableFromInline
package protocol HeapStorage {
  associatedtype Element

  init()
  var count: Int { get }
  subscript(index: Int) -> Element { get set }
  mutating func append(_ element: Element)
  mutating func removeLast() -> Element
}

extension Array: HeapStorage {}

/// A binary min-heap.
///
/// Snapshots persist a heap in storage order, so changing how elements are sifted changes the
/// bytes of a snapshot.
@usableFromInline
package struct Heap<Storage: HeapStorage> where Storage.Element: Comparable {
  @usableFromInline var storage: Storage

  @inlinable
  package init() { storage = Storage() }

  @inlinable
  package var count: Int { storage.count }

  @inlinable
  package var isEmpty: Bool { count == 0 }

  /// The smallest element, or `nil` if the heap is empty.
  @inlinable
  package var first: Storage.Element? { isEmpty ? nil : storage[0] }

  @inlinable
  package mutating func insert(_ element: Storage.Element) {
    storage.append(element)
    var index = count - 1
    while index > 0 {
      let parent = (index - 1) / 2
      guard element < storage[parent] else { break }
      storage[index] = storage[parent]
      index = parent
    }
    storage[index] = element
  }

  /// Removes and returns the smallest element, or returns `nil` if the heap is empty.
  @inlinable
  package mutating func popFirst() -> Storage.Element? {
    guard let first else { return nil }
    let last = storage.removeLast()
    if !isEmpty { replaceFirst(with: last) }
    return first
  }

  /// Removes the smallest element and inserts `element` in a single pass.
  @inlinable
  package mutating func replaceFirst(with element: Storage.Element) {
    precondition(!isEmpty, "heap must not be empty")
    var index = 0
    while 2 * index + 1 < count {
      var child = 2 * index + 1
      if child + 1 < count, storage[child + 1] < storage[child] { child += 1 }
      guard storage[child] < element else { break }
      storage[index] = storage[child]
      index = child
    }
    storage[index] = element
  }

  /// Removes the element at `index` in storage order.
  @inlinable
  package mutating func remove(at index: Int) {
    // Shift the ancestors down over the element, which leaves a duplicate at the root.
    var index = index
    while index > 0 {
      let parent = (index - 1) / 2
      storage[index] = storage[parent]
      index = parent
    }
    _ = popFirst()
  }

  /// Removes every element that satisfies the predicate.
  @inlinable
  package mutating func removeAll(where shouldRemove: (Storage.Element) -> Bool) {
    var kept = Heap()
    for index in 0..<count where !shouldRemove(storage[index]) { kept.insert(storage[index]) }
    self = kept
  }

  /// Returns the element at `index` in storage order.
  ///
  /// Inserting the elements into an empty heap in this order reproduces the same layout.
  @inlinable
  package func element(at index: Int) -> Storage.Element { storage[index] }
}

extension Heap: Sendable where Storage: Sendable {}

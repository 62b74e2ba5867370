/// A first-in, first-out queue that releases each element as soon as it is removed.
///
/// ``FIFOQueue`` is faster, but it keeps removed elements until it compacts its storage. Use this
/// queue for elements that own large buffers.
@usableFromInline
package struct ReleasingQueue<Element: Sendable>: Sendable {
  @usableFromInline var items: [Element?] = []
  @usableFromInline var start = 0

  @inlinable
  package init() {}

  @inlinable
  package var isEmpty: Bool { start == items.count }
  @inlinable
  package var count: Int { items.count - start }

  /// The oldest element, or `nil` if the queue is empty.
  @inlinable
  package var first: Element? { isEmpty ? nil : items[start] }

  @inlinable
  package mutating func append(_ element: Element) { items.append(element) }

  @inlinable @discardableResult
  package mutating func popFirst() -> Element? {
    guard !isEmpty else { return nil }
    let element = items[start].take()
    start += 1
    if 2 * start >= items.count {
      // Release the storage that a burst left behind.
      if items.capacity > 8 { items = Array(items[start...]) } else { items.removeFirst(start) }
      start = 0
    }
    return element
  }
}

/// A first-in, first-out queue with amortized O(1) removal.
@usableFromInline
package struct FIFOQueue<Element: Sendable>: Sendable {
  @usableFromInline var items: [Element] = []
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

  @inlinable
  package mutating func popFirst() -> Element? {
    guard start < items.count else { return nil }
    let element = items[start]
    start += 1
    if start == items.count {
      items.removeAll(keepingCapacity: items.capacity <= 1024)
      start = 0
    } else if start >= 1024, start > items.count / 2 {
      items.removeFirst(start)
      start = 0
    }
    return element
  }

  @inlinable
  package mutating func removeAll() { self = FIFOQueue() }
}

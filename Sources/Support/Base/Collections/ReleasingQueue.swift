/// A first-in, first-out queue that releases each element as soon as it is removed.
///
/// ``FIFOQueue`` is faster, but it keeps removed elements until it compacts its storage. Use this
/// queue for elements that own large buffers.
package struct ReleasingQueue<Element: Sendable>: Sendable {
  private var items: [Element?] = []
  private var start = 0

  package init() {}

  package var isEmpty: Bool { start == items.count }

  /// The oldest element, or `nil` if the queue is empty.
  package var first: Element? { isEmpty ? nil : items[start] }

  package mutating func append(_ element: Element) { items.append(element) }

  @discardableResult
  package mutating func popFirst() -> Element? {
    guard !isEmpty else { return nil }
    let element = items[start].take()
    start += 1
    if 2 * start >= items.count {
      items.removeFirst(start)
      start = 0
    }
    return element
  }
}

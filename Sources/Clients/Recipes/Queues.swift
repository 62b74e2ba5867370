public import RoostClient

/// A FIFO queue that delivers each element to one of many consumers.
///
/// **Guarantee:** Each element is delivered at most once. Elements from one producer are delivered
/// in order, except that one whose consumer fails while dequeuing it can be delivered late. If a
/// consumer crashes after dequeuing an element, the element is lost; use ``WorkQueue`` if you need
/// redelivery. An element that can't be decoded becomes a dead letter.
public struct SharedQueue<Element: Storable>: Sendable {
  private let store: QueueStore

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) { store = QueueStore("queue", name, in: space) }

  /// The elements that consumers couldn't decode.
  public var deadLetters: DeadLetters<Element> { DeadLetters(store: store) }

  /// Appends an element to the queue.
  public func add(_ element: Element) async throws {
    try await store.space.perform(store.addition(of: element))
  }

  /// Removes and returns the first element, waiting if the queue is empty.
  ///
  /// Waiting consumers are served in FIFO order, and keep waiting if their session expires.
  public func next() async throws -> Element { try await store.next(as: Element.self) }

  /// Removes and returns the first element, or returns `nil` if the queue is empty.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny(as: Element.self) }

  /// Returns the number of elements in the queue.
  public func count() async throws -> Int { try await store.count() }
}

/// A queue that delivers each element to one of many consumers, lowest priority value first.
///
/// **Guarantee:** Each element is delivered at most once, and never while an element with a lower
/// priority value is waiting for a consumer. Elements with the same priority are delivered like
/// those of a ``SharedQueue``. An element that can't be decoded becomes a dead letter.
public struct PriorityQueue<Element: Storable>: Sendable {
  private let store: QueueStore

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    store = QueueStore("priority-queue", name, in: space)
  }

  /// The elements that consumers couldn't decode.
  public var deadLetters: DeadLetters<Element> { DeadLetters(store: store) }

  /// Adds an element after all others with the same priority.
  ///
  /// - Parameters:
  ///   - element: The element to add.
  ///   - priority: The element's priority. Lower values are delivered first.
  /// - Throws: `RoostError` if the request fails.
  public func add(_ element: Element, priority: UInt32) async throws {
    let digits = String(priority)
    let rank = Key(String(repeating: "0", count: 10 - digits.count) + digits)
    try await store.space.perform(store.addition(of: element, rank: rank))
  }

  /// Removes and returns the element with the lowest priority value, waiting if the queue is empty.
  ///
  /// Waiting consumers are served in FIFO order, and keep waiting if their session expires.
  public func next() async throws -> Element { try await store.next(as: Element.self) }

  /// Removes and returns the element with the lowest priority value, or returns `nil` if the queue
  /// is empty.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny(as: Element.self) }

  /// Returns the number of elements in the queue.
  public func count() async throws -> Int { try await store.count() }
}

/// A queue that delivers each element to one of many consumers after a per-element delay.
///
/// **Guarantee:** Each element is delivered at most once, and only after its delay elapses in
/// cluster time, which doesn't advance without a leader. Elements are delivered in the order in
/// which they become due. An element that can't be decoded becomes a dead letter.
public struct DelayQueue<Element: Storable>: Sendable {
  private let store: QueueStore

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    store = QueueStore("delay-queue", name, in: space)
  }

  /// The elements that consumers couldn't decode.
  public var deadLetters: DeadLetters<Element> { DeadLetters(store: store) }

  /// Adds an element that becomes available after a delay.
  ///
  /// - Parameters:
  ///   - element: The element to add.
  ///   - delay: The time until the element is due, at most 366 days.
  /// - Throws: `RoostError` if the request fails.
  public func add(_ element: Element, after delay: Duration) async throws {
    try await store.space.perform(store.addition(of: element, after: delay))
  }

  /// Removes and returns the next element that is due, waiting if necessary.
  ///
  /// Waiting consumers are served in FIFO order, and keep waiting if their session expires.
  public func next() async throws -> Element { try await store.next(as: Element.self) }

  /// Removes and returns the next element that is due, or returns `nil` if there is none.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny(as: Element.self) }

  /// Returns the number of elements in the queue, including those that aren't due yet.
  public func count() async throws -> Int { try await store.count() }
}

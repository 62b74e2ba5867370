public import RoostClient

/// A FIFO queue that delivers each element to one of many consumers.
///
/// **Guarantee:** Each element is delivered at most once. Elements from one producer are delivered
/// in order. If a consumer crashes after dequeuing an element, the element is lost; use
/// ``WorkQueue`` if you need redelivery.
public struct Queue<Element: Storable>: Sendable {
  private let store: QueueStore<Element>

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    store = QueueStore(space.namespace(.recipe("queue", name)))
  }

  /// Appends an element to the queue.
  public func add(_ element: Element) async throws { try await store.add(element, at: "all") }

  /// Removes and returns the first element, waiting if the queue is empty.
  ///
  /// Waiting consumers are served in FIFO order.
  public func next() async throws -> Element { try await store.next() }

  /// Removes and returns the first element, or returns `nil` if the queue is empty.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny() }

  /// Returns the number of elements in the queue.
  public func count() async throws -> Int { try await store.count() }
}

/// A queue that delivers each element to one of many consumers, lowest priority value first.
///
/// **Guarantee:** Each element is delivered at most once, and never while an element with a lower
/// priority value is queued. Elements with the same priority and producer are delivered in order.
public struct PriorityQueue<Element: Storable>: Sendable {
  private let store: QueueStore<Element>

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    store = QueueStore(space.namespace(.recipe("priority-queue", name)))
  }

  /// Adds an element after all others with the same priority.
  ///
  /// - Parameters:
  ///   - element: The element to add.
  ///   - priority: The element's priority. Lower values are delivered first.
  /// - Throws: `ClientError` if the request fails.
  public func add(_ element: Element, priority: UInt32) async throws {
    try await store.add(element, at: "all" / UInt64(priority))
  }

  /// Removes and returns the element with the lowest priority value, waiting if the queue is empty.
  ///
  /// Waiting consumers are served in FIFO order.
  public func next() async throws -> Element { try await store.next() }

  /// Removes and returns the element with the lowest priority value, or returns `nil` if the queue
  /// is empty.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny() }

  /// Returns the number of elements in the queue.
  public func count() async throws -> Int { try await store.count() }
}

/// A queue that delivers each element to one of many consumers after a per-element delay.
///
/// **Guarantee:** Each element is delivered at most once, and only after its delay elapses in
/// cluster time, which doesn't advance without a leader.
public struct DelayQueue<Element: Storable>: Sendable {
  private let space: Namespace

  /// Creates a handle to the named queue.
  ///
  /// - Parameters:
  ///   - name: The name of the queue.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("delay-queue", name))
  }

  /// Adds an element that becomes available after a delay.
  ///
  /// - Parameters:
  ///   - element: The element to add.
  ///   - delay: The time until the element is due. Values below 100 ms are treated as 100 ms.
  /// - Throws: `ClientError` if the request fails.
  public func add(_ element: Element, after delay: Duration) async throws {
    let id = try await space.add(1, to: "last")
    var transaction = TransactionRequest()
    transaction.put("all" / id, element)
    // The timer key expires when the element is due, which notifies the watching consumer.
    transaction.put("timers" / id, true, expiration: .time(max(delay, .milliseconds(100))))
    try await space.perform(transaction)
  }

  /// Removes and returns the next element that is due, waiting if necessary.
  ///
  /// Waiting consumers are served in FIFO order.
  public func next() async throws -> Element {
    try await space.withLock("next") { _ in
      while true {
        // All elements that became due up to this revision have been dequeued.
        let cursor = try await space.get("seen", as: UInt64.self)?.value ?? 0
        do {
          return try await dequeueNextDue(after: cursor)
        } catch let error as ClientError where error.code == .compacted {
          if let element = try await dequeueOverdue(orAdvanceCursorTo: error.detail) {
            return element
          }
        }
      }
    }
  }

  /// Returns the number of elements in the queue, including those that aren't due yet.
  public func count() async throws -> Int { try await space.count(.prefix("all/")) }

  /// Watches for timer expirations after the revision `cursor` and dequeues the first due element.
  private func dequeueNextDue(after cursor: UInt64) async throws -> Element {
    var options = WatchOptions()
    options.withoutPuts = true
    let expirations = try await space.watch(
      .prefix("timers/"),
      as: Bool.self,
      after: StoreRevision(cursor),
      options: options
    )
    for try await event in expirations {
      guard let id = event.key.number else { continue }
      // Keep the cursor before this revision, because other timers may have expired in it too.
      if let element = try await dequeue(id, advancingCursorTo: event.revision.rawValue - 1) {
        return element
      }
    }
    throw CancellationError()
  }

  /// Scans the queue for a due element and dequeues it.
  ///
  /// This is the fallback when timer expirations can't be watched because they were compacted.
  ///
  /// If no element is due, advances the cursor to `revision` and returns `nil`.
  private func dequeueOverdue(orAdvanceCursorTo revision: UInt64) async throws -> Element? {
    let overdueID = try await space.atomically { transaction in
      let timers = Set(
        try await transaction.entries(.prefix("timers/"), as: Bool.self).map(\.key.number)
      )
      return try await transaction.entries(.prefix("all/"), as: Element.self)
        .first { !timers.contains($0.key.number) }?.key.number
    }
    guard let overdueID else {
      try await space.raise("seen", to: Int(revision))
      return nil
    }
    return try await dequeue(overdueID, advancingCursorTo: 0)
  }

  private func dequeue(_ id: UInt64, advancingCursorTo revision: UInt64) async throws -> Element? {
    try await withoutCancellation {
      try await space.atomically { transaction in
        guard let element = try await transaction.get("all" / id, as: Element.self) else {
          return nil
        }
        transaction.remove("all" / id)
        if revision > 0 { transaction.put("seen", revision) }
        return element
      }
    }
  }
}

/// Queue storage that delivers elements in key order.
struct QueueStore<Element: Storable>: Sendable {
  private let space: Namespace

  init(_ space: Namespace) { self.space = space }

  /// Adds an element after all others under `prefix`.
  func add(_ element: Element, at prefix: Key) async throws {
    let id = try await space.add(1, to: "last")
    try await space.put(prefix / id, element)
  }

  func nextIfAny() async throws -> Element? {
    try await withoutCancellation {
      try await space.atomically { transaction in
        guard let first = try await transaction.first(.prefix("all/"), as: Element.self) else {
          return nil
        }
        transaction.remove(first.key)
        return first.value
      }
    }
  }

  func next() async throws -> Element {
    if let element = try await nextIfAny() { return element }
    // Only the lock holder watches for additions, so a new element wakes just one consumer.
    return try await space.withLock("next") { _ in
      var options = WatchOptions()
      options.withoutRemovals = true
      let additions = try await space.watch(.prefix("all/"), as: Element.self, options: options)
      if let element = try await nextIfAny() { return element }
      for try await _ in additions {
        if let element = try await nextIfAny() { return element }
      }
      throw CancellationError()
    }
  }

  func count() async throws -> Int { try await space.count(.prefix("all/")) }
}

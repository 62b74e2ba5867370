public import RoostClient

/// Passes each element to one of many receivers, first in, first out.
///
/// **Guarantee:** Each element is taken at most once. The elements of one sender are taken in its
/// order. If a receiver dies after it took an element, the element is lost; ``WorkQueue`` gives
/// such work to another worker.
public struct Queue<Element: Storable>: Sendable {
  private let store: QueueStore<Element>

  /// The queue of that name.
  public init(_ name: Key, in space: some Keyspace) {
    store = QueueStore(space.namespace(.recipe("queue", name)))
  }

  /// Adds an element at the end.
  public func add(_ element: Element) async throws { try await store.add(element, at: "all") }

  /// Takes the first element, as soon as there is one; those who wait are served in order.
  public func next() async throws -> Element { try await store.next() }

  /// Takes the first element; nil if there is none.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny() }

  /// How many elements wait.
  public func count() async throws -> Int { try await store.count() }
}

/// Passes each element to one of many receivers, the lowest priority number first.
///
/// **Guarantee:** Each element is taken at most once, and not while an element with a lower
/// number waits. Elements of one priority are taken in the order of their sender.
public struct PriorityQueue<Element: Storable>: Sendable {
  private let store: QueueStore<Element>

  /// The queue of that name.
  public init(_ name: Key, in space: some Keyspace) {
    store = QueueStore(space.namespace(.recipe("priority-queue", name)))
  }

  /// Adds an element behind all of its priority; the least number is taken first.
  public func add(_ element: Element, priority: UInt32) async throws {
    try await store.add(element, at: "all" / UInt64(priority))
  }

  /// Takes the first element, as soon as there is one; those who wait are served in order.
  public func next() async throws -> Element { try await store.next() }

  /// Takes the first element; nil if there is none.
  public func nextIfAny() async throws -> Element? { try await store.nextIfAny() }

  /// How many elements wait.
  public func count() async throws -> Int { try await store.count() }
}

/// Passes each element to one of many receivers after a delay of its own.
///
/// **Guarantee:** Each element is taken at most once, and never before its delay has passed on
/// the cluster's clock, which stands still while there is no leader.
public struct DelayQueue<Element: Storable>: Sendable {
  private let space: Namespace

  /// The queue of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("delay-queue", name))
  }

  /// Adds an element that can be taken after `delay`, which is 100 ms at least.
  public func add(_ element: Element, after delay: Duration) async throws {
    let number = try await space.add(1, to: "last")
    var both = TransactionRequest()
    both.put("all" / number, element)
    // The cluster removes it when the time has come, and whoever waits is told.
    both.put("timers" / number, true, expiration: .time(max(delay, .milliseconds(100))))
    try await space.perform(both)
  }

  /// Takes the element that is due first, as soon as one is; those who wait are served in order.
  public func next() async throws -> Element {
    try await space.withLock("next") { _ in
      while true {
        // What was due before that revision has been taken.
        let seen = try await space.get("seen", as: UInt64.self)?.value ?? 0
        do {
          return try await firstDue(after: seen)
        } catch let error as ClientError where error.code == .compacted {
          if let element = try await firstOverdue(andSeeThrough: error.detail) { return element }
        }
      }
    }
  }

  /// How many elements wait, due or not.
  public func count() async throws -> Int { try await space.count(.prefix("all/")) }

  /// Follows the ends of timers from a revision on.
  private func firstDue(after seen: UInt64) async throws -> Element {
    var options = WatchOptions()
    options.withoutPuts = true
    let ends = try await space.watch(.prefix("timers/"), as: Bool.self, after: seen, options)
    for try await end in ends {
      guard let number = end.key.number else { continue }
      // Other timers may have ended in the same revision.
      if let element = try await take(number, seeing: end.revision - 1) { return element }
    }
    throw CancellationError()
  }

  /// Finds an element whose timer ended so long ago that the cluster has forgotten it.
  private func firstOverdue(andSeeThrough revision: UInt64) async throws -> Element? {
    let overdue = try await space.atomically { t in
      let timers = Set(try await t.entries(.prefix("timers/"), as: Bool.self).map(\.key.number))
      return try await t.entries(.prefix("all/"), as: Element.self)
        .first { !timers.contains($0.key.number) }?.key.number
    }
    guard let overdue else {
      try await space.raise("seen", to: Int(revision))
      return nil
    }
    return try await take(overdue, seeing: 0)
  }

  private func take(_ number: UInt64, seeing revision: UInt64) async throws -> Element? {
    try await withoutCancellation {
      try await space.atomically { t in
        guard let element = try await t.get("all" / number, as: Element.self) else { return nil }
        t.remove("all" / number)
        if revision > 0 { t.put("seen", revision) }
        return element
      }
    }
  }
}

/// Elements in the order of their keys.
struct QueueStore<Element: Storable>: Sendable {
  private let space: Namespace

  init(_ space: Namespace) { self.space = space }

  /// Adds an element behind all others at a place.
  func add(_ element: Element, at place: Key) async throws {
    let number = try await space.add(1, to: "last")
    try await space.put(place / number, element)
  }

  func nextIfAny() async throws -> Element? {
    try await withoutCancellation {
      try await space.atomically { t in
        guard let first = try await t.first(.prefix("all/"), as: Element.self) else { return nil }
        t.remove(first.key)
        return first.value
      }
    }
  }

  func next() async throws -> Element {
    if let element = try await nextIfAny() { return element }
    // Of all who wait, one is woken by an element.
    return try await space.withLock("next") { _ in
      var options = WatchOptions()
      options.withoutRemovals = true
      let news = try await space.watch(.prefix("all/"), as: Element.self, options)
      if let element = try await nextIfAny() { return element }
      for try await _ in news {
        if let element = try await nextIfAny() { return element }
      }
      throw CancellationError()
    }
  }

  func count() async throws -> Int { try await space.count(.prefix("all/")) }
}

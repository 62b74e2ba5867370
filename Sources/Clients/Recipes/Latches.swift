public import RoostClient

/// A latch that releases its waiters after being counted down a given number of times.
///
/// **Guarantee:** Each decrement is applied exactly once, even if the client has to resend it. All
/// waiters resume when the count reaches zero, and none before, even if the latch is reset while
/// they are disconnected. Only a disconnection that outlasts the history can hide that event.
public struct CountDownLatch: Sendable {
  private let space: any Keyspace
  private let key: Key
  private let count: Int

  /// Creates a handle to the named latch.
  ///
  /// - Parameters:
  ///   - name: The name of the latch.
  ///   - count: The initial count, which must be the same for all clients.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, count: Int, in space: some Keyspace) {
    self.space = space
    key = .recipe("count-down-latch", name)
    self.count = max(0, count)
  }

  /// Decrements the count.
  ///
  /// - Returns: The remaining count, which is never negative.
  /// - Throws: `RoostError` if the request fails.
  @discardableResult
  public func countDown() async throws -> Int {
    // The key stores the number of decrements, so the latch needs no initialization.
    max(0, count - (try await space.add(1, to: key)))
  }

  /// Waits until the count reaches zero.
  public func wait() async throws {
    try await space.restartingAfterHistoryLoss {
      let page = try await space.listWithRevision(.key(key))
      if try page.values.first?.decoded(as: Int.self).value ?? 0 >= count { return }
      // Watch every change, because a reset may follow the last decrement immediately.
      for try await change in try await space.watch(.key(key), as: Int.self, after: page.revision) {
        if try change.value ?? 0 >= count { return }
      }
    }
  }

  /// Restores the initial count for future waiters.
  public func reset() async throws { try await space.remove(key) }
}

/// A wait group that tracks running work across processes.
///
/// **Guarantee:** `wait` doesn't return while work that started before the call is still running. A
/// crashed client's work counts as finished when its session expires. Work whose client can't renew
/// its session is cancelled before that, unless a restore ends the session early.
public struct WaitGroup: Sendable {
  private let space: Namespace

  /// Creates a handle to the named wait group.
  ///
  /// - Parameters:
  ///   - name: The name of the wait group.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("wait-group", name))
  }

  /// Runs `work` as part of the group, blocking waiters until it finishes.
  ///
  /// - Parameter work: The closure to run.
  /// - Returns: The result of `work`.
  /// - Throws: Any error thrown by `work`, or `RoostError` if a request fails. The code `lockLost`
  ///   means that `work` was cancelled because the session couldn't be renewed.
  public func run<Result>(_ work: () async throws -> Result) async throws -> Result {
    let member = Key.unique()
    return try await space.withLock(.exclusive(member)) { grant in
      try await space.put(member, true, expiration: .grant(grant))
      return try await work()
    }
  }

  /// Waits until no work is running in the group.
  public func wait() async throws { try await space.waitUntilEmpty(.all) }
}

/// A barrier that blocks callers while it is closed.
///
/// **Guarantee:** No caller passes after `close` returns and before `open` is called. Every waiter
/// passes once it opens, even if it closes again immediately. A barrier closed with the `.client`
/// expiration opens when that client's session ends.
public struct Barrier: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// Creates a handle to the named barrier, which is initially open.
  ///
  /// - Parameters:
  ///   - name: The name of the barrier.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("barrier", name)
  }

  /// Closes the barrier.
  ///
  /// - Parameter expiration: The condition under which the barrier reopens automatically.
  /// - Throws: `RoostError` if the request fails.
  public func close(expiration: Expiration = .unbounded) async throws {
    try await space.put(key, true, expiration: expiration)
  }

  /// Opens the barrier and releases all waiters.
  public func open() async throws { try await space.remove(key) }

  /// Waits until the barrier is open.
  public func pass() async throws {
    var closedAt: StoreRevision?
    while true {
      let page = try await space.listWithRevision(.key(key))
      // A new creation revision means that the barrier opened during a gap in the history.
      guard let marker = page.values.first, marker.created == closedAt ?? marker.created else {
        return
      }
      closedAt = marker.created
      if try await space.nextRemoval(of: .key(key), after: page.revision) != nil { return }
    }
  }
}

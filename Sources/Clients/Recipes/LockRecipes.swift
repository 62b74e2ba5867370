public import RoostClient

/// A lock that can be held by multiple readers or one writer.
///
/// **Guarantee:** A writer's closure runs exclusively, provided that all closures stop when they
/// are cancelled. Writes fenced by a lost grant are always rejected. New readers queue behind
/// waiting writers, so neither side starves.
public struct ReadWriteLock: Sendable {
  fileprivate let space: any Keyspace
  fileprivate let name: Key
  private let isReentrant: Bool

  /// Creates a handle to the named lock.
  ///
  /// - Parameters:
  ///   - name: The name of the lock.
  ///   - reentrant: Whether a task that holds the lock can read again, and whether a writer can
  ///     write again. A reader can never upgrade, and child tasks don't inherit reentrancy.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, reentrant: Bool = false, in space: some Keyspace) {
    self.space = space
    self.name = name
    isReentrant = reentrant
  }

  /// Runs `body` while holding the lock in shared mode.
  ///
  /// - Parameters:
  ///   - timeout: The maximum time to wait, or `nil` to wait indefinitely.
  ///   - body: The closure to run. It is cancelled if the grant is lost.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or `RoostError`. The code is `lockBusy` if the wait
  ///   times out and `lockLost` if the grant is lost.
  @discardableResult
  public func read<Result>(
    timeout: Duration? = nil,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    let lock = LockTarget.shared(name, reentrant: isReentrant)
    return try await space.withLock(lock, timeout: timeout, body)
  }

  /// Runs `body` while holding the lock in exclusive mode.
  ///
  /// - Parameters:
  ///   - timeout: The maximum time to wait, or `nil` to wait indefinitely.
  ///   - body: The closure to run. It is cancelled if the grant is lost.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or `RoostError`. The code is `lockBusy` if the wait
  ///   times out and `lockLost` if the grant is lost.
  @discardableResult
  public func write<Result>(
    timeout: Duration? = nil,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    let lock = LockTarget.exclusive(name, reentrant: isReentrant)
    return try await space.withLock(lock, timeout: timeout, body)
  }
}

/// A counting semaphore that limits concurrency across processes.
///
/// **Guarantee:** The number of holders never exceeds the number of permits. A crashed client's
/// permits are released when its session expires. Waiters are served in FIFO order.
public struct DistributedSemaphore: Sendable {
  private let space: any Keyspace
  private let name: Key
  private let permits: Int

  /// Creates a handle to the named semaphore.
  ///
  /// - Parameters:
  ///   - name: The name of the semaphore.
  ///   - permits: The total number of permits, which must be the same for all concurrent users.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, permits: Int, in space: some Keyspace) {
    self.space = space
    self.name = name
    self.permits = permits
  }

  /// Runs `body` while holding one or more permits.
  ///
  /// - Parameters:
  ///   - count: The number of permits to acquire.
  ///   - timeout: The maximum time to wait, or `nil` to wait indefinitely.
  ///   - body: The closure to run. It is cancelled if the grant is lost.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or `RoostError`. The code is `lockBusy` if the wait
  ///   times out and `lockLost` if the grant is lost.
  @discardableResult
  public func withPermits<Result>(
    _ count: Int = 1,
    timeout: Duration? = nil,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    let lock = LockTarget.permits(count, of: permits, name)
    return try await space.withLock(lock, timeout: timeout, body)
  }

  /// Runs `body` if the requested permits are available immediately.
  ///
  /// - Parameters:
  ///   - count: The number of permits to acquire.
  ///   - body: The closure to run. It is cancelled if the grant is lost.
  /// - Returns: The result of `body`, or `nil` if the permits aren't available.
  /// - Throws: Any error thrown by `body`, or `RoostError` if a request fails or the grant is
  ///   lost.
  @discardableResult
  public func withPermitsIfFree<Result>(
    _ count: Int = 1,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result? {
    let lock = LockTarget.permits(count, of: permits, name)
    return try await space.withLockIfFree([lock], body)
  }
}

/// A mutex that reports its queue length so that a service can shed load.
///
/// **Guarantee:** One closure runs at a time, provided that closures stop when they are cancelled.
/// Waiters are served in FIFO order. The reported number of waiters was accurate at some point
/// during the call.
public struct FairMutex: Sendable {
  /// The demand for a mutex.
  public struct Load: Sendable, Hashable {
    /// The number of callers that are waiting.
    public let waiters: Int
    /// Whether the mutex is held.
    public let isHeld: Bool
  }

  private let lock: ReadWriteLock

  /// Creates a handle to the named mutex.
  ///
  /// - Parameters:
  ///   - name: The name of the mutex.
  ///   - reentrant: Whether a task that holds the mutex can enter it again. Child tasks don't
  ///     inherit reentrancy.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, reentrant: Bool = false, in space: some Keyspace) {
    lock = ReadWriteLock(name, reentrant: reentrant, in: space)
  }

  /// Runs `body` while holding the mutex.
  ///
  /// - Parameters:
  ///   - timeout: The maximum time to wait, or `nil` to wait indefinitely.
  ///   - body: The closure to run. It is cancelled if the grant is lost.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or `RoostError`. The code is `lockBusy` if the wait
  ///   times out and `lockLost` if the grant is lost.
  @discardableResult
  public func withLock<Result>(
    timeout: Duration? = nil,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    try await lock.write(timeout: timeout, body)
  }

  /// Returns the number of waiters and whether the mutex is held.
  public func load() async throws -> Load {
    let space = lock.space
    let name = lock.name
    let path = Key(bytes: space.prefix.bytes + name.bytes)
    let status = try await space.cluster.admin.lock(path, waiters: 1)
    return Load(waiters: status.waiterCount, isHeld: !status.holders.isEmpty)
  }
}

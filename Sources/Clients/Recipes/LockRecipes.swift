public import RoostClient

/// Admits many readers at a time, or one writer.
///
/// **Guarantee:** While a writer's body runs, no other body runs, as long as bodies end when they
/// are cancelled. Writes that name a lost grant are refused in any case. Readers that come after
/// a waiting writer wait for it, so neither side starves.
public struct ReadWriteLock: Sendable {
  fileprivate let space: any Keyspace
  fileprivate let name: Key

  /// The lock of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    self.name = name
  }

  /// Runs `body` together with other readers.
  @discardableResult
  public func read<Result: Sendable>(
    timeout: Duration? = nil,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result {
    try await space.withLock(.shared(name), timeout: timeout, isolation: isolation, body)
  }

  /// Runs `body` while nobody else reads or writes.
  @discardableResult
  public func write<Result: Sendable>(
    timeout: Duration? = nil,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result {
    try await space.withLock(.exclusive(name), timeout: timeout, isolation: isolation, body)
  }
}

/// Limits how many bodies run at a time, in all processes together.
///
/// **Guarantee:** There are never more holders than permits. The permits of a dead client come
/// back when its session ends. Waiters are served in order.
public struct Semaphore: Sendable {
  private let space: any Keyspace
  private let name: Key
  /// How many permits there are.
  public let permits: Int

  /// The semaphore of that name; everybody who uses it at the same time must name the same number of permits.
  public init(_ name: Key, permits: Int, in space: some Keyspace) {
    self.space = space
    self.name = name
    self.permits = permits
  }

  /// Runs `body` with one or several permits.
  @discardableResult
  public func withPermits<Result: Sendable>(
    _ count: Int = 1,
    timeout: Duration? = nil,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result {
    let lock = Lock.permits(count, of: permits, name)
    return try await space.withLock(lock, timeout: timeout, isolation: isolation, body)
  }

  /// Runs `body` if there are permits now; nil if there are none.
  @discardableResult
  public func withPermitsIfFree<Result: Sendable>(
    _ count: Int = 1,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result? {
    let lock = Lock.permits(count, of: permits, name)
    return try await space.withLockIfFree(lock, isolation: isolation, body)
  }
}

/// Runs one body at a time and tells how many wait, so that a service can refuse work instead of
/// letting a queue grow.
///
/// **Guarantee:** One body runs at a time, as long as bodies end when they are cancelled. Waiters
/// are served in order. The number of waiters was right at some moment during the call.
public struct FairMutex: Sendable {
  private let lock: ReadWriteLock

  /// The mutex of that name.
  public init(_ name: Key, in space: some Keyspace) { lock = ReadWriteLock(name, in: space) }

  /// Runs `body` alone; those who wait are served in order.
  @discardableResult
  public func withLock<Result: Sendable>(
    timeout: Duration? = nil,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result {
    try await lock.write(timeout: timeout, isolation: isolation, body)
  }

  /// How many wait, and whether somebody holds the mutex.
  public func load() async throws -> (waiters: Int, isHeld: Bool) {
    let (space, name) = (lock.space, lock.name)
    let found = try await space.cluster.admin.lock("\(space.prefix)\(name)", waiters: 1)
    return (found.waiterCount, !found.holders.isEmpty)
  }
}

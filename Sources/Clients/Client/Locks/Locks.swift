import RoostClientCore
public import RoostValues
import RoostWire

/// The name of a lock and the mode to acquire it in.
///
///     try await cluster.withLock("nightly-report") { grant in ... }
///     // Acquires both locks atomically.
///     try await cluster.withLock("ledger", .shared("settings")) { grant in ... }
///
/// Locks aren't reentrant unless you ask for it. A *reentrant* request succeeds immediately if an
/// enclosing `withLock` call on the same task and client holds the lock, either in the same mode or
/// exclusively. Its closure receives the enclosing grant, which stays held until the enclosing call
/// returns. Child tasks don't inherit reentrancy, because they would run in parallel.
public struct LockTarget: Sendable, Hashable, ExpressibleByStringInterpolation {
  enum Mode: Sendable, Hashable {
    case exclusive
    case shared
    case permits(Int, of: Int)
  }

  /// The lock's name.
  public let name: Key
  let mode: Mode
  let isReentrant: Bool

  /// Creates an exclusive lock.
  ///
  /// - Parameters:
  ///   - name: The lock's name.
  ///   - reentrant: Whether a task that already holds the lock can enter it again.
  /// - Returns: A lock that only one owner can hold at a time.
  public static func exclusive(_ name: Key, reentrant: Bool = false) -> LockTarget {
    LockTarget(name: name, mode: .exclusive, isReentrant: reentrant)
  }

  /// Creates a shared lock.
  ///
  /// - Parameters:
  ///   - name: The lock's name.
  ///   - reentrant: Whether a task that already holds the lock can enter it again, even if a writer
  ///     is waiting.
  /// - Returns: A lock that can be held concurrently with other shared holders.
  public static func shared(_ name: Key, reentrant: Bool = false) -> LockTarget {
    LockTarget(name: name, mode: .shared, isReentrant: reentrant)
  }

  /// Creates a lock that acts as a counting semaphore.
  ///
  /// - Parameters:
  ///   - count: The number of permits to acquire.
  ///   - total: The total number of permits. All concurrent users must specify the same total.
  ///   - name: The lock's name.
  /// - Returns: A lock that requests `count` permits.
  public static func permits(_ count: Int = 1, of total: Int, _ name: Key) -> LockTarget {
    LockTarget(name: name, mode: .permits(count, of: total), isReentrant: false)
  }

  /// Creates an exclusive lock from a string literal.
  public init(stringLiteral name: String) { self = .exclusive(Key(name)) }

  /// Creates an exclusive lock from an interpolated string.
  public init(stringInterpolation: Key.StringInterpolation) {
    self = .exclusive(Key(stringInterpolation: stringInterpolation))
  }

  private init(name: Key, mode: Mode, isReentrant: Bool) {
    self.name = name
    self.mode = mode
    self.isReentrant = isReentrant
  }

  fileprivate func target(below prefix: Key) throws(RoostError) -> Acquire.Target {
    let name = prefix.bytes + name.bytes
    guard !self.name.bytes.isEmpty, name.count <= CommandLimits.lockNameByteCount else {
      throw RoostError(.invalid, "lock name must be 1 to \(CommandLimits.lockNameByteCount) bytes")
    }
    switch mode {
    case .exclusive: return Acquire.Target(name)
    case .shared: return Acquire.Target(name, .shared)
    case .permits(let count, let total):
      guard count > 0, count <= total, total < 1 << 32 else {
        throw RoostError(.invalid, "invalid permit count: cannot acquire \(count) of \(total)")
      }
      return Acquire.Target(name, .permits(UInt32(count), of: UInt32(total)))
    }
  }
}

/// A successful acquisition of one or more locks.
///
/// The cluster rejects a write fenced by a grant that is no longer held, no matter how long the
/// write was delayed. External systems can get the same protection by recording the highest
/// ``token`` they have seen and rejecting lower ones.
public struct Grant: Sendable, Hashable {
  /// The full names of the locks, including any namespace prefix.
  public let locks: [Key]
  /// The fencing token, which increases with every grant across all locks.
  public let token: FencingToken
  /// The ID of the owning session, or `nil` if another client acquired the grant.
  let session: UInt64?

  /// Creates a grant for a lock acquired elsewhere, such as by a parent process.
  ///
  /// - Parameters:
  ///   - lock: The full name of the lock.
  ///   - token: The holder's fencing token.
  public init(lock: Key, token: FencingToken) {
    self.init(locks: [lock], token: token, session: nil)
  }

  init(locks: [Key], token: FencingToken, session: UInt64?) {
    self.locks = locks
    self.token = token
    self.session = session
  }

  /// The fence to attach to writes made under this grant.
  ///
  /// Naming the first lock is enough, because a grant expires and is revoked as a whole.
  var fence: Fence { Fence(lock: locks.first?.bytes ?? [], token: token.rawValue) }
}

/// The reason a lock was lost or can no longer be assumed to be held.
@nonexhaustive
public enum LockLoss: Sendable, Hashable {
  /// An operator force-released the lock.
  case forced
  /// The client's session ended.
  case sessionEnded
  /// The client couldn't renew its session in time, or is no longer permitted to use the lock.
  case unproven
  /// The node in the client's process was removed from the cluster.
  case nodeRemoved
}

/// The error of an acquire that has left its queue without a lock, for a reason that is unknown.
struct LostWaitResult: Error {}

// MARK: Manual locking

extension Keyspace {
  /// Atomically acquires one or more locks, waiting indefinitely.
  ///
  /// Prefer `withLock`, which also releases the locks and cancels your work if they are lost. A
  /// grant from this method doesn't belong to a task, because any task can release it. It therefore
  /// can't be reentered, and Roost doesn't detect deadlocks that involve waiting for it.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  /// - Returns: A grant that is renewed with the session until it is released.
  /// - Throws: ``RoostError`` if the request fails. The client then cancels the request, or
  ///   releases the locks, as soon as the cluster is reachable.
  public func acquire(_ locks: LockTarget..., lockDelay: Duration = .zero) async throws -> Grant {
    guard let grant = try await acquire(locks, timeout: nil, lockDelay: lockDelay) else {
      throw RoostError.unexpectedReply
    }
    return grant
  }

  /// Atomically acquires one or more locks, waiting up to the given timeout.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire.
  ///   - timeout: The maximum time to wait. Pass `.zero` to try without waiting.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  /// - Returns: The grant, or `nil` if the locks didn't become available in time.
  /// - Throws: ``RoostError`` if the request fails.
  public func acquire(
    _ locks: LockTarget...,
    timeout: Duration,
    lockDelay: Duration = .zero
  ) async throws -> Grant? {
    try await acquire(locks, timeout: timeout, lockDelay: lockDelay)
  }

  /// Atomically acquires an array of locks.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire, which must not be reentrant.
  ///   - timeout: The maximum time to wait, or `nil` to wait indefinitely.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  /// - Returns: The grant, or `nil` if the locks didn't become available in time.
  /// - Throws: ``RoostError`` if the request fails.
  public func acquire(
    _ locks: [LockTarget],
    timeout: Duration?,
    lockDelay: Duration = .zero
  ) async throws -> Grant? {
    if let lock = locks.first(where: \.isReentrant) {
      throw RoostError(.invalid, "cannot acquire reentrant lock '\(lock.name)'; use withLock")
    }
    return try await acquire(
      targets: try targets(of: locks),
      timeout: timeout,
      lockDelay: lockDelay
    )
  }

  /// Validates a request's locks and returns their full names and modes.
  func targets(of locks: [LockTarget]) throws -> [Acquire.Target] {
    guard cluster.configuration.sessionLifetime != nil else {
      throw RoostError(.invalid, "locks require a session; set sessionLifetime")
    }
    guard !locks.isEmpty, locks.count <= CommandLimits.maxLocksPerAcquire else {
      let message = "expected 1 to \(CommandLimits.maxLocksPerAcquire) locks, got \(locks.count)"
      throw RoostError(.invalid, message)
    }
    return try locks.map { try $0.target(below: prefix) }
  }

  func acquire(
    targets: [Acquire.Target],
    timeout: Duration?,
    lockDelay: Duration
  ) async throws -> Grant? {
    guard lockDelay.wholeMilliseconds <= CommandLimits.maxLockDelay else {
      let limit = CommandLimits.maxLockDelay / 1000
      throw RoostError(.invalid, "lock delay must be at most \(limit) seconds")
    }
    let acquire = Acquire(
      targets,
      owner: cluster.makeLockOwner(),
      parent: GuardedClosure.parentToken(for: cluster),
      wait: timeout.map(\.wholeMilliseconds) ?? .max,
      delay: lockDelay.wholeMilliseconds
    )
    let start = cluster.clock.now
    let callTimeout = timeout.map { max($0, .zero) + cluster.configuration.timeout }
    do {
      let reply = try await cluster.send(.command(.acquire(acquire)), within: callTimeout)
      guard let token = reply.grantedToken else { throw RoostError.unexpectedReply }
      // The session may have ended since the reply arrived. Recording the wrong session ID is
      // harmless in that case, because the grant is already invalid.
      let session = cluster.session()
      var names = targets.map { Key(bytes: $0.name) }
      if case .lock(.claimed(_, let key)) = reply { names = [Key(bytes: key)] }
      return Grant(locks: names, token: FencingToken(token), session: session)
    } catch let error as RoostError where error.code == .lockBusy {
      return nil
    } catch is LostWaitResult {
      let remainder = timeout.map { $0 - start.duration(to: cluster.clock.now) }
      if let remainder, remainder <= .zero { return nil }
      return try await self.acquire(targets: targets, timeout: remainder, lockDelay: lockDelay)
    }
  }

  /// Releases a grant and deletes the keys that expire with it.
  ///
  /// If the call times out or its task is canceled, the release continues in the background,
  /// because other clients may be waiting for the lock. If the client has lost the permission to
  /// delete the grant's keys, it releases the lock and keeps trying until its session ends.
  ///
  /// - Parameter grant: The grant to release.
  /// - Returns: Whether the grant was still held.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func release(_ grant: Grant) async throws -> Bool {
    let cluster = cluster
    let removals = cluster.grantKeys.removals(of: grant)
    // Only the removals have no deadline of their own.
    let timeout = removals.isEmpty ? nil : cluster.configuration.timeout
    return try await withoutCancellation(timeout: timeout) {
      try await cluster.release(grant, after: removals)
    }
  }

  /// Releases a grant, leaving it to the client to retry in the background if that fails.
  ///
  /// If `error` is an outage, the caller has already used its timeout, so it waits only briefly.
  ///
  /// - Returns: `false` if the cluster reported that the grant was no longer held.
  @discardableResult
  package func releaseEventually(_ grant: Grant, after error: (any Error)? = nil) async -> Bool {
    guard (error as? RoostError)?.isOutage == true else {
      return (try? await release(grant)) ?? true
    }
    let timeout = ClusterClient.cancellationGracePeriod
    return (try? await withoutCancellation(timeout: timeout) { try await release(grant) }) ?? true
  }

  /// Returns the time until which a grant is known to be valid, or `nil` if it isn't held.
  ///
  /// The time is in nanoseconds on the local monotonic clock and allows for 1% clock drift.
  package func validityDeadline(_ grant: Grant) async -> UInt64? {
    await cluster.engine.validityDeadline(grant.token.rawValue)
  }

  /// Waits until a grant is lost, after which you must still release it.
  ///
  /// - Parameter grant: A grant acquired by this client.
  /// - Returns: The reason for the loss, or `nil` if the grant is released, the task is
  ///   canceled, or the client is closed.
  public func loss(of grant: Grant) async -> LockLoss? {
    await cluster.engine.waitForLoss(of: grant.token.rawValue).map { LockLoss($0) }
  }
}

extension ClusterClient {
  /// Cleans up after a grant that a transaction has released.
  func didUnlock(_ grant: Grant) async {
    await engine.didRelease(grant.token.rawValue)
    guard !grantKeys.removals(of: grant).isEmpty else { return grantKeys.stopTracking(grant) }
    // The transaction has committed, and the removals continue in the background.
    try? await withoutCancellation(timeout: clock.now.duration(to: callDeadline)) {
      await self.removeKeys(of: grant)
    }
  }

  fileprivate func release(_ grant: Grant, after removals: [[Operation]]) async throws -> Bool {
    // Releasing in the same transaction fences out an abandoned write that arrives late.
    let unlock = TransactionOperation(
      compares: [Compare(.lockHeld(grant.fence))],
      then: [.unlock(grant.fence)]
    )
    var didRemove = true
    for removal in removals.dropLast() where await remove(removal, of: grant) == nil {
      didRemove = false
    }
    var lastReply: Reply?
    if let last = removals.last {
      lastReply = await remove(last + [.transaction(unlock)], of: grant)
      if lastReply == nil { didRemove = false }
    }
    if didRemove { grantKeys.stopTracking(grant) } else { removeKeysLater(of: grant) }
    if case .transaction(let reply)? = lastReply, reply.succeeded {
      await engine.didRelease(grant.token.rawValue)
      return true
    }
    do {
      _ = try await run(.release(Release(token: grant.token.rawValue)))
      return true
    } catch let error as RoostError where error.code == .lockNotHeld {
      return false
    }
  }

  /// Deletes the keys of a released grant, except those that the client has written again.
  private func removeKeys(of grant: Grant, failureCount: Int = 0) async {
    for removal in grantKeys.removals(of: grant) where await remove(removal, of: grant) == nil {
      guard !isClosing, session() == grant.session else { break }
      return removeKeysLater(of: grant, failureCount: failureCount + 1)
    }
    grantKeys.stopTracking(grant)
  }

  private func removeKeysLater(of grant: Grant, failureCount: Int = 1) {
    Task { [weak self, clock] in
      try await clock.sleep(for: .milliseconds(250 << min(failureCount, 6)))
      await self?.removeKeys(of: grant, failureCount: failureCount)
    }
  }

  /// Deletes a grant's keys, and returns the last operation's result or `nil` if it is rejected.
  ///
  /// When the session ends, the cluster deletes the remaining keys itself.
  private func remove(_ operations: [Operation], of grant: Grant) async -> Reply? {
    let command = Command.operation(.transaction(TransactionOperation(then: operations)))
    while session() == grant.session {
      do {
        guard case .transaction(let reply) = try await send(.command(command), within: nil) else {
          break
        }
        return reply.results.last
      } catch {
        guard let error = error as? RoostError, error.code != .closed else { break }
        report(error, during: "cleanup")
        guard error.isTransient else { break }
        try? await clock.sleep(for: .milliseconds(500))
      }
    }
    return nil
  }
}

extension LockLoss {
  init(_ loss: ClientNotice.Loss) {
    switch loss {
    case .forced: self = .forced
    case .sessionEnded: self = .sessionEnded
    case .unproven: self = .unproven
    case .nodeRemoved: self = .nodeRemoved
    }
  }
}

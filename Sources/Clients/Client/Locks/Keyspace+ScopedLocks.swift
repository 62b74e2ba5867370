public import RoostValues
import RoostWire

// MARK: Waiting for locks

extension Keyspace {
  /// Acquires one or more locks, runs a closure, and releases the locks.
  ///
  /// The session is renewed in the background. If renewal fails, `body` is canceled while one tenth
  /// of the session TTL still remains, so no other client can have acquired the locks yet. If
  /// `body` ignores cancellation, writes fenced by its grant are rejected once the locks are lost.
  /// Closing the client cancels `body` too, and waits for it. It runs on the caller's actor.
  ///
  /// Tasks that `body` starts queue for other locks like any other task. Roost assumes that `body`
  /// waits for them, and rejects their requests if that would deadlock. Use `Task.detached` for
  /// work that `body` doesn't wait for.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire atomically.
  ///   - timeout: The maximum time to wait for the locks, or `nil` to wait indefinitely.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  ///   - body: The closure to run while holding the locks.
  /// - Returns: The value returned by `body`.
  /// - Throws: Any error thrown by `body`, or ``RoostError``. The code is `lockBusy` if the wait
  ///   timed out, `lockAlreadyHeld` if an enclosing call holds one of the locks, and `deadlock` if
  ///   the wait could never end. If the locks are lost, `lockLost` is thrown after `body` finishes.
  @discardableResult
  public func withLock<Result>(
    _ locks: LockTarget...,
    timeout: Duration? = nil,
    lockDelay: Duration = .zero,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    try await withLock(locks, timeout: timeout, lockDelay: lockDelay, body)
  }

  /// Acquires the exclusive lock with the given name, runs a closure, and releases the lock.
  ///
  /// - Parameters:
  ///   - name: The lock's name.
  ///   - timeout: The maximum time to wait for the lock, or `nil` to wait indefinitely.
  ///   - lockDelay: The time the lock stays unavailable if the session ends without releasing it.
  ///   - body: The closure to run while holding the lock. It is canceled if the lock is lost.
  /// - Returns: The value returned by `body`.
  /// - Throws: Any error thrown by `body`, or ``RoostError``. The code is `lockBusy` if the wait
  ///   timed out, and `lockLost` if the lock was lost.
  @discardableResult
  public func withLock<Result>(
    _ name: Key,
    timeout: Duration? = nil,
    lockDelay: Duration = .zero,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    try await withLock([.exclusive(name)], timeout: timeout, lockDelay: lockDelay, body)
  }

  /// Acquires an array of locks, runs a closure, and releases the locks.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire atomically.
  ///   - timeout: The maximum time to wait for the locks, or `nil` to wait indefinitely.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  ///   - body: The closure to run while holding the locks. It is canceled if they are lost.
  /// - Returns: The value returned by `body`.
  /// - Throws: Any error thrown by `body`, or ``RoostError``. The code is `lockBusy` if the wait
  ///   timed out, and `lockLost` if the locks were lost.
  @discardableResult
  public func withLock<Result>(
    _ locks: [LockTarget],
    timeout: Duration? = nil,
    lockDelay: Duration = .zero,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result {
    guard let entry = try await enter(locks, timeout: timeout, lockDelay: lockDelay) else {
      throw RoostError(.lockBusy, "timed out after \(timeout ?? .zero) waiting for the lock")
    }
    return try await run(body, after: entry)
  }
}

// MARK: Trying locks

extension Keyspace {
  /// Runs a closure while holding the given locks, if they are immediately available.
  ///
  /// In all other respects, this method behaves like `withLock`.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire atomically.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  ///   - body: The closure to run while holding the locks.
  /// - Returns: The value returned by `body`, or `nil` if the locks are unavailable.
  /// - Throws: Any error thrown by `body`, or ``RoostError`` if the request fails, an enclosing
  ///   call holds one of the locks, or the locks are lost.
  @discardableResult
  public func withLockIfFree<Result>(
    _ locks: LockTarget...,
    lockDelay: Duration = .zero,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result? {
    try await withLockIfFree(locks, lockDelay: lockDelay, body)
  }

  /// Runs a closure while holding the exclusive lock with the given name, if it is available.
  ///
  /// - Parameters:
  ///   - name: The lock's name.
  ///   - lockDelay: The time the lock stays unavailable if the session ends without releasing it.
  ///   - body: The closure to run while holding the lock.
  /// - Returns: The value returned by `body`, or `nil` if the lock is unavailable.
  /// - Throws: Any error thrown by `body`, or ``RoostError`` if the request fails, an enclosing
  ///   call holds the lock, or the lock is lost.
  @discardableResult
  public func withLockIfFree<Result>(
    _ name: Key,
    lockDelay: Duration = .zero,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result? {
    try await withLockIfFree([.exclusive(name)], lockDelay: lockDelay, body)
  }

  /// Runs a closure while holding an array of locks, if they are immediately available.
  ///
  /// - Parameters:
  ///   - locks: The locks to acquire atomically.
  ///   - lockDelay: The time the locks stay unavailable if the session ends without releasing them.
  ///   - body: The closure to run while holding the locks.
  /// - Returns: The value returned by `body`, or `nil` if the locks are unavailable.
  /// - Throws: Any error thrown by `body`, or ``RoostError`` if the request fails, an enclosing
  ///   call holds one of the locks, or the locks are lost.
  @discardableResult
  public func withLockIfFree<Result>(
    _ locks: [LockTarget],
    lockDelay: Duration = .zero,
    _ body: (Grant) async throws -> Result
  ) async throws -> Result? {
    guard let entry = try await enter(locks, timeout: .zero, lockDelay: lockDelay) else {
      return nil
    }
    return try await run(body, after: entry)
  }
}

// MARK: Running the closure

/// The way in which a scoped call obtained its locks.
private enum CriticalSectionEntry {
  case acquired(Grant, GuardedClosure)
  case reentered(Grant)
}

extension Keyspace {
  /// Acquires the locks that can't be reentered, or returns `nil` if the wait times out.
  private func enter(
    _ locks: [LockTarget],
    timeout: Duration?,
    lockDelay: Duration
  ) async throws -> CriticalSectionEntry? {
    var missing: [Acquire.Target] = []
    var ownedGrants: [Grant] = []
    for (lock, target) in zip(locks, try targets(of: locks)) {
      if lock.isReentrant, let grant = GuardedClosure.ownedGrant(for: target, of: cluster) {
        ownedGrants.append(grant)
      } else {
        missing.append(target)
      }
    }
    for grant in ownedGrants {
      if let loss = await cluster.engine.currentLoss(of: grant.token.rawValue) {
        throw RoostError.lockLost(LockLoss(loss))
      }
    }
    guard !missing.isEmpty else { return ownedGrants.first.map { .reentered($0) } }
    while true {
      let grant: Grant?
      do {
        grant = try await acquire(targets: missing, timeout: timeout, lockDelay: lockDelay)
      } catch let error as RoostError where error.code == .sessionEnded && timeout == nil {
        // The expired session holds nothing, so queue again in a new one.
        try Task.checkCancellation()
        continue
      }
      guard let grant else { return nil }
      let closure = GuardedClosure(on: [cluster], supervisor: supervisor, holding: (grant, missing))
      // A client that was suspended while it waited can receive a grant that has already expired.
      guard let loss = await cluster.engine.interrupt(closure, onLossOf: grant) else {
        return .acquired(grant, closure)
      }
      await releaseEventually(grant)
      guard timeout == nil else { throw RoostError.lockLost(LockLoss(loss)) }
      try Task.checkCancellation()
    }
  }

  private func run<Result>(
    _ body: (Grant) async throws -> Result,
    after entry: CriticalSectionEntry
  ) async throws -> Result {
    switch entry {
    // The enclosing call cancels this task if the grant is lost, and releases it.
    case .reentered(let grant): return try await body(grant)
    case .acquired(let grant, let closure):
      cluster.beginCleanup()
      defer { cluster.endCleanup() }
      let (result, interruption) = await closure.run { try await body(grant) }
      let error: (any Error)? = if case .failure(let error) = result { error } else { nil }
      let wasHeld = await releaseEventually(grant, after: error)
      if let interruption { throw interruption }
      // If the lock was lost without a notification, `body` may have run without mutual exclusion.
      guard wasHeld else { throw RoostError.lockLost(.sessionEnded) }
      return try result.get()
    }
  }

  /// Runs `body` and cancels it if `grant` is lost, but leaves releasing the grant to the caller.
  ///
  /// The closure doesn't start if the grant has already been lost.
  package func runHolding<Value>(
    _ grant: Grant,
    drainTimeout: Duration = .zero,
    _ body: () async throws -> Value
  ) async -> GuardedClosure.Outcome<Value> {
    let closure = GuardedClosure(
      on: [cluster],
      supervisor: supervisor,
      holding: (grant, []),
      drainTimeout: drainTimeout
    )
    if let loss = await cluster.engine.interrupt(closure, onLossOf: grant) {
      return (.failure(CancellationError()), RoostError.lockLost(LockLoss(loss)))
    }
    return await closure.run(body)
  }
}

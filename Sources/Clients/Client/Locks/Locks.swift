import RoostClientCore
public import RoostValues
import RoostWire

/// A lock that is wanted, and how.
///
///     try await cluster.withLock("nightly-report") { grant in ... }
///     try await cluster.withLock("ledger", .shared("settings")) { grant in ... }  // both or none
public struct Lock: Sendable, Hashable, ExpressibleByStringInterpolation {
  /// How a lock is held.
  enum Mode: Sendable, Hashable {
    case exclusive
    case shared
    case permits(Int, of: Int)
  }

  /// The lock's name.
  public let name: Key
  let mode: Mode

  /// For one holder alone.
  public static func exclusive(_ name: Key) -> Lock { Lock(name: name, mode: .exclusive) }

  /// Together with others that want it shared.
  public static func shared(_ name: Key) -> Lock { Lock(name: name, mode: .shared) }

  /// Some of the permits that the lock has in all; whoever uses it at the same time must name the same total.
  public static func permits(_ count: Int = 1, of total: Int, _ name: Key) -> Lock {
    Lock(name: name, mode: .permits(count, of: total))
  }

  /// A lock for one holder alone.
  public init(stringLiteral name: String) { self = .exclusive(Key(name)) }

  /// A lock for one holder alone.
  public init(stringInterpolation: Key.StringInterpolation) {
    self = .exclusive(Key(stringInterpolation: stringInterpolation))
  }

  private init(name: Key, mode: Mode) {
    self.name = name
    self.mode = mode
  }

  fileprivate func want(below prefix: Key) throws(ClientError) -> Acquire.Target {
    let name = prefix.bytes + name.bytes
    guard !self.name.bytes.isEmpty, name.count <= CommandLimits.lockNameByteCount else {
      throw ClientError(.invalid, "a lock's name has 1 to 1024 bytes")
    }
    switch mode {
    case .exclusive: return Acquire.Target(name)
    case .shared: return Acquire.Target(name, .shared)
    case .permits(let count, let total):
      guard count > 0, count <= total, total < 1 << 32 else {
        throw ClientError(.invalid, "\(count) of \(total) permits can't be taken")
      }
      return Acquire.Target(name, .permits(UInt32(count), of: UInt32(total)))
    }
  }
}

/// That this client was given a lock, or several at once.
///
/// A write that names the grant is refused once the grant holds no longer, however late it arrives. Other systems can do the same with
/// the ``token``: keep the greatest that was seen, and refuse smaller ones.
public struct Grant: Sendable, Hashable {
  /// The names of its locks, as the cluster knows them.
  public let locks: [Key]
  /// Greater than that of every grant before, of whatever lock.
  public let token: UInt64
  /// The session that it belongs to; nil if it was given to another client.
  let session: UInt64?

  /// A grant as somebody else was told it, such as by a process that holds the lock for this one.
  public init(lock: Key, token: UInt64) { self.init(locks: [lock], token: token, session: nil) }

  init(locks: [Key], token: UInt64, session: UInt64?) {
    self.locks = locks
    self.token = token
    self.session = session
  }

  /// Guards a write: every lock of a grant has its token, so one of them is enough.
  var fence: Fence { Fence(lock: locks.first?.bytes ?? [], token: token) }
}

/// Why a lock is held no longer, or can't be relied on any more.
public enum LockLoss: Sendable, Hashable {
  /// An operator took it away.
  case forced
  /// The cluster has ended this client's session.
  case sessionEnded
  /// This client could not renew its session in time: from now on the cluster may give the lock to others.
  case unproven
}

// MARK: By hand

extension Keyspace {
  /// Takes locks, all of them or none, and waits for them as long as it takes.
  ///
  /// ``withLock(_:timeout:lockDelay:isolation:_:)`` also gives them back, and stops the work if they are lost.
  ///
  /// - Parameters:
  ///   - locks: One or more locks.
  ///   - lockDelay: How long the locks rest if this client's session ends without giving them back.
  /// - Returns: The grant, which lives as long as the session, and is renewed with it.
  /// - Throws: ``ClientError``; after it, nothing is held or awaited, or will be as soon as the cluster can be reached.
  public func acquire(_ locks: Lock..., lockDelay: Duration = .zero) async throws -> Grant {
    guard let grant = try await acquire(locks, timeout: nil, lockDelay: lockDelay) else {
      throw ClientError.unexpectedReply
    }
    return grant
  }

  /// The same with an end to the patience; nil if others held the locks all the time, and zero does not wait.
  public func acquire(
    _ locks: Lock...,
    timeout: Duration,
    lockDelay: Duration = .zero
  ) async throws -> Grant? {
    try await acquire(locks, timeout: timeout, lockDelay: lockDelay)
  }

  /// Takes locks, all of them or none; nil if others held them all the time.
  package func acquire(
    _ locks: [Lock],
    timeout: Duration?,
    lockDelay: Duration = .zero
  ) async throws -> Grant? {
    guard cluster.configuration.sessionLifetime != nil else {
      throw ClientError(.invalid, "locks need a session; give the client a session lifetime")
    }
    guard !locks.isEmpty, locks.count <= CommandLimits.maxLocksPerAcquire else {
      let text = "1 to \(CommandLimits.maxLocksPerAcquire) locks can be taken at once"
      throw ClientError(.invalid, text)
    }
    var wants: [Acquire.Target] = []
    for lock in locks { wants.append(try lock.want(below: prefix)) }
    let acquire = Acquire(
      wants,
      owner: cluster.owner(),
      wait: timeout.map(\.wholeMilliseconds) ?? .max,
      delay: lockDelay.wholeMilliseconds
    )
    let callTimeout = timeout.map { $0 + cluster.configuration.timeout }
    do {
      let reply = try await cluster.send(.command(.acquire(acquire)), within: callTimeout)
      guard case .lock(.granted(let token)) = reply else { throw ClientError.unexpectedReply }
      // If the session ended a moment ago, so did the grant, and another session does it no good.
      let session = await cluster.session()
      return Grant(locks: wants.map { Key(bytes: $0.name) }, token: token, session: session)
    } catch let error as ClientError where error.code == .lockBusy {
      return nil
    }
  }

  /// Gives a grant back, and removes the keys that were to live as long; answers whether it still held.
  ///
  /// It is not cut short by the end of the task that calls it: others wait for the lock. If the cluster can't be reached in time, the client
  /// goes on to release it behind the scenes.
  @discardableResult
  public func release(_ grant: Grant) async throws -> Bool {
    let cluster = cluster
    return try await Task { try await cluster.releaseGrant(grant) }.value
  }

  /// Until when a grant is surely held, by this machine's monotonic clock in nanoseconds; nil: it is not.
  ///
  /// One percent is kept back for clocks of different rates.
  package func validityDeadline(_ grant: Grant) async -> UInt64? {
    await cluster.engine.validityDeadline(grant.token)
  }

  /// Waits until a grant is lost, and answers why; nil if the waiting task is cancelled first.
  public func loss(of grant: Grant) async -> LockLoss? {
    await cluster.engine.loss(of: grant.token).map { LockLoss($0) }
  }
}

extension Cluster {
  fileprivate func releaseGrant(_ grant: Grant) async throws -> Bool {
    for removal in grantKeys.takeRemovals(of: grant) {
      do { try await remove(removal) } catch {
        // The lock must not wait for it, and the keys must not stay.
        Task { await retryRemoval(removal, of: grant) }
      }
    }
    do {
      _ = try await run(.release(Release(token: grant.token)))
      return true
    } catch let error as ClientError where error.code == .lockNotHeld {
      return false
    }
  }

  private func remove(_ removal: RoostWire.TransactionOperation) async throws {
    _ = try await run(.operation(.transaction(removal)))
  }

  /// Tries again until the keys are gone, or the session has ended and taken them along.
  private func retryRemoval(_ removal: RoostWire.TransactionOperation, of grant: Grant) async {
    while await session() == grant.session {
      do { return try await remove(removal) } catch {
        try? await Task.sleep(for: .milliseconds(200))
      }
    }
  }
}

// MARK: Around a body

extension Keyspace {
  /// Runs `body` while locks are held, and gives them back.
  ///
  /// The session is renewed meanwhile. When holding can't be proven any more, `body` is cancelled before anyone else can get the locks: a
  /// tenth of the session's lifetime before its end can have come. A body that ignores this is fenced off: writes that name its grant are
  /// refused. Locks that `body` takes itself have the same owner, so that tasks that wait for each other are told so.
  ///
  /// - Parameters:
  ///   - locks: One or more locks, all of them or none.
  ///   - timeout: How long to wait for them; nil: without end.
  ///   - lockDelay: How long the locks rest if this client's session ends without giving them back.
  ///   - isolation: The caller's actor, on which `body` runs.
  ///   - body: What is done under the locks.
  /// - Returns: What `body` returned.
  /// - Throws: What `body` threw, or ``ClientError``: `lockBusy` if others held the locks for too long, `lockLost` if they were lost while
  ///   `body` ran, which is said as soon as it has ended.
  @discardableResult
  public func withLock<Result: Sendable>(
    _ locks: Lock...,
    timeout: Duration? = nil,
    lockDelay: Duration = .zero,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result {
    let owner = cluster.owner()
    let grant = try await Cluster.$lockOwner.withValue(owner) {
      try await acquire(locks, timeout: timeout, lockDelay: lockDelay)
    }
    guard let grant else {
      throw ClientError(.lockBusy, "others hold the lock, and did so for \(timeout ?? .zero)")
    }
    return try await run(body, under: grant, of: owner, isolation: isolation)
  }

  /// Runs `body` if nobody holds the locks; nil if somebody does.
  ///
  /// Otherwise as ``withLock(_:timeout:lockDelay:isolation:_:)``.
  @discardableResult
  public func withLockIfFree<Result: Sendable>(
    _ locks: Lock...,
    lockDelay: Duration = .zero,
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (Grant) async throws -> Result
  ) async throws -> Result? {
    let owner = cluster.owner()
    let grant = try await Cluster.$lockOwner.withValue(owner) {
      try await acquire(locks, timeout: .zero, lockDelay: lockDelay)
    }
    guard let grant else { return nil }
    return try await run(body, under: grant, of: owner, isolation: isolation)
  }

  private func run<Result: Sendable>(
    _ body: @escaping (Grant) async throws -> Result,
    under grant: Grant,
    of owner: UInt64,
    isolation: isolated (any Actor)?
  ) async throws -> Result {
    // A task of its own, since a caller's task can't be cancelled for a while.
    let work = Cluster.$lockOwner.withValue(owner) {
      Task {
        // Named, so that the task runs on that actor.
        _ = isolation
        return try await body(grant)
      }
    }
    let watchdog = Task { () -> LockLoss? in
      guard let loss = await self.loss(of: grant) else { return nil }
      work.cancel()
      return loss
    }
    let result = await withTaskCancellationHandler {
      await work.result
    } onCancel: {
      work.cancel()
    }
    watchdog.cancel()
    let loss = await watchdog.value
    // If there is no answer, the work is done all the same, and the client goes on to give the lock back.
    let wasHeld = (try? await release(grant)) ?? true
    if let loss { throw ClientError.lockLost(loss) }
    let value = try result.get()
    // It was lost without a word: whatever was done, was not done under the lock alone.
    guard wasHeld else { throw ClientError.lockLost(.sessionEnded) }
    return value
  }
}

extension LockLoss {
  init(_ loss: ClientNotice.Loss) {
    switch loss {
    case .forced: self = .forced
    case .sessionEnded: self = .sessionEnded
    case .unproven: self = .unproven
    }
  }
}

import RoostBase
public import RoostClient
import RoostWire
import Synchronization

/// A lock that spans independent clusters and survives the loss of an entire cluster.
///
///     let lock = MajorityLock("billing", on: [berlin, oslo, madrid])
///     try await lock.withLock { token in try await bill(fencedBy: token) }
///
/// **Guarantee:** One closure runs at a time, provided that closures stop when they are cancelled
/// and clock rates differ by less than 1%. Fencing tokens increase with each grant, so a resource
/// that rejects tokens below the highest it has seen is safe regardless of clocks. The lock is
/// available while a majority of the clusters is reachable, and is released before `withLock`
/// returns. Waiters are notified of a release, but aren't served in order. If any cluster is
/// restored, recovered, or recreated empty, these guarantees hold only for a new lock name.
///
/// An uncontended `withLock` sends each cluster three requests, or two if the same handle was the
/// last to hold the lock. Each cluster keeps two small keys per name, so that tokens never repeat.
///
/// Prefer a single-cluster lock unless you need to tolerate losing a cluster. It is faster, queues
/// its waiters, detects deadlocks, and already tolerates member failures.
public struct MajorityLock: Sendable {
  /// The promise from the handle's last release, which saves the next acquisition a round trip.
  private final class PromiseCache: Sendable {
    let promise = Mutex<QuorumPromise?>(nil)
  }

  private static let minTTL = Duration.milliseconds(100)
  /// The locks that enclosing `withLock` calls have acquired.
  @TaskLocal private static var enclosing: [MajorityLockDriver] = []

  private let acceptors: Acceptors
  private let ttl: Duration
  private let cache = PromiseCache()

  /// Creates a handle to the named lock.
  ///
  /// All clients must pass the same TTL and the same clusters.
  ///
  /// - Parameters:
  ///   - name: The name of the lock.
  ///   - clusters: Three or five clusters in independent failure domains.
  ///   - ttl: The time after which a crashed holder loses the lock, which must be from 100 ms to a
  ///     day, and much longer than a round trip.
  public init(_ name: Key, on clusters: [ClusterClient], ttl: Duration = .seconds(10)) {
    acceptors = Acceptors(name: .recipe("majority-lock", name), clusters: clusters)
    self.ttl = ttl
  }

  /// Runs `body` while holding the lock.
  ///
  /// The lock is renewed in the background. If renewal fails, `body` is cancelled before another
  /// client can acquire the lock. If a majority is unreachable afterward, the call returns without
  /// a release, at the latest when the lock has expired.
  ///
  /// - Parameters:
  ///   - timeout: The maximum time to wait for another holder, or `nil` to wait indefinitely. The
  ///     first attempt can take up to two seconds longer, so `.zero` tries once.
  ///   - body: The closure to run, which receives the fencing token.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, `CancellationError`, or `RoostError`. If the wait times
  ///   out, the code is `lockBusy`, or `noQuorum` if no attempt completed. It is `lockLost` if the
  ///   lock is lost, and `lockAlreadyHeld` if an enclosing call holds it. Errors such as `closed`
  ///   are thrown if they leave no majority.
  @discardableResult
  public func withLock<Result>(
    timeout: Duration? = nil,
    _ body: (_ token: FencingToken) async throws -> Result
  ) async throws -> Result {
    try await validate()
    let driver = MajorityLockDriver(acceptors, ttl, cache.promise.withLock { $0.take() })
    for cluster in acceptors.clusters { cluster.beginCleanup() }
    let closure = GuardedClosure(
      on: acceptors.clusters,
      supervisor: acceptors.clusters[0].supervisor
    )
    let token: FencingToken
    do { token = FencingToken(try await driver.acquire(for: closure, timeout: timeout)) } catch {
      await release(driver)
      throw error
    }
    let (result, interruption) = await closure.run {
      try await Self.enter(driver) { try await body(token) }
    }
    let wasHeld = await driver.isHeld
    await release(driver)
    if let interruption { throw interruption }
    guard wasHeld else { throw RoostError.lockLost(.unproven) }
    return try result.get()
  }

  private static func enter<Result>(
    _ driver: MajorityLockDriver,
    isolation: isolated (any Actor)? = #isolation,
    _ body: () async throws -> Result
  ) async rethrows -> Result {
    try await $enclosing.withValue(enclosing + [driver]) {
      // Capturing `isolation` keeps `body` on the caller's actor.
      _ = isolation
      return try await body()
    }
  }

  private func validate() async throws {
    try Task.checkCancellation()
    try acceptors.validate()
    guard ttl >= Self.minTTL else {
      throw RoostError(.invalid, "TTL must be at least \(Self.minTTL)")
    }
    guard ttl <= .seconds(86_400) else { throw RoostError(.invalid, "TTL must be at most a day") }
    for driver in Self.enclosing where driver.acceptors.name == acceptors.name {
      guard driver.acceptors.clusters.elementsEqual(acceptors.clusters, by: { $0 === $1 }),
        await driver.isHeld
      else { continue }
      throw RoostError(.lockAlreadyHeld, "an enclosing call already holds '\(acceptors.name)'")
    }
  }

  /// Releases the lock and lets the clients close, in the background if the task is cancelled.
  private func release(_ driver: MajorityLockDriver) async {
    try? await acceptors.clusters[0].withoutCancellation {
      defer { for cluster in acceptors.clusters { cluster.endCleanup() } }
      if let promise = await driver.release() { cache.promise.withLock { $0 = promise } }
    }
  }
}

/// Connects a ``QuorumLock`` state machine to real clusters and timers, on the supervisor.
private actor MajorityLockDriver {
  /// The time by which the first attempt, or the cleanup of a failed one, may delay the caller.
  private static let gracePeriod = Duration.seconds(2)

  nonisolated let acceptors: Acceptors
  private nonisolated let executor: any SerialExecutor
  private let ttl: Duration
  private let clock: ClientClock
  private let startTime: ClientClock.Instant
  private var lock: QuorumLock
  private var failures: PermanentFailures
  private var timer: Task<Void, Never>?
  private var watchers: [Task<Void, Never>] = []
  private var wasBlocked = false
  private var isFinished = false
  /// The time at which to stop retrying a release, because the lock has expired by then.
  private var stopTime = Instant.distantFuture
  /// The closure that runs under the lock, until it is interrupted or the lock is released.
  private var holder: GuardedClosure?
  /// The event that happens at the next input.
  private var didChange = OneTimeEvent()

  nonisolated var unownedExecutor: UnownedSerialExecutor {
    // SAFETY: This actor retains the executor, so it stays valid for the actor's lifetime.
    unsafe executor.asUnownedSerialExecutor()
  }

  init(_ acceptors: Acceptors, _ ttl: Duration, _ promise: QuorumPromise?) {
    self.acceptors = acceptors
    self.ttl = ttl
    executor = acceptors.clusters[0].supervisor.actorExecutor
    clock = acceptors.clock
    startTime = acceptors.clock.now
    failures = PermanentFailures(of: acceptors)
    var lock = QuorumLock(
      acceptors.name.bytes,
      clusterCount: acceptors.clusters.count,
      ttl: ttl,
      random: SplitMix64(seed: .random(in: 0 ... .max)),
      now: Instant(nanoseconds: 0)
    )
    lock.promise = promise
    lock.ballotOrigin = Acceptors.guessBallot()
    self.lock = lock
  }

  var isHeld: Bool { lock.validToken(at: now) != nil }

  /// The time since initialization.
  private var now: Instant {
    Instant(nanoseconds: 0).advanced(by: startTime.duration(to: clock.now))
  }

  /// The time that the holder's closure gets to stop before the lock's validity ends.
  private var lossMargin: Duration { ttl / 10 }

  /// The fencing token, or `nil` if the lock isn't held or is about to be lost.
  private var usableToken: UInt64? { lock.validToken(at: now.advanced(by: lossMargin)) }

  /// Waits for the lock and returns its fencing token, after which a loss interrupts `closure`.
  func acquire(for closure: GuardedClosure, timeout: Duration?) async throws -> UInt64 {
    defer { for watcher in watchers { watcher.cancel() } }
    let deadline = timeout.map { now.advanced(by: max($0, .zero)) } ?? .distantFuture
    tick()
    while true {
      try Task.checkCancellation()
      let closing = acceptors.clusters.filter(\.isClosing)
      let openCount = acceptors.clusters.count - closing.count
      guard openCount > acceptors.clusters.count / 2 else {
        throw closing[0].closedError()
      }
      if let token = usableToken {
        holder = closure
        tick()
        return token
      }
      if let error = failures.decisiveError { throw error }
      // The grant arrived too late to be of use.
      guard !isFinished else { throw RoostError.lockLost(.unproven) }
      let limit = wasBlocked ? deadline : deadline.advanced(by: Self.gracePeriod)
      guard now < limit else {
        guard wasBlocked else {
          throw RoostError.noMajority(of: acceptors.clusters.count, mayHaveHappened: false)
        }
        throw RoostError(.lockBusy, "timed out after \(timeout ?? .zero) waiting for the lock")
      }
      if wasBlocked, watchers.isEmpty {
        watchers = acceptors.clusters.indices.map { watchLease(on: $0) }
      }
      await didChange.wait(until: instant(limit), on: clock)
    }
  }

  /// Releases the lock or cancels a pending acquisition, and returns any unused promise.
  func release() async -> QuorumPromise? {
    holder = nil
    stopTime = now.advanced(by: ttl)
    let deadline = isHeld ? lock.validUntil : min(stopTime, now.advanced(by: Self.gracePeriod))
    step { $0.release(now: $1, into: &$2) }
    while !isFinished, now < deadline, failures.decisiveError == nil {
      await didChange.wait(until: instant(deadline), on: clock)
    }
    return isFinished ? lock.promise.take() : nil
  }

  // MARK: Inputs and effects

  /// Passes an input to the state machine and performs the effects.
  private func step(_ input: (inout QuorumLock, Instant, inout QuorumLock.Effects) -> Void) {
    let now = now
    var effects = QuorumLock.Effects()
    input(&lock, now, &effects)
    for request in effects.requests {
      acceptors.broadcast(request.transaction) { await self.handle($1, from: $0, to: request.id) }
    }
    if effects.events.contains(.blocked) { wasBlocked = true }
    if effects.events.contains(.finished) { isFinished = true }
    if usableToken == nil || failures.decisiveError != nil {
      holder.take()?.interrupt(with: RoostError.lockLost(.unproven))
    }
    exchange(&didChange, with: OneTimeEvent()).signal()
    scheduleTick()
  }

  private func tick() { step { $0.tick(now: $1, into: &$2) } }

  private func scheduleTick() {
    timer?.cancel()
    var next = lock.nextDeadline
    if holder != nil {
      let lossTime = lock.validUntil.nanoseconds - lossMargin.wholeNanoseconds
      next = min(next, Instant(nanoseconds: lossTime))
    }
    guard next < stopTime, failures.decisiveError == nil else { return }
    timer = acceptors.clusters[0].supervisor.start { [clock, deadline = instant(next)] in
      if (try? await clock.sleep(until: deadline)) != nil { await self.tick() }
    }
  }

  private func handle(_ response: Acceptors.Response, from cluster: Int, to requestID: UInt64) {
    let reply = failures.record(response, from: cluster)
    step { $0.handleReply(cluster, to: requestID, reply, now: $1, into: &$2) }
  }

  private func watchLease(on index: Int) -> Task<Void, Never> {
    let cluster = acceptors.clusters[index]
    let key = Key(bytes: QuorumKeys(of: acceptors.name.bytes).lease)
    return Task {
      do {
        try await cluster.retrying(while: \.isTransient) {
          for try await lease in cluster.values(of: key, as: [UInt8].self, coalescing: false) {
            step { $0.handleLease(exists: lease != nil, now: $1, into: &$2) }
          }
        }
      } catch {
        guard let error = error as? RoostError else { return }
        failures.record(.failure(error), from: index)
        tick()
      }
    }
  }

  private func instant(_ time: Instant) -> ClientClock.Instant {
    startTime.advanced(by: .nanoseconds(time.nanoseconds))
  }
}

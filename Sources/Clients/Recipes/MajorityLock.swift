import RoostBase
public import RoostClient
import RoostWire

/// A lock that spans independent clusters and survives the loss of an entire cluster.
///
///     let lock = MajorityLock("billing", on: [berlin, oslo, madrid])
///     try await lock.withLock { token in try await bill(fencedBy: token) }
///
/// **Guarantee:** One closure runs at a time, provided that closures stop when they are cancelled
/// and clock rates differ by less than 1%. Fencing tokens increase with each grant, so a resource
/// that rejects tokens below the highest it has seen is safe regardless of clocks. The lock is
/// available while a majority of the clusters is reachable. After a restore or quorum recovery on
/// any of the clusters, these guarantees hold only for a new lock name.
///
/// Prefer a single-cluster lock unless you need to tolerate losing a cluster. It is faster, queues
/// its waiters, and already tolerates member failures.
public struct MajorityLock: Sendable {
  private let name: Key
  private let clusters: [Cluster]
  private let ttl: Duration

  /// Creates a handle to the named lock.
  ///
  /// All clients must pass the same TTL and the same clusters in the same order.
  ///
  /// - Parameters:
  ///   - name: The name of the lock.
  ///   - clusters: Three or five clusters in independent failure domains.
  ///   - ttl: The time after which a crashed holder loses the lock.
  public init(_ name: Key, on clusters: [Cluster], ttl: Duration = .seconds(10)) {
    precondition(!clusters.isEmpty, "clusters must not be empty")
    self.name = .recipe("majority-lock", name)
    self.clusters = clusters
    self.ttl = ttl
  }

  /// Runs `body` while holding the lock.
  ///
  /// The lock is renewed in the background. If renewal fails, `body` is cancelled before another
  /// client can acquire the lock.
  ///
  /// - Parameters:
  ///   - isolation: The actor on which `body` runs, which defaults to the caller's.
  ///   - body: The closure to run, which receives the fencing token.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, `ClientError` with the code `lockLost` if the lock is
  ///   lost, or `CancellationError`.
  @discardableResult
  public func withLock<Result: Sendable>(
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (_ token: FencingToken) async throws -> Result
  ) async throws -> Result {
    let driver = MajorityLockDriver(name, clusters, ttl)
    await driver.start()
    let token = await withTaskCancellationHandler {
      await driver.waitForGrant()
    } onCancel: {
      Task { await driver.release() }
    }
    guard let token else { throw CancellationError() }
    let work = Task {
      // Capture `isolation` so that the task runs on the caller's actor.
      _ = isolation
      return try await body(FencingToken(token))
    }
    let watchdog = Task { if await driver.waitForLoss() { work.cancel() } }
    let result = await withTaskCancellationHandler {
      await work.result
    } onCancel: {
      work.cancel()
    }
    let isLost = await driver.isLost
    await driver.release()
    await watchdog.value
    if isLost { throw ClientError.majorityLockLost }
    return try result.get()
  }
}

/// Connects a ``QuorumLock`` state machine to real clusters and timers.
private actor MajorityLockDriver {
  private let clusters: [Cluster]
  private let clock: ClientClock
  private let startTime: ClientClock.Instant
  /// The time between reporting the lock as lost and the end of its validity.
  private let lossMargin: Duration
  /// The time limit for retrying a release, after which the lock is left to expire.
  private let releaseTimeout: Duration
  private var isStopped = false
  private var lock: QuorumLock
  private var timer: Task<Void, Never>?
  private var token: UInt64?
  private var isFinished = false
  private(set) var isLost = false
  private var waiters: [CheckedContinuation<Void, Never>] = []

  init(_ name: Key, _ clusters: [Cluster], _ ttl: Duration) {
    self.clusters = clusters
    clock = clusters[0].clock
    startTime = clusters[0].clock.now
    lossMargin = ttl / 10
    releaseTimeout = ttl
    lock = QuorumLock(
      name.bytes,
      clusterCount: clusters.count,
      ttl: ttl,
      random: SplitMix64(seed: .random(in: 0 ... .max)),
      now: Instant(nanoseconds: 0)
    )
  }

  /// The time since initialization, including any time the system was suspended.
  private var now: Instant {
    Instant(nanoseconds: 0).advanced(by: startTime.duration(to: clock.now))
  }

  func start() { tick() }

  /// Waits for the lock and returns its fencing token, or `nil` if `release()` is called first.
  func waitForGrant() async -> UInt64? {
    while token == nil, !isFinished { await waitForChange() }
    return isFinished ? nil : token
  }

  /// Waits until the lock is lost or released, and returns whether it was lost.
  func waitForLoss() async -> Bool {
    while !isLost, !isFinished { await waitForChange() }
    return isLost
  }

  /// Releases the lock or cancels a pending acquisition.
  func release() {
    guard !isFinished else { return }
    isFinished = true
    var effects = QuorumLock.Effects()
    lock.release(now: now, into: &effects)
    perform(effects)
    resumeWaiters()
    Task {
      try? await clock.sleep(for: releaseTimeout)
      self.stop()
    }
  }

  private func stop() {
    isStopped = true
    timer?.cancel()
  }

  private func waitForChange() async { await withCheckedContinuation { waiters.append($0) } }

  private func resumeWaiters() {
    let continuations = waiters
    waiters = []
    for continuation in continuations { continuation.resume() }
  }

  private func tick() {
    var effects = QuorumLock.Effects()
    lock.tick(now: now, into: &effects)
    // Report the loss early so that the caller's closure has time to stop.
    if token != nil, !isFinished, lock.validToken(at: now.advanced(by: lossMargin)) == nil {
      markLost()
    }
    perform(effects)
  }

  private func markLost() {
    isLost = true
    resumeWaiters()
  }

  private func perform(_ effects: QuorumLock.Effects) {
    for request in effects.requests { broadcast(request) }
    for event in effects.events {
      switch event {
      case .granted(let token): self.token = token
      case .lost: isLost = true
      case .finished: timer?.cancel()
      }
      resumeWaiters()
    }
    scheduleTimer()
  }

  private func broadcast(_ request: QuorumLock.Request) {
    for (index, cluster) in clusters.enumerated() {
      Task {
        let reply = try? await cluster.transact(request.transaction)
        self.handleReply(index, request.id, reply)
      }
    }
  }

  private func handleReply(_ cluster: Int, _ requestID: UInt64, _ reply: TransactionReply?) {
    var effects = QuorumLock.Effects()
    lock.handleReply(cluster, to: requestID, reply, now: now, into: &effects)
    perform(effects)
  }

  private func scheduleTimer() {
    timer?.cancel()
    guard lock.nextDeadline != .distantFuture, !isStopped else { return }
    var delay = lock.nextDeadline.nanoseconds(since: now)
    if token != nil, !isFinished { delay = min(delay, lossMargin.wholeNanoseconds / 2) }
    timer = Task {
      guard (try? await clock.sleep(for: .nanoseconds(Int64(clamping: delay)))) != nil else {
        return
      }
      self.tick()
    }
  }
}

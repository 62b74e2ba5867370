import RoostBase
public import RoostClient
import RoostWire

/// A lock on several independent clusters, which survives the loss of a whole one.
///
///     let lock = MajorityLock("billing", on: [berlin, oslo, madrid])
///     try await lock.withLock { token in try await bill(fencedBy: token) }
///
/// **Guarantee:** One body runs at a time, as long as bodies end when they are cancelled and clocks differ by less
/// than one percent. Tokens grow with each grant: whatever keeps the greatest that it saw, and refuses
/// smaller ones, is safe without clocks. The lock is given as long as more than half of the clusters
/// can be reached. After one of the clusters was restored from a backup or rescued, this holds only under a new name.
///
/// A lock on one cluster is faster, queues its waiters, and survives the loss of members. This is for those who must outlive a
/// cluster.
public struct MajorityLock: Sendable {
  private let name: Key
  private let clusters: [Cluster]
  private let ttl: Duration

  /// The lock of that name; everybody names the same clusters, in the same order, and the same life.
  ///
  /// - Parameters:
  ///   - name: The lock's name.
  ///   - clusters: Three or five clusters that don't fail together.
  ///   - ttl: How long a dead holder keeps the lock.
  public init(_ name: Key, on clusters: [Cluster], ttl: Duration = .seconds(10)) {
    precondition(!clusters.isEmpty, "a majority needs clusters")
    self.name = .recipe("majority-lock", name)
    self.clusters = clusters
    self.ttl = ttl
  }

  /// Runs `body` while the lock is held.
  ///
  /// The lock is renewed meanwhile. If that fails, `body` is cancelled before anyone else can get the lock.
  ///
  /// - Parameters:
  ///   - isolation: The caller's actor, on which `body` runs.
  ///   - body: What is done; it is given the token.
  /// - Returns: What `body` returned.
  /// - Throws: What `body` threw; `ClientError` with the code `lockLost` if the lock was lost meanwhile; `CancellationError`.
  @discardableResult
  public func withLock<Result: Sendable>(
    isolation: isolated (any Actor)? = #isolation,
    _ body: @escaping (_ token: UInt64) async throws -> Result
  ) async throws -> Result {
    let holder = MajorityHolder(name, clusters, ttl)
    await holder.start()
    let token = await withTaskCancellationHandler {
      await holder.grant()
    } onCancel: {
      Task { await holder.release() }
    }
    guard let token else { throw CancellationError() }
    let work = Task {
      // Named, so that the task runs on that actor.
      _ = isolation
      return try await body(token)
    }
    let watchdog = Task { if await holder.loss() { work.cancel() } }
    let result = await withTaskCancellationHandler {
      await work.result
    } onCancel: {
      work.cancel()
    }
    let isLost = await holder.isLost
    await holder.release()
    await watchdog.value
    if isLost { throw ClientError.majorityLockLost }
    return try result.get()
  }
}

/// Drives a ``QuorumLock`` over real clusters.
private actor MajorityHolder {
  private let clusters: [Cluster]
  private let began = ContinuousClock.now
  /// How long before the end of its belief the holder is told to stop.
  private let lossMargin: Duration
  /// How long it is tried to give the lock back; then it ends by itself.
  private let timeout: Duration
  private var isSilent = false
  private var lock: QuorumLock
  private var timer: Task<Void, Never>?
  private var token: UInt64?
  private var isFinished = false
  private(set) var isLost = false
  private var waiting: [CheckedContinuation<Void, Never>] = []

  init(_ name: Key, _ clusters: [Cluster], _ ttl: Duration) {
    self.clusters = clusters
    lossMargin = ttl / 10
    timeout = ttl
    lock = QuorumLock(
      name.bytes,
      clusterCount: clusters.count,
      ttl: ttl,
      random: SplitMix64(seed: .random(in: 0 ... .max)),
      now: Instant(nanoseconds: 0)
    )
  }

  /// This process's time, which goes on while the machine sleeps.
  private var now: Instant {
    Instant(nanoseconds: 0).advanced(by: ContinuousClock.now - began)
  }

  func start() { tick() }

  /// The token, as soon as the lock is held; nil if it is given up before.
  func grant() async -> UInt64? {
    while token == nil, !isFinished { await waitForChange() }
    return isFinished ? nil : token
  }

  /// Waits until the lock is lost, or was given back and then answers false.
  func loss() async -> Bool {
    while !isLost, !isFinished { await waitForChange() }
    return isLost
  }

  /// Gives the lock back, or ends the wait for it.
  func release() {
    guard !isFinished else { return }
    isFinished = true
    var effects = QuorumLock.Effects()
    lock.release(now: now, into: &effects)
    perform(effects)
    wake()
    Task {
      try? await Task.sleep(for: timeout)
      self.beSilent()
    }
  }

  private func beSilent() {
    isSilent = true
    timer?.cancel()
  }

  private func waitForChange() async { await withCheckedContinuation { waiting.append($0) } }

  private func wake() {
    let woken = waiting
    waiting = []
    for continuation in woken { continuation.resume() }
  }

  private func tick() {
    var effects = QuorumLock.Effects()
    lock.tick(now: now, into: &effects)
    // The body needs a moment to end.
    if token != nil, !isFinished, lock.holds(at: now.advanced(by: lossMargin)) == nil { lose() }
    perform(effects)
  }

  private func lose() {
    isLost = true
    wake()
  }

  private func perform(_ effects: QuorumLock.Effects) {
    for question in effects.requests { broadcast(question) }
    for event in effects.events {
      switch event {
      case .granted(let token): self.token = token
      case .lost: isLost = true
      case .finished: timer?.cancel()
      }
      wake()
    }
    schedule()
  }

  private func broadcast(_ question: QuorumLock.Request) {
    for (number, cluster) in clusters.enumerated() {
      Task {
        let reply = try? await cluster.transact(question.transaction)
        self.handleReply(number, question.number, reply)
      }
    }
  }

  private func handleReply(_ cluster: Int, _ question: UInt64, _ reply: TransactionReply?) {
    var effects = QuorumLock.Effects()
    lock.didAnswer(cluster, to: question, reply, now: now, into: &effects)
    perform(effects)
  }

  private func schedule() {
    timer?.cancel()
    guard lock.nextDeadline != .distantFuture, !isSilent else { return }
    var pause = lock.nextDeadline.nanoseconds(since: now)
    if token != nil, !isFinished { pause = min(pause, lossMargin.wholeNanoseconds / 2) }
    timer = Task {
      guard (try? await Task.sleep(for: .nanoseconds(Int64(clamping: pause)))) != nil else {
        return
      }
      self.tick()
    }
  }
}

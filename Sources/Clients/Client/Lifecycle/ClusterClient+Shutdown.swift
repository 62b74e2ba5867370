import RoostClientCore
import RoostWire
import Synchronization

/// The work that a client waits for before it closes its session.
struct ShutdownState {
  var task: Task<Void, Never>?
  /// Whether the closures have been canceled, after which no new one may start.
  var isCancelling = false
  var closures: [ObjectIdentifier: GuardedClosure] = [:]
  /// The number of calls and background tasks that still have to clean up.
  var cleanupCount = 0
  var reason = "the client was closed"
}

extension ClusterClient {
  /// The time that a canceled call waits for a step of its cleanup, which is enough for a healthy
  /// cluster.
  package static let cancellationGracePeriod = Duration.milliseconds(250)
  /// The time that closing waits for the remaining cleanup, and again for the session to close.
  private static let closeTimeout = Duration.seconds(1)

  /// Waits until the task is canceled or the client is closed, and then closes the client.
  ///
  /// Use this method to run the client as a ServiceLifecycle service. Calling it is optional and
  /// only ties the client's lifetime to the application's.
  public func run() async throws {
    await withTaskCancellationHandler {
      await didClose.wait()
    } onCancel: {
      // This task may not get a thread until the closures have been canceled.
      _ = beginClosing()
    }
    await close()
  }

  /// Closes the client, without releasing a lock while its closure is still running.
  ///
  /// 1. The client stops acquiring locks and claiming jobs, and lets worker pools drain.
  /// 2. It cancels the closures that run under its locks, and waits up to
  ///    ``ClientConfiguration/shutdownTimeout`` for them. They can still read and write from a new
  ///    task, but can't start more such closures. The call that ran each one throws `closed`.
  /// 3. It closes the session, which releases its locks and deletes its keys. If a closure is still
  ///    running or the cluster is unreachable, the session is left to expire instead.
  ///
  /// If one of these closures calls this method, it returns at once and the steps run in the
  /// background. The client can't wait for work under a grant from `acquire`, so stop that first.
  public func close() async {
    let task = beginClosing()
    if !isInsideGuardedClosure { await task.value }
  }

  /// Starts closing the client unless that has already started, and returns the task that does it.
  package func beginClosing() -> Task<Void, Never> {
    shutdown.withLock { state in
      let task = state.task ?? supervisor.start { await self.shutDown() }
      state.task = task
      return task
    }
  }

  /// Whether the client has started or finished closing.
  package var isClosing: Bool { shutdown.withLock { $0.task != nil } }

  /// Whether the current task is part of a closure that closing this client would wait for.
  package var isInsideGuardedClosure: Bool {
    GuardedClosure.enclosing.contains { $0.clients.contains { $0 === self } }
  }

  /// Returns the error of a call that ends because the client is closed.
  package func closedError(mayHaveHappened: Bool = false) -> RoostError {
    RoostError(.closed, shutdown.withLock { $0.reason }, mayHaveHappened: mayHaveHappened)
  }

  /// Waits before a retry, and throws as soon as the task is canceled or the client has closed.
  package func sleepUnlessClosed(for duration: Duration) async throws {
    await didClose.wait(until: clock.now.advanced(by: duration), on: clock)
    try Task.checkCancellation()
    if didClose.hasHappened { throw closedError() }
  }

  /// Closes the in-process client of a removed node, and leaves its session to expire.
  package func closeAfterRemoval() async {
    shutdown.withLock { $0.reason = LockLoss.nodeRemoved.description }
    await engine.closeAfterRemoval()
    _ = beginClosing()
  }

  /// Stops the client without closing its session, as if its process had crashed.
  package func abort() async {
    await engine.abort()
    _ = cancelClosures(with: .lockLost(.sessionEnded))
    didClose.signal()
  }

  private func shutDown() async {
    await engine.stopTakingWork()
    let start = clock.now
    var drainDeadline = start
    for closure in shutdown.withLock({ $0.closures.values }) where closure.drainTimeout > .zero {
      drainDeadline = max(drainDeadline, start.advanced(by: closure.drainTimeout))
      await closure.didReturn.wait(until: start.advanced(by: closure.drainTimeout), on: clock)
    }
    let closures = cancelClosures(with: closedError(mayHaveHappened: true))
    let timeout = configuration.shutdownTimeout
    let deadline = clock.now.advanced(by: timeout)
    for closure in closures { await closure.didReturn.wait(until: deadline, on: clock) }
    if closures.allSatisfy(\.didReturn.hasHappened) {
      await closeSession(by: max(drainDeadline, clock.now.advanced(by: Self.closeTimeout)))
    } else {
      let message = "a closure is still running after \(timeout), so the session is left to expire"
      report(RoostError(.timedOut, message), during: "shutdown")
    }
    await engine.close()
    didClose.signal()
  }

  /// Cancels and returns the closures that can't continue without this client.
  private func cancelClosures(with error: RoostError) -> [GuardedClosure] {
    let closures = shutdown.withLock { state in
      state.isCancelling = true
      return state.closures.values
    }
    return closures.filter { $0.interruptIfClosing(with: error) }
  }

  /// Closes the session when the cleanup has finished or the deadline has passed.
  private func closeSession(by deadline: ClientClock.Instant) async {
    await engine.cancelLossWaiters()
    while shutdown.withLock({ $0.cleanupCount > 0 }), clock.now < deadline {
      try? await clock.sleep(for: .milliseconds(2))
    }
    guard engine.session != nil else { return }
    _ = await engine.call(.command(.closeSession), within: Self.closeTimeout)
    guard engine.session != nil else { return }
    let message = "failed to close the session, so it is left to expire"
    report(RoostError(.unreachable, message), during: "shutdown")
  }

  // MARK: Cleanup

  /// Makes ``close()`` wait briefly for a matching call to ``endCleanup()``.
  package func beginCleanup() { shutdown.withLock { $0.cleanupCount += 1 } }

  package func endCleanup() { shutdown.withLock { $0.cleanupCount -= 1 } }
}

extension Keyspace {
  /// Runs an operation to completion, even if the calling task is canceled.
  ///
  /// Use this where an interrupted operation could block other clients or lose a dequeued element.
  /// A canceled caller stops waiting after a short grace period, so that an outage can't delay it.
  ///
  /// - Parameters:
  ///   - timeout: The time after which any caller stops waiting, or `nil` for no limit.
  ///   - operation: The operation.
  ///   - undo: An operation that follows if the first succeeds after the caller stopped waiting.
  ///     If there is one, the client's timeout limits the caller's wait instead of the requests.
  /// - Returns: The result of `operation`.
  /// - Throws: The error of `operation`, or the reason that the caller stopped waiting.
  package func withoutCancellation<Result: Sendable>(
    timeout: Duration? = nil,
    _ operation: @escaping @Sendable () async throws -> Result,
    undo: (@Sendable (Result) async throws -> Void)? = nil
  ) async throws -> Result {
    let cluster = cluster
    let clock = clock
    let didEnd = OneTimeEvent()
    let deadline = undo == nil ? nil : clock.now.advanced(by: .seconds(86_400))
    let timeout = timeout ?? (undo == nil ? nil : clock.now.duration(to: cluster.callDeadline))
    cluster.beginCleanup()
    let task = Task(executorPreference: clock.currentSupervisor) {
      defer { didEnd.signal() }
      return try await ClusterClient.$deadline.withValue(deadline) { try await operation() }
    }
    if let timeout {
      await didEnd.wait(until: clock.now.advanced(by: timeout), on: clock)
    } else {
      await didEnd.wait()
    }
    if Task.isCancelled {
      let deadline = clock.now.advanced(by: ClusterClient.cancellationGracePeriod)
      await Task { await didEnd.wait(until: deadline, on: clock) }.value
    }
    if didEnd.hasHappened {
      cluster.endCleanup()
      return try await task.value
    }
    Task {
      defer { cluster.endCleanup() }
      do {
        let result = try await task.value
        try await ClusterClient.$deadline.withValue(deadline) { try await undo?(result) }
      } catch let error as RoostError {
        cluster.report(error, during: "cleanup")
      }
    }
    try Task.checkCancellation()
    let endpoints = await cluster.engine.endpointReports
    throw RoostError.error(
      for: .init(reason: .timedOut, mayHaveExecuted: true, endpoints: endpoints),
      of: cluster
    )
  }
}

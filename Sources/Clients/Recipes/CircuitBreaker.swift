public import RoostClient

/// A circuit breaker that stops all processes from calling a failing service until a trial call
/// succeeds.
///
///     let breaker = try await CircuitBreaker("prices", errorRate: 0.5, in: cluster)
///     let price = try await breaker.run {
///       try await prices.quote(item)
///     } fallback: { _ in
///       item.listPrice
///     }
///
/// **Guarantee:** Once the failure limit or error rate is reached across all processes, each
/// process stops calling as soon as it is notified, which takes about one network delay. After the
/// cooldown, one process makes a trial call, which closes or reopens the breaker for all processes.
/// A closed breaker adds no round trips to successful calls. A process that can't reach the cluster
/// opens and closes the breaker based on its own calls, and cluster errors are never thrown.
///
/// A failing call waits up to 250 ms for its failure to be recorded, and a trial call waits up to
/// one second for permission. Keep the handle, because it holds the process's own counts.
public struct CircuitBreaker: Sendable {
  /// An error indicating that the call was skipped because the breaker is open.
  public struct Open: Error, Hashable {}

  /// An error indicating that the call was cancelled after ``callTimeout``.
  public struct TimedOut: Error, Hashable {}

  private static let minDuration = Duration.milliseconds(100)

  /// The time after which a call is cancelled and counts as a failure, or `nil` for no limit.
  public var callTimeout: Duration?
  /// The time after which a call counts as a failure however it ends, or `nil` for no limit.
  ///
  /// A slow call isn't cancelled, and still returns its result.
  public var slowCallThreshold: Duration?
  /// A predicate that returns whether an error counts as a failure, which all do by default.
  ///
  /// Other errors count as successes. It isn't consulted if the caller's task is cancelled.
  public var isFailure: @Sendable (any Error) -> Bool = { _ in true }

  private let core: BreakerCore

  /// Creates a breaker that opens after a number of failures, and starts watching its state.
  ///
  /// - Parameters:
  ///   - name: The name of the protected service.
  ///   - limit: The number of failures within `window` that opens the breaker.
  ///   - window: The period over which failures are counted, starting with the first. It must be at
  ///     least 100 ms.
  ///   - cooldown: The time the breaker stays open before allowing a trial call, at least 100 ms.
  ///   - space: The keyspace in which to store the shared state.
  /// - Throws: `RoostError` if an argument is invalid or the breaker's state can't be read.
  public init(
    _ name: Key,
    limit: Int = 5,
    within window: Duration = .seconds(10),
    cooldown: Duration = .seconds(5),
    in space: some Keyspace
  ) async throws {
    guard limit > 0 else { throw RoostError(.invalid, "limit must be positive, got \(limit)") }
    try await self.init(name, .failures(limit), window, cooldown, space)
  }

  /// Creates a breaker that opens at an error rate, and starts watching its state.
  ///
  /// Each process reports its successful calls in the background, at most 100 times per window.
  ///
  /// - Parameters:
  ///   - name: The name of the protected service.
  ///   - errorRate: The share of failed calls that opens the breaker, above 0 and at most 1.
  ///   - minimumCalls: The number of calls within `window` below which the rate is ignored.
  ///   - window: The period over which calls are counted, starting with the first. It must be at
  ///     least 100 ms.
  ///   - cooldown: The time the breaker stays open before allowing a trial call, at least 100 ms.
  ///   - space: The keyspace in which to store the shared state.
  /// - Throws: `RoostError` if an argument is invalid or the breaker's state can't be read.
  public init(
    _ name: Key,
    errorRate: Double,
    minimumCalls: Int = 10,
    within window: Duration = .seconds(10),
    cooldown: Duration = .seconds(5),
    in space: some Keyspace
  ) async throws {
    guard errorRate > 0, errorRate <= 1 else {
      throw RoostError(.invalid, "error rate must be above 0 and at most 1, got \(errorRate)")
    }
    guard minimumCalls > 0 else {
      throw RoostError(.invalid, "minimumCalls must be positive, got \(minimumCalls)")
    }
    let threshold = BreakerCore.Threshold.rate(errorRate, minimumCalls: minimumCalls)
    try await self.init(name, threshold, window, cooldown, space)
  }

  private init(
    _ name: Key,
    _ threshold: BreakerCore.Threshold,
    _ window: Duration,
    _ cooldown: Duration,
    _ space: some Keyspace
  ) async throws {
    guard min(window, cooldown) >= Self.minDuration else {
      let message = "window (\(window)) and cooldown (\(cooldown)) must be at least"
      throw RoostError(.invalid, "\(message) \(Self.minDuration)")
    }
    let space = space.namespace(.recipe("circuit-breaker", name))
    let mirror = try await space.mirror(.prefix("state/"), as: [UInt8].self)
    core = BreakerCore(space, mirror, threshold, window: window, cooldown: cooldown)
  }

  /// Whether the breaker is forced open, or has tripped and no trial call has succeeded since.
  public var isOpen: Bool { core.status != .closed }

  /// Whether this process is receiving the decisions of the others.
  public var sharedStatus: MirrorStatus { core.mirror.status }

  /// Opens the breaker in all processes, without trial calls, until ``reset()`` is called.
  public func forceOpen() async throws { try await core.setForcedOpen(true) }

  /// Closes the breaker in all processes, and forgets its failures.
  public func reset() async throws { try await core.setForcedOpen(false) }

  /// Runs `call` unless the breaker is open.
  ///
  /// - Parameter call: The call to the service.
  /// - Returns: The result of `call`.
  /// - Throws: ``Open`` if the call was skipped, ``TimedOut``, any error thrown by `call`, or
  ///   `CancellationError`.
  public func run<Value>(_ call: () async throws -> Value) async throws -> Value {
    let trial: BreakerCore.Trial?
    switch core.status {
    case .closed: trial = nil
    case .coolingDown: throw Open()
    case .halfOpen: trial = try await core.beginTrial()
    }
    let start = core.clock.now
    let result = await attempt(call)
    var outcome = BreakerCore.Outcome.success
    if case .failure(let error) = result {
      if Task.isCancelled {
        outcome = .cancellation
      } else if isFailure(error) {
        outcome = .failure
      }
      if error is TimedOut { outcome = .failure }
    }
    if let slowCallThreshold, start.duration(to: core.clock.now) > slowCallThreshold {
      outcome = .failure
    }
    await core.record(outcome, of: trial)
    return try result.get()
  }

  private func attempt<Value>(_ call: () async throws -> Value) async -> Result<Value, any Error> {
    guard let callTimeout else {
      do { return .success(try await call()) } catch { return .failure(error) }
    }
    let closure = GuardedClosure(on: [], supervisor: core.space.supervisor)
    let clock = core.clock
    let (result, interruption) = await closure.run(call) {
      (try? await clock.sleep(for: callTimeout)).map { TimedOut() }
    }
    return interruption.map { .failure($0) } ?? result
  }

  /// Runs `call`, or `fallback` if the breaker is open or `call` fails.
  ///
  /// - Parameters:
  ///   - call: The call to the service.
  ///   - fallback: A closure that produces a substitute result. It receives ``Open`` if the call
  ///     was skipped, and otherwise the error that `call` threw.
  /// - Returns: The result of `call` or `fallback`.
  /// - Throws: Any error thrown by `fallback`, or `CancellationError`.
  public func run<Value>(
    _ call: () async throws -> Value,
    fallback: (any Error) async throws -> Value
  ) async throws -> Value {
    do { return try await run(call) } catch {
      try Task.checkCancellation()
      return try await fallback(error)
    }
  }
}

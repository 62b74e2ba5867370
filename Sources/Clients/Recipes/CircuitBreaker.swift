public import RoostClient

/// A circuit breaker that stops all processes from calling a failing service until a trial call
/// succeeds.
///
///     let breaker = try await CircuitBreaker("payments", in: cluster)
///     let receipt = try await breaker.run { try await payments.charge(order) }
///
/// **Guarantee:** Once the failure limit is reached, each process stops calling as soon as it is
/// notified, which takes about one network delay. After the cooldown, one process makes a trial
/// call, which closes or reopens the breaker for all processes. A closed breaker adds no round
/// trips to successful calls.
public struct CircuitBreaker: Sendable {
  /// An error indicating that the call was skipped because the breaker is open.
  public struct Open: Error, Hashable {}

  private let space: Namespace
  private let state: KeyMirror<Int>
  private let limit: Int
  private let window: Duration
  private let cooldown: Duration

  /// Creates a handle to the named circuit breaker and starts watching its state.
  ///
  /// - Parameters:
  ///   - name: The name of the protected service.
  ///   - limit: The number of failures within `window` that opens the breaker.
  ///   - window: The period over which failures are counted.
  ///   - cooldown: The time the breaker stays open before allowing a trial call.
  ///   - space: The keyspace in which to store the shared state.
  /// - Throws: `ClientError` if the breaker's state can't be read.
  public init(
    _ name: Key,
    limit: Int = 5,
    within window: Duration = .seconds(10),
    cooldown: Duration = .seconds(5),
    in space: some Keyspace
  ) async throws {
    self.space = space.namespace(.recipe("circuit-breaker", name))
    self.limit = limit
    self.window = window
    self.cooldown = cooldown
    state = try await self.space.mirror()
  }

  /// Whether the breaker has tripped and no trial call has succeeded since.
  public var isOpen: Bool { state["tripped"] != nil }

  /// Runs `call` unless the breaker is open.
  ///
  /// - Parameters:
  ///   - isolation: The actor on which `call` runs, which defaults to the caller's.
  ///   - call: The call to the service. Any error other than `CancellationError` counts toward the
  ///     failure limit.
  /// - Returns: The result of `call`.
  /// - Throws: ``Open`` if the call was skipped, any error thrown by `call`, or `ClientError` if a
  ///   request fails during a trial call.
  public func run<Value: Sendable>(
    isolation: isolated (any Actor)? = #isolation,
    _ call: () async throws -> Value
  ) async throws -> Value {
    guard isOpen else { return try await runCountingFailures(call) }
    guard state["rest"] == nil else { throw Open() }
    let result = try await space.withLockIfFree("trial", isolation: isolation) { _ in
      // The mirror may be stale: another process's trial may have just failed and restarted the
      // cooldown.
      guard try await space.get("rest", as: Int.self) == nil else { throw Open() }
      let value: Value
      do { value = try await call() } catch let error where !(error is CancellationError) {
        try await space.put("rest", 1, expiration: .time(cooldown))
        throw error
      }
      try await space.removeAll(.all)
      return value
    }
    guard let result else { throw Open() }
    return result
  }

  private func runCountingFailures<Value: Sendable>(
    _ call: () async throws -> Value
  ) async throws -> Value {
    do { return try await call() } catch is CancellationError {
      throw CancellationError()
    } catch {
      // Rethrow the service's error even if the failure can't be recorded.
      _ = try? await recordFailure()
      throw error
    }
  }

  private func recordFailure() async throws {
    guard try await space.add(1, to: "failures", expiration: .time(window)) >= limit else { return }
    var transaction = TransactionRequest()
    transaction.put("rest", 1, expiration: .time(cooldown))
    transaction.put("tripped", 1)
    try await space.perform(transaction)
  }
}

public import RoostClient

/// Stops a fleet from calling a service that fails, and lets one caller at a time find out
/// whether it has recovered.
///
///     let breaker = try await CircuitBreaker("payments", in: cluster)
///     let receipt = try await breaker.run { try await payments.charge(order) }
///
/// **Guarantee:** After the limit of failures, each process stops calling as soon as it is told,
/// which takes about a network's delay. When the rest is over, one process makes one call, and
/// its outcome decides for all. While calls succeed, the breaker costs no round trip.
public struct CircuitBreaker: Sendable {
  /// The breaker is open: the call was not made.
  public struct Open: Error, Hashable {}

  private let space: Namespace
  private let state: Mirror<Int>
  private let limit: Int
  private let window: Duration
  private let cooldown: Duration

  /// The breaker of that name.
  ///
  /// - Parameters:
  ///   - name: Names the service.
  ///   - limit: So many failures within the window open the breaker.
  ///   - window: How long failures are counted together.
  ///   - cooldown: How long the breaker stays open before one call is tried.
  ///   - space: Where the breaker's state is kept.
  /// - Throws: `ClientError` if that can't be read.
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

  /// Whether calls are not made now.
  public var isOpen: Bool { state["tripped"] != nil }

  /// Makes a call, unless the breaker is open.
  ///
  /// - Parameters:
  ///   - isolation: The caller's actor, on which `call` runs.
  ///   - call: Whatever it throws, other than `CancellationError`, is a failure of the service.
  /// - Returns: What `call` returned.
  /// - Throws: What `call` threw, or ``Open``.
  public func run<Value: Sendable>(
    isolation: isolated (any Actor)? = #isolation,
    _ call: @escaping () async throws -> Value
  ) async throws -> Value {
    guard isOpen else { return try await count(call) }
    guard state["rest"] == nil else { throw Open() }
    let end = try await space.withLockIfFree("trial", isolation: isolation) { _ in
      // Another's trial may have ended a moment ago, well or badly.
      guard try await space.get("rest", as: Int.self) == nil else { throw Open() }
      let value: Value
      do { value = try await call() } catch {
        try await space.put("rest", 1, expiration: .time(cooldown))
        throw error
      }
      try await space.removeAll(.all)
      return value
    }
    guard let end else { throw Open() }
    return end
  }

  private func count<Value: Sendable>(_ call: () async throws -> Value) async throws -> Value {
    do { return try await call() } catch is CancellationError {
      throw CancellationError()
    } catch {
      // The service's failure is what the caller must hear of, whatever becomes of the count.
      _ = try? await didFail()
      throw error
    }
  }

  private func didFail() async throws {
    guard try await space.add(1, to: "failures", expiration: .time(window)) >= limit else { return }
    var open = TransactionRequest()
    open.put("rest", 1, expiration: .time(cooldown))
    open.put("tripped", 1)
    try await space.perform(open)
  }
}

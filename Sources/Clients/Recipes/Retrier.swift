public import RoostClient

/// A policy for retrying transient failures with exponential backoff and jitter.
///
///     let order = try await Retrier().run { try await cluster.add(1, to: "orders") }
///
/// The client already retries each request until its timeout. Use a policy to keep trying after
/// that.
///
/// **Guarantee:** By default, an operation is retried only if the error is transient and the
/// request is known to have had no effect. Any other error is rethrown immediately.
public struct Retrier: Sendable {
  private let attempts: Int
  private let initialBackoff: Duration
  private let maxBackoff: Duration
  private let shouldRetry: @Sendable (any Error) -> Bool

  /// Creates a policy.
  ///
  /// - Parameters:
  ///   - attempts: The maximum number of attempts, including the first.
  ///   - initialBackoff: The maximum delay before the first retry, which doubles with each one.
  ///   - maxBackoff: The upper bound on the delay between attempts.
  ///   - shouldRetry: A predicate that returns whether to retry after an error. The default accepts
  ///     transient errors from requests that had no effect.
  public init(
    attempts: Int = 5,
    initialBackoff: Duration = .milliseconds(100),
    maxBackoff: Duration = .seconds(10),
    shouldRetry: @escaping @Sendable (any Error) -> Bool = { error in
      guard let error = error as? RoostError else { return false }
      return error.isTransient && !error.mayHaveHappened
    }
  ) {
    self.attempts = attempts
    self.initialBackoff = initialBackoff
    self.maxBackoff = maxBackoff
    self.shouldRetry = shouldRetry
  }

  /// Runs `body` until it succeeds, throws a non-retryable error, or runs out of attempts.
  ///
  /// - Parameter body: The operation to attempt.
  /// - Returns: The result of the successful attempt.
  /// - Throws: The error from the last attempt, or `CancellationError` if the task is cancelled
  ///   between attempts.
  public func run<Value>(_ body: () async throws -> Value) async throws -> Value {
    var backoff = min(initialBackoff, maxBackoff)
    for _ in 1..<max(attempts, 1) {
      do { return try await body() } catch  where shouldRetry(error) {
        try await ClientClock.current.sleep(for: backoff * Double.random(in: 0.5...1))
        backoff = min(backoff * 2, maxBackoff)
      }
    }
    return try await body()
  }
}

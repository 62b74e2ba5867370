public import RoostClient

/// A sliding-window rate limiter shared by many processes.
///
/// **Guarantee:** At most `limit` calls are admitted in any sliding window, measured in cluster
/// time.
public struct SlidingWindow: Sendable {
  private let space: Namespace
  private let limit: Int
  private let window: Duration

  /// Creates a handle to the named rate limiter.
  ///
  /// - Parameters:
  ///   - name: The name of the rate limiter.
  ///   - limit: The maximum number of callers admitted per window.
  ///   - window: The length of the window. Values below 100 ms are treated as 100 ms.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, limit: Int, per window: Duration, in space: some Keyspace) {
    self.space = space.namespace(.recipe("sliding-window", name))
    self.limit = limit
    self.window = max(window, .milliseconds(100))
  }

  /// Tries to admit the caller without waiting.
  ///
  /// - Returns: Whether the caller was admitted and counted toward the limit.
  /// - Throws: `RoostError` if the request fails.
  public func take() async throws -> Bool { try await attempt() == nil }

  /// Waits until the caller is admitted.
  ///
  /// Waiters are served in FIFO order, but a new caller that finds a free slot is admitted ahead of
  /// them. A waiter keeps waiting if its session expires.
  public func wait() async throws {
    try await space.waitInLine("next", isRepeatable: true) {
      try requirePositive(limit, "limit")
      return try await attempt()
    }
  }

  /// Records the admission as a key that expires when it leaves the window.
  private func attempt() async throws -> RetryTrigger? {
    let admissions = Keys.prefix("out/")
    var request = TransactionRequest()
    request.require(.count(admissions, .less, limit))
    request.put("out" / Key.unique(), true, expiration: .time(window))
    let result = try await space.perform(request)
    return result.succeeded ? nil : .removal(admissions, after: result.revision)
  }
}

/// A token-bucket rate limiter that allows bursts and is shared by many processes.
///
/// **Guarantee:** At most `capacity + t / interval` calls are admitted in any period `t` of cluster
/// time.
public struct TokenBucket: Sendable {
  private let space: Namespace
  private let capacity: Int
  private let interval: Duration

  /// Creates a handle to the named token bucket.
  ///
  /// - Parameters:
  ///   - name: The name of the bucket.
  ///   - capacity: The maximum number of tokens.
  ///   - interval: The time it takes to replenish one token.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, capacity: Int, interval: Duration, in space: some Keyspace) {
    self.space = space.namespace(.recipe("token-bucket", name))
    self.capacity = capacity
    // The cluster counts whole microseconds, and rounding down would exceed the rate.
    let microseconds = (max(interval, .zero) / .microseconds(1)).rounded(.up)
    self.interval = .microseconds(Int64(min(microseconds, 1e15)))
  }

  /// Tries to take a token without waiting.
  ///
  /// - Returns: Whether a token was taken.
  /// - Throws: `RoostError` if the request fails.
  public func take() async throws -> Bool { try await attempt() == nil }

  /// Waits for a token and takes it.
  ///
  /// Waiters are served in FIFO order, but a new caller that finds a token takes it ahead of them.
  /// A waiter keeps waiting if its session expires.
  public func wait() async throws {
    try await space.waitInLine("next", isRepeatable: true) {
      try requirePositive(capacity, "capacity")
      return try await attempt()
    }
  }

  /// Postpones the time at which the bucket is full again by one interval.
  private func attempt() async throws -> RetryTrigger? {
    // Limit the refill time to about a century, so that it can't overflow.
    let maxCapacity = Int(Duration.seconds(3_000_000_000) / max(interval, .microseconds(1)))
    let refillTime = interval * min(max(capacity, 0), maxCapacity)
    return try await space.reserve(interval, within: refillTime, on: "full").map { .delay($0) }
  }
}

public import RoostClient

/// A sliding-window rate limiter shared by many processes.
///
/// **Guarantee:** At most `limit` calls are admitted in any sliding window, measured in cluster
/// time.
public struct SlidingWindow: Sendable {
  private let permits: ExpiringPermits

  /// Creates a handle to the named rate limiter.
  ///
  /// - Parameters:
  ///   - name: The name of the rate limiter.
  ///   - limit: The maximum number of callers admitted per window.
  ///   - window: The length of the window. Values below 100 ms are treated as 100 ms.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, limit: Int, per window: Duration, in space: some Keyspace) {
    permits = ExpiringPermits(space: space.namespace(.recipe("sliding-window", name)), limit: limit)
    { _ in window
    }
  }

  /// Tries to admit the caller without waiting.
  ///
  /// - Returns: Whether the caller was admitted and counted toward the limit.
  /// - Throws: `ClientError` if the request fails.
  public func take() async throws -> Bool { try await permits.take() }

  /// Waits until the caller is admitted, serving waiters in FIFO order.
  public func wait() async throws { try await permits.wait() }
}

/// A token-bucket rate limiter that allows bursts and is shared by many processes.
///
/// **Guarantee:** At most `capacity + t / interval` calls are admitted in any period `t` of cluster
/// time.
public struct TokenBucket: Sendable {
  private let permits: ExpiringPermits

  /// Creates a handle to the named token bucket.
  ///
  /// A token takes at least 100 ms to be replenished, so the full refill time,
  /// `interval * capacity`, should be at least a few hundred milliseconds.
  ///
  /// - Parameters:
  ///   - name: The name of the bucket.
  ///   - capacity: The maximum number of tokens.
  ///   - interval: The time it takes to replenish one token.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, capacity: Int, interval: Duration, in space: some Keyspace) {
    // Tokens are replenished one per interval, so a token returns to the bucket only after all the
    // tokens that were taken before it.
    permits = ExpiringPermits(
      space: space.namespace(.recipe("token-bucket", name)),
      limit: capacity
    ) { usedCount in
      interval * (usedCount + 1)
    }
  }

  /// Tries to take a token without waiting.
  ///
  /// - Returns: Whether a token was taken.
  /// - Throws: `ClientError` if the request fails.
  public func take() async throws -> Bool { try await permits.take() }

  /// Waits for a token and takes it, serving waiters in FIFO order.
  public func wait() async throws { try await permits.wait() }
}

/// A fixed number of permits, where each permit in use is a key with a TTL.
private struct ExpiringPermits: Sendable {
  let space: Namespace
  let limit: Int
  /// Returns the TTL of a new permit, given the number already in use.
  let permitTTL: @Sendable (Int) -> Duration

  func take() async throws -> Bool {
    try await space.atomically { transaction in
      let usedCount = try await transaction.count(.prefix("out/"))
      guard usedCount < limit else { return false }
      transaction.put(
        "out" / Key.unique(),
        true,
        expiration: .time(max(permitTTL(usedCount), .milliseconds(100)))
      )
      return true
    }
  }

  func wait() async throws {
    if try await take() { return }
    // Only the lock holder watches for expirations, so a freed permit wakes just one waiter.
    try await space.withLock("next") { _ in
      var options = WatchOptions()
      options.withoutPuts = true
      let expirations = try await space.watch(.prefix("out/"), as: Bool.self, options: options)
      if try await take() { return }
      for try await _ in expirations {
        if try await take() { return }
      }
    }
  }
}

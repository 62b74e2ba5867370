public import RoostClient

/// Limits how often something happens in any stretch of time, for a whole fleet.
///
/// **Guarantee:** In any time as long as the window, on the cluster's clock, no more callers pass
/// than the limit.
public struct SlidingWindow: Sendable {
  private let gate: Gate

  /// The limit of that name: so many per window, which is 100 ms at least.
  public init(_ name: Key, limit: Int, per window: Duration, in space: some Keyspace) {
    gate = Gate(space: space.namespace(.recipe("sliding-window", name)), limit: limit) { _ in window
    }
  }

  /// Whether one more may pass now; it is counted if it may.
  public func take() async throws -> Bool { try await gate.take() }

  /// Waits until one more may pass; those who wait are served in order.
  public func wait() async throws { try await gate.wait() }
}

/// Limits a fleet to a steady rate, with room for bursts.
///
/// **Guarantee:** In any time t, on the cluster's clock, no more callers pass than the capacity
/// plus t divided by the interval.
public struct TokenBucket: Sendable {
  private let gate: Gate

  /// The bucket of that name: it holds so many tokens at most, and gets a new one each interval.
  ///
  /// The time in which it is filled anew, interval times capacity, should be some tenths of a second at least: a token takes 100 ms to come back, however
  /// short the interval is.
  public init(_ name: Key, capacity: Int, interval: Duration, in space: some Keyspace) {
    // Tokens come back one after the other: the last one that was taken waits for all that were taken before.
    gate = Gate(space: space.namespace(.recipe("token-bucket", name)), limit: capacity) { out in
      interval * (out + 1)
    }
  }

  /// Takes a token; false if there is none.
  public func take() async throws -> Bool { try await gate.take() }

  /// Waits for a token; those who wait are served in order.
  public func wait() async throws { try await gate.wait() }
}

/// Lets through so many at a time; each holds a place for a while, as a key that the cluster ends.
private struct Gate: Sendable {
  let space: Namespace
  let limit: Int
  /// How long a place is held, by how many others are.
  let hold: @Sendable (Int) -> Duration

  func take() async throws -> Bool {
    try await space.atomically { t in
      let out = try await t.count(.prefix("out/"))
      guard out < limit else { return false }
      t.put("out" / Key.unique(), true, expiration: .time(max(hold(out), .milliseconds(100))))
      return true
    }
  }

  func wait() async throws {
    if try await take() { return }
    // Of all who wait, one is woken by a place.
    try await space.withLock("next") { _ in
      var options = WatchOptions()
      options.withoutPuts = true
      let ends = try await space.watch(.prefix("out/"), as: Bool.self, options)
      if try await take() { return }
      for try await _ in ends {
        if try await take() { return }
      }
    }
  }
}

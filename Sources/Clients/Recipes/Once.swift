public import RoostClient

/// A value that is computed on first use and then shared by all clients.
///
/// **Guarantee:** All callers get the same value until it expires. Only one caller computes it at a
/// time. If that caller crashes or throws, the next one takes over, and late writes fenced by the
/// first caller's grant are rejected.
public struct Once<Value: Storable>: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// Creates a handle to the named value.
  ///
  /// - Parameters:
  ///   - name: The name of the value.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("once", name)
  }

  /// Returns the stored value, computing it first if necessary.
  ///
  /// - Parameters:
  ///   - expiration: The lifetime of a newly computed value.
  ///   - isolation: The actor on which `compute` runs, which defaults to the caller's.
  ///   - compute: A closure that computes the value.
  /// - Returns: The value computed by this or another caller.
  /// - Throws: Any error thrown by `compute`, or `ClientError` if a request fails.
  public func value(
    expiration: Expiration = .unbounded,
    isolation: isolated (any Actor)? = #isolation,
    _ compute: (Grant) async throws -> Value
  ) async throws -> Value {
    if let entry = try await space.get(key, as: Value.self) { return entry.value }
    return try await space.withLock(.exclusive(key), isolation: isolation) { grant in
      if let entry = try await space.get(key, as: Value.self) { return entry.value }
      let value = try await compute(grant)
      try await space.put(key, value, expiration: expiration, under: grant)
      return value
    }
  }
}

/// Coalesces concurrent requests for an expensive value into one computation.
///
/// **Guarantee:** Each caller gets a value whose computation finished after its call began. Only
/// one caller computes at a time. Later calls get a fresh value.
public struct SingleFlight<Value: Storable>: Sendable {
  private let space: Namespace

  /// Creates a handle to the named computation.
  ///
  /// - Parameters:
  ///   - name: The name of the computation.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("single-flight", name))
  }

  /// Waits for the computation in flight, or starts one if there is none.
  ///
  /// - Parameters:
  ///   - isolation: The actor on which `compute` runs, which defaults to the caller's.
  ///   - compute: A closure that computes the value.
  /// - Returns: The value computed by this or another caller.
  /// - Throws: Any error thrown by `compute`, or `ClientError` if a request fails.
  public func value(
    isolation: isolated (any Actor)? = #isolation,
    _ compute: () async throws -> Value
  ) async throws -> Value {
    let initialRevision = try await space.get("value", as: Value.self)?.modified ?? 0
    while true {
      let computedValue = try await space.withLockIfFree("making", isolation: isolation) { grant in
        let value = try await compute()
        // Keep the value long enough for the current waiters to read it.
        try await space.put("value", value, expiration: .time(.seconds(10)), under: grant)
        return value
      }
      if let computedValue { return computedValue }
      // A shared lock lets all waiters proceed together once the computation finishes.
      let entry = try await space.withLock(.shared("making"), isolation: isolation) { _ in
        try await space.get("value", as: Value.self)
      }
      if let entry, entry.modified > initialRevision { return entry.value }
      // The caller computing the value crashed or threw an error, so try again.
    }
  }
}

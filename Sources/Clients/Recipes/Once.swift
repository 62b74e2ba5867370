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
  ///   - compute: A closure that computes the value.
  /// - Returns: The value computed by this or another caller.
  /// - Throws: Any error thrown by `compute`, or `RoostError`. The code is `lockLost` if the
  ///   session is lost during the computation, and `unreadable` if the stored value can't be
  ///   decoded.
  public func value(
    expiration: Expiration = .unbounded,
    _ compute: (Grant) async throws -> Value
  ) async throws -> Value {
    if let entry = try await space.get(key, as: Value.self) { return entry.value }
    return try await space.withLock(.exclusive(key)) { grant in
      if let entry = try await space.get(key, as: Value.self) { return entry.value }
      let value = try await compute(grant)
      try await space.put(key, value, expiration: expiration, under: grant)
      return value
    }
  }

  /// Removes the stored value, so that the next caller computes it again.
  ///
  /// - Throws: `RoostError` if the request fails.
  public func reset() async throws { try await space.remove(key) }
}

/// Coalesces concurrent requests for an expensive value into one computation.
///
/// **Guarantee:** Each caller gets a value that was stored after its call began, although the
/// computation may have finished just before. Only one caller computes at a time. If that caller
/// crashes or throws, the next one takes over.
///
/// The latest value is stored for 10 seconds, so that the waiting callers can read it.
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
  /// - Parameter compute: A closure that computes the value.
  /// - Returns: The value computed by this or another caller.
  /// - Throws: Any error thrown by `compute`, or `RoostError` if a request fails.
  public func value(_ compute: () async throws -> Value) async throws -> Value {
    let initial = try await space.get("value", as: [UInt8].self)?.modified ?? 0
    let computed = try await space.withLockIfFree("making") { grant in
      try await store(try await compute(), under: grant)
    }
    if let computed { return computed }
    // A shared lock lets all waiters proceed together once the computation finishes.
    let shared: Value? = try await space.withLock(.shared("making")) { _ in
      try await storedValue(newerThan: initial)
    }
    if let shared { return shared }
    // The computation failed. Queue for the next turn instead of racing the other waiters.
    return try await space.withLock("making") { grant in
      if let value = try await storedValue(newerThan: initial) { return value }
      return try await store(try await compute(), under: grant)
    }
  }

  private func storedValue(newerThan revision: StoreRevision) async throws -> Value? {
    guard let entry = try await space.get("value", as: [UInt8].self), entry.modified > revision
    else { return nil }
    return .some(try entry.decoded(as: Value.self).value)
  }

  private func store(_ value: Value, under grant: Grant) async throws -> Value {
    try await space.put("value", value, expiration: .time(.seconds(10)), under: grant)
    return value
  }
}

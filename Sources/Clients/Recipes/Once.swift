public import RoostClient

/// Makes a value the first time that it is wanted, and then gives it to everybody.
///
/// **Guarantee:** All callers get the same value, for as long as it lives. One caller at a time
/// makes it. If that caller dies or throws, the next one makes the value, and late writes of the
/// first one that name its grant are refused.
public struct Once<Value: Storable>: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// Creates a handle to the value with the given name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("once", name)
  }

  /// The value, which is made if there is none.
  ///
  /// - Parameters:
  ///   - expiration: How long the value lives before it is made anew.
  ///   - isolation: The caller's actor, on which `make` runs.
  ///   - make: Makes the value.
  /// - Returns: The value, whoever made it.
  /// - Throws: What `make` threw, or `ClientError`.
  public func value(
    expiration: Expiration = .unbounded,
    isolation: isolated (any Actor)? = #isolation,
    _ make: @escaping (Grant) async throws -> Value
  ) async throws -> Value {
    if let found = try await space.get(key, as: Value.self) { return found.value }
    return try await space.withLock(.exclusive(key), isolation: isolation) { grant in
      if let found = try await space.get(key, as: Value.self) { return found.value }
      let value = try await make(grant)
      try await space.put(key, value, expiration: expiration, under: grant)
      return value
    }
  }
}

/// Lets one caller make a costly value for all that ask at the same time.
///
/// **Guarantee:** Each caller gets a value that was finished after its call began. One caller at
/// a time makes it. Later calls get a fresh value.
public struct SingleFlight<Value: Storable>: Sendable {
  private let space: Namespace

  /// The flights of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("single-flight", name))
  }

  /// The value that is being made, or one that this call makes.
  public func value(
    isolation: isolated (any Actor)? = #isolation,
    _ make: @escaping () async throws -> Value
  ) async throws -> Value {
    let old = try await space.get("value", as: Value.self)?.modified ?? 0
    while true {
      let made = try await space.withLockIfFree("making", isolation: isolation) { grant in
        let value = try await make()
        // Long enough for all who wait for it now.
        try await space.put("value", value, expiration: .time(.seconds(10)), under: grant)
        return value
      }
      if let made { return made }
      // All who wait are let in together as soon as it is made.
      let found = try await space.withLock(.shared("making"), isolation: isolation) { _ in
        try await space.get("value", as: Value.self)
      }
      if let found, found.modified > old { return found.value }
      // Whoever made it has died or failed.
    }
  }
}

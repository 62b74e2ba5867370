public import RoostClient

/// An integer counter shared by many clients.
///
/// **Guarantee:** Each change is applied exactly once, even if the client has to resend it.
/// Concurrent changes don't overwrite each other.
public struct SharedCounter: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// Creates a handle to the named counter.
  ///
  /// - Parameters:
  ///   - name: The name of the counter.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("shared-counter", name)
  }

  /// Atomically adds to the counter.
  ///
  /// - Parameter amount: The amount to add, which may be negative.
  /// - Returns: The new value.
  /// - Throws: `RoostError` if the request fails.
  @discardableResult
  public func add(_ amount: Int = 1) async throws -> Int { try await space.add(amount, to: key) }

  /// Returns the current value, or 0 if the counter has never been set.
  public func value() async throws -> Int { try await space.get(key, as: Int.self)?.value ?? 0 }

  /// Atomically sets the counter if it has the expected value.
  ///
  /// - Parameters:
  ///   - expected: The value that the counter must have.
  ///   - newValue: The value to store.
  /// - Returns: Whether the counter was updated.
  /// - Throws: `RoostError` if the request fails.
  public func change(from expected: Int, to newValue: Int) async throws -> Bool {
    try await space.atomically { transaction in
      guard try await transaction.get(key, as: Int.self) ?? 0 == expected else { return false }
      transaction.put(key, newValue, expiration: .kept)
      return true
    }
  }
}

/// A dictionary shared by many clients.
///
/// **Guarantee:** Each operation takes effect atomically and exactly once. `update` never loses
/// another client's concurrent change.
public struct SharedMap<Value: Storable>: Sendable {
  private let space: Namespace

  /// Creates a handle to the named map.
  ///
  /// - Parameters:
  ///   - name: The name of the map.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("shared-map", name))
  }

  /// Returns the value for `key`, or `nil` if the key doesn't exist.
  public func get(_ key: Key) async throws -> Value? {
    try await space.get(key, as: Value.self)?.value
  }

  /// Stores `value` for `key`, replacing any existing value.
  public func set(_ key: Key, to value: Value) async throws { try await space.put(key, value) }

  /// Removes a key.
  ///
  /// - Parameter key: The key to remove.
  /// - Returns: Whether the key existed.
  /// - Throws: `RoostError` if the request fails.
  @discardableResult
  public func remove(_ key: Key) async throws -> Bool { try await space.remove(key) }

  /// Atomically reads and modifies the value for a key.
  ///
  ///     try await stock.update("apples") { $0 = ($0 ?? 0) - 1 }
  ///
  /// - Parameters:
  ///   - key: The key to update.
  ///   - change: A closure that modifies the value, which is `nil` if the key doesn't exist.
  ///     Setting the value to `nil` removes the key. The closure may run more than once.
  /// - Returns: The result of `change`.
  /// - Throws: Any error thrown by `change`, or `RoostError` if a request fails.
  @discardableResult
  public func update<Result>(
    _ key: Key,
    _ change: (inout Value?) throws -> Result
  ) async throws -> Result {
    try await space.atomically { transaction in
      var value = try await transaction.get(key, as: Value.self)
      let result = try change(&value)
      if let value {
        transaction.put(key, value, expiration: .kept)
      } else {
        transaction.remove(key)
      }
      return result
    }
  }

  /// Returns the number of keys in the map.
  public func count() async throws -> Int { try await space.count() }

  /// A consistent snapshot of all entries, in key order.
  public var entries: Entries<Value> { space.entries(as: Value.self) }

  /// Returns a local copy of the map that is updated automatically.
  public func mirror() async throws -> KeyMirror<Value> { try await space.mirror(as: Value.self) }
}

public import RoostClient

/// Keeps a number that many clients change.
///
/// **Guarantee:** Each change counts once, however often the client had to send it. Changes do
/// not disturb each other.
public struct SharedCounter: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// Creates a handle to the counter with the given name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("shared-counter", name)
  }

  /// Adds to the number, and answers the sum.
  @discardableResult
  public func add(_ number: Int = 1) async throws -> Int { try await space.add(number, to: key) }

  /// The number now.
  public func value() async throws -> Int { try await space.get(key)?.value ?? 0 }

  /// Sets the number if it is another one now; answers whether it was.
  public func change(from old: Int, to new: Int) async throws -> Bool {
    try await space.atomically { t in
      guard try await t.get(key) ?? 0 == old else { return false }
      t.put(key, new, expiration: .kept)
      return true
    }
  }
}

/// Keeps a dictionary that many clients change.
///
/// **Guarantee:** Each call takes effect once and at one moment. `update` loses no change that
/// another client makes meanwhile.
public struct SharedMap<Value: Storable>: Sendable {
  private let space: Namespace

  /// The map of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("shared-map", name))
  }

  /// The value of a key.
  public func get(_ key: Key) async throws -> Value? { try await space.get(key)?.value }

  /// Gives a key a value.
  public func set(_ key: Key, to value: Value) async throws { try await space.put(key, value) }

  /// Removes a key; answers whether it was there.
  @discardableResult
  public func remove(_ key: Key) async throws -> Bool { try await space.remove(key) }

  /// Changes a value where it is.
  ///
  /// Nil before means that there is no value, and nil afterwards removes it. `change` may run more than once.
  ///
  ///     try await stock.update("apples") { $0 = ($0 ?? 0) - 1 }
  @discardableResult
  public func update<Result>(
    _ key: Key,
    _ change: (inout Value?) throws -> Result
  ) async throws -> Result {
    try await space.atomically { t in
      var value = try await t.get(key, as: Value.self)
      let result = try change(&value)
      if let value { t.put(key, value, expiration: .kept) } else { t.remove(key) }
      return result
    }
  }

  /// How many keys there are.
  public func count() async throws -> Int { try await space.count() }

  /// All keys with their values, in order, as they are at one moment.
  public var entries: Entries<Value> { space.entries() }

  /// A copy that follows every change.
  public func mirror() async throws -> Mirror<Value> { try await space.mirror() }
}

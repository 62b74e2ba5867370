public import RoostClient

/// Repeats what may succeed later, with growing and random pauses.
///
///     let order = try await RetryPolicy().run { try await cluster.add(1, to: "orders") }
///
/// The client itself tries for as long as a call's timeout. This goes on behind that.
///
/// **Guarantee:** By default it repeats a call only if the error says that nothing happened. Any
/// other error ends it.
public struct RetryPolicy: Sendable {
  /// How often it is tried in all.
  public var attempts = 5
  /// The longest pause behind the first attempt; each further one may be twice as long.
  public var initialBackoff = Duration.milliseconds(100)
  /// The longest pause of all.
  public var maxBackoff = Duration.seconds(10)
  /// Whether it is tried again after an error.
  public var shouldRetry: @Sendable (any Error) -> Bool = { error in
    guard let error = error as? ClientError else { return false }
    return error.isTransient && !error.mayHaveHappened
  }

  /// Five attempts.
  public init() {}

  /// Runs `body` until it succeeds, throws what is not worth another attempt, or was tried often enough.
  public func run<Value>(_ body: () async throws -> Value) async throws -> Value {
    var pause = initialBackoff
    for _ in 1..<max(attempts, 1) {
      do { return try await body() } catch  where shouldRetry(error) {
        try await Task.sleep(for: pause * Double.random(in: 0.5...1))
        pause = min(pause * 2, maxBackoff)
      }
    }
    return try await body()
  }
}

extension Keyspace {
  /// Reads a key, and falls back to an older value when the cluster has no leader.
  ///
  /// **Guarantee:** The answer is the newest state, with an age of zero, if it comes in time. Otherwise it
  /// is the state of a member that heard a leader within the given age, and the answer says how old it is.
  ///
  /// - Parameters:
  ///   - key: The key.
  ///   - type: What the value is read as.
  ///   - timeout: How long the newest state is waited for.
  ///   - age: How old another answer may be.
  /// - Returns: The key with its value, and the age of the answer.
  /// - Throws: `ClientError` if no member has a state that is new enough.
  public func getNewest<Value: Storable>(
    _ key: Key,
    as type: Value.Type = Value.self,
    timeout: Duration = .seconds(1),
    orWithin age: Duration
  ) async throws -> (entry: Entry<Value>?, age: Duration) {
    let space = self
    let newest = Task { try await space.get(key, as: type) }
    let alarm = Task {
      try await Task.sleep(for: timeout)
      newest.cancel()
    }
    defer { alarm.cancel() }
    do {
      let found = try await withTaskCancellationHandler {
        try await newest.value
      } onCancel: {
        newest.cancel()
      }
      return (found, .zero)
    } catch {
      try Task.checkCancellation()
      if let error = error as? ClientError, !error.isTransient { throw error }
      let read = try await space.getLocal(key, as: type, within: age)
      return (read.entry, read.age ?? age)
    }
  }
}

public import RoostClient

/// A latch that releases its waiters after being counted down a given number of times.
///
/// **Guarantee:** Each decrement is applied exactly once, even if the client has to resend it. All
/// waiters resume when the count reaches zero, and none before.
public struct CountDownLatch: Sendable {
  private let space: any Keyspace
  private let key: Key
  /// The initial count.
  public let count: Int

  /// Creates a handle to the named latch.
  ///
  /// - Parameters:
  ///   - name: The name of the latch.
  ///   - count: The initial count, which must be the same for all clients.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, count: Int, in space: some Keyspace) {
    self.space = space
    key = .recipe("count-down-latch", name)
    self.count = count
  }

  /// Decrements the count.
  ///
  /// - Returns: The remaining count, which is never negative.
  /// - Throws: `ClientError` if the request fails.
  @discardableResult
  public func countDown() async throws -> Int {
    // The key stores the number of decrements, so the latch needs no initialization.
    max(0, count - (try await space.add(1, to: key)))
  }

  /// Waits until the count reaches zero.
  public func wait() async throws {
    for try await decrements in space.values(of: key, as: Int.self) {
      if decrements?.value ?? 0 >= count { return }
    }
  }

  /// Restores the initial count for future waiters.
  public func reset() async throws { try await space.remove(key) }
}

/// A wait group that tracks running work across processes.
///
/// **Guarantee:** `wait` doesn't return while work that started before the call is still running. A
/// crashed client's work counts as finished when its session expires.
public struct WaitGroup: Sendable {
  private let space: Namespace

  /// Creates a handle to the named wait group.
  ///
  /// - Parameters:
  ///   - name: The name of the wait group.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("wait-group", name))
  }

  /// Runs `work` as part of the group, blocking waiters until it finishes.
  ///
  /// - Parameter work: The closure to run.
  /// - Returns: The result of `work`.
  /// - Throws: Any error thrown by `work`, or `ClientError` if a request fails.
  public func run<Result>(_ work: () async throws -> Result) async throws -> Result {
    let member = Key.unique()
    return try await space.withKeyCleanup(member) {
      try await withoutCancellation { _ = try await space.put(member, true, expiration: .client) }
      return try await work()
    }
  }

  /// Waits until no work is running in the group.
  public func wait() async throws {
    let members = try await space.mirror(as: Bool.self)
    try await members.wait { $0.count == 0 }
  }
}

/// A barrier that blocks callers while it is closed.
///
/// **Guarantee:** No caller passes after `close` returns and before `open` is called. A barrier
/// closed with the `.client` expiration opens when that client's session ends.
public struct Barrier: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// Creates a handle to the named barrier, which is initially open.
  ///
  /// - Parameters:
  ///   - name: The name of the barrier.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("barrier", name)
  }

  /// Closes the barrier.
  ///
  /// - Parameter expiration: The condition under which the barrier reopens automatically.
  /// - Throws: `ClientError` if the request fails.
  public func close(expiration: Expiration = .unbounded) async throws {
    try await space.put(key, true, expiration: expiration)
  }

  /// Opens the barrier and releases all waiters.
  public func open() async throws { try await space.remove(key) }

  /// Waits until the barrier is open.
  public func pass() async throws {
    for try await marker in space.values(of: key, as: Bool.self) where marker == nil { return }
  }
}

/// A reusable barrier that releases a fixed number of parties together.
///
/// **Guarantee:** No party continues until all parties are waiting at the same time. A party that
/// is cancelled while waiting no longer counts, so the others wait for a replacement. A crashed
/// party counts until its session expires.
public struct CyclicBarrier: Sendable {
  private let rendezvous: Rendezvous

  /// Creates a handle to the named barrier.
  ///
  /// - Parameters:
  ///   - name: The name of the barrier.
  ///   - parties: The number of parties, which must be the same for all clients.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, parties: Int, in space: some Keyspace) {
    rendezvous = Rendezvous(
      space: space.namespace(.recipe("cyclic-barrier", name)),
      parties: parties
    )
  }

  /// Waits until all parties have arrived at the barrier.
  public func arrive() async throws {
    let participant = try await rendezvous.enter()
    try await rendezvous.space.withKeyCleanup(participant.key) {}
  }
}

/// A barrier that makes a fixed number of parties start and finish together.
///
/// **Guarantee:** No closure runs until all parties have arrived, and no call returns until all
/// closures have finished. A crashed client's closure counts as finished when its session expires.
public struct DoubleBarrier: Sendable {
  private let rendezvous: Rendezvous

  /// Creates a handle to the named barrier.
  ///
  /// - Parameters:
  ///   - name: The name of the barrier.
  ///   - parties: The number of parties, which must be the same for all clients.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, parties: Int, in space: some Keyspace) {
    rendezvous = Rendezvous(
      space: space.namespace(.recipe("double-barrier", name)),
      parties: parties
    )
  }

  /// Waits for all parties to arrive, runs `body`, and waits for all parties to finish.
  ///
  /// - Parameter body: The closure to run.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, or `ClientError` if a request fails.
  public func run<Result>(_ body: () async throws -> Result) async throws -> Result {
    let participant = try await rendezvous.enter()
    let result = try await rendezvous.space.withKeyCleanup(participant.key, after: body)
    let others = try await rendezvous.space.mirror(participant.peers, as: Bool.self)
    try await others.wait { $0.count == 0 }
    return result
  }
}

/// Groups arriving parties into rounds of a fixed size.
///
/// Each party registers in the current round. The party that fills the round increments the round
/// number in the same transaction.
struct Rendezvous: Sendable {
  struct Participant: Sendable {
    let round: Int
    let key: Key

    init(_ name: Key, round: Int) {
      self.round = round
      key = "seats" / round / name
    }

    /// The keys of all participants in the same round.
    var peers: Keys { .prefix("seats" / round / "") }
  }

  let space: Namespace
  let parties: Int

  /// Registers in the current round and waits until it is full.
  func enter() async throws -> Participant {
    let participant = try await withoutCancellation { try await register() }
    do {
      for try await round in space.values(of: "round", as: Int.self) {
        if round?.value ?? 0 > participant.round { break }
      }
      return participant
    } catch {
      // Withdraw from the round. If it has just filled, the other parties have already counted this
      // participant and will continue without it.
      _ = try? await withoutCancellation { try await space.remove(participant.key) }
      throw error
    }
  }

  private func register() async throws -> Participant {
    let name = Key.unique()
    var participant = Participant(name, round: 0)
    do {
      try await space.atomically { transaction in
        participant = Participant(
          name,
          round: try await transaction.get("round", as: Int.self) ?? 0
        )
        let count = try await transaction.count(participant.peers) + 1
        transaction.put(participant.key, true, expiration: .client)
        if count >= parties { transaction.put("round", participant.round + 1) }
      }
      return participant
    } catch {
      // The registration may have committed. If this removal fails too, the key expires with the
      // session.
      _ = try? await space.remove(participant.key)
      throw error
    }
  }
}

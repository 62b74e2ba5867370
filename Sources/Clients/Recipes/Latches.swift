public import RoostClient

/// Releases its waiters once something has happened so many times.
///
/// **Guarantee:** Each count counts once, however often the client had to send it. No waiter
/// returns before the last count, and every waiter returns after it.
public struct CountDownLatch: Sendable {
  private let space: any Keyspace
  private let key: Key
  /// How many counts there are at first.
  public let count: Int

  /// The latch of that name; everybody names the same count.
  public init(_ name: Key, count: Int, in space: some Keyspace) {
    self.space = space
    key = .recipe("count-down-latch", name)
    self.count = count
  }

  /// Counts down by one, and answers how many are left.
  @discardableResult
  public func countDown() async throws -> Int {
    // What is kept is how often it was counted, so that nobody has to set the latch up.
    max(0, count - (try await space.add(1, to: key)))
  }

  /// Waits for the last count.
  public func wait() async throws {
    for try await counted in space.values(of: key, as: Int.self) {
      if counted?.value ?? 0 >= count { return }
    }
  }

  /// Begins anew, for those who wait from now on.
  public func reset() async throws { try await space.remove(key) }
}

/// Waits until all work that was begun is done, in whatever process.
///
/// **Guarantee:** No waiter returns while work is under way that had begun before. The work of a
/// dead client counts as done when its session ends.
public struct WaitGroup: Sendable {
  private let space: Namespace

  /// The group of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("wait-group", name))
  }

  /// Runs `work`, and lets nobody go before it has ended.
  public func run<Result>(_ work: () async throws -> Result) async throws -> Result {
    let member = Key.unique()
    return try await space.withKeyCleanup(member) {
      try await withoutCancellation { _ = try await space.put(member, true, expiration: .client) }
      return try await work()
    }
  }

  /// Waits until no work is under way.
  public func wait() async throws {
    let members = try await space.mirror(as: Bool.self)
    try await members.wait { $0.count == 0 }
  }
}

/// Stops callers while it is closed, and lets them pass while it is open.
///
/// **Guarantee:** No caller passes between the end of `close` and the beginning of `open`. A
/// barrier that is closed with the life `client` opens when that client dies.
public struct Barrier: Sendable {
  private let space: any Keyspace
  private let key: Key

  /// The barrier of that name, which is open until somebody closes it.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    key = .recipe("barrier", name)
  }

  /// Closes the gate.
  public func close(expiration: Expiration = .unbounded) async throws {
    try await space.put(key, true, expiration: expiration)
  }

  /// Opens the gate, and lets go who waits at it.
  public func open() async throws { try await space.remove(key) }

  /// Passes the gate, as soon as it is open.
  public func pass() async throws {
    for try await closed in space.values(of: key, as: Bool.self) where closed == nil { return }
  }
}

/// Lets a number of parties continue together, round after round.
///
/// **Guarantee:** No party continues before the full number waits at the same moment. A party
/// that is cancelled while it waits has not arrived, and the others wait for another one. A party
/// that dies is counted until its session ends.
public struct CyclicBarrier: Sendable {
  private let rendezvous: Rendezvous

  /// The barrier of that name; everybody names the same number of parties.
  public init(_ name: Key, parties: Int, in space: some Keyspace) {
    rendezvous = Rendezvous(
      space: space.namespace(.recipe("cyclic-barrier", name)),
      parties: parties
    )
  }

  /// Arrives, and waits for the others.
  public func arrive() async throws {
    let seat = try await rendezvous.enter()
    try await rendezvous.space.withKeyCleanup(seat.key) {}
  }
}

/// Lets a number of parties begin together and end together.
///
/// **Guarantee:** No body runs before all parties have arrived, and no call returns before all
/// bodies have ended. The body of a dead client counts as ended when its session ends.
public struct DoubleBarrier: Sendable {
  private let rendezvous: Rendezvous

  /// The barrier of that name; everybody names the same number of parties.
  public init(_ name: Key, parties: Int, in space: some Keyspace) {
    rendezvous = Rendezvous(
      space: space.namespace(.recipe("double-barrier", name)),
      parties: parties
    )
  }

  /// Runs `body` when all have come, and returns when all are done.
  public func run<Result>(_ body: () async throws -> Result) async throws -> Result {
    let seat = try await rendezvous.enter()
    let result = try await rendezvous.space.withKeyCleanup(seat.key, after: body)
    let others = try await rendezvous.space.mirror(seat.peers, as: Bool.self)
    try await others.wait { $0.count == 0 }
    return result
  }
}

/// Rounds of so many parties each.
///
/// Who comes takes a seat in the present round. Who takes the last one begins the next round, in the same transaction.
struct Rendezvous: Sendable {
  struct Participant: Sendable {
    let round: Int
    let key: Key

    init(_ name: Key, round: Int) {
      self.round = round
      key = "seats" / round / name
    }

    /// The seats of its round.
    var peers: Keys { .prefix("seats" / round / "") }
  }

  let space: Namespace
  let parties: Int

  /// Takes a seat, and waits until the round is full.
  func enter() async throws -> Participant {
    let seat = try await withoutCancellation { try await register() }
    do {
      for try await round in space.values(of: "round", as: Int.self) {
        if round?.value ?? 0 > seat.round { break }
      }
      return seat
    } catch {
      // If the round has just begun, the others have counted on this one and do not notice.
      _ = try? await withoutCancellation { try await space.remove(seat.key) }
      throw error
    }
  }

  private func register() async throws -> Participant {
    let name = Key.unique()
    var seat = Participant(name, round: 0)
    do {
      try await space.atomically { t in
        seat = Participant(name, round: try await t.get("round", as: Int.self) ?? 0)
        let count = try await t.count(seat.peers) + 1
        t.put(seat.key, true, expiration: .client)
        if count >= parties { t.put("round", seat.round + 1) }
      }
      return seat
    } catch {
      // Whether the seat was taken may be unknown; it goes with the client at the latest.
      _ = try? await space.remove(seat.key)
      throw error
    }
  }
}

public import RoostClient

/// A reusable barrier that releases a fixed number of parties together.
///
/// **Guarantee:** No party continues until all parties are waiting at the same time. A party that
/// is cancelled while waiting no longer counts, so the others wait for a replacement. A crashed
/// party counts until its session expires. A live party whose session expires arrives again.
public struct CyclicBarrier: Sendable {
  private let rendezvous: Rendezvous

  /// Creates a handle to the named barrier.
  ///
  /// - Parameters:
  ///   - name: The name of the barrier.
  ///   - parties: The number of parties, from 1 to 4,096, which must be the same for all clients.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, parties: Int, in space: some Keyspace) {
    let space = space.namespace(.recipe("cyclic-barrier", name))
    rendezvous = Rendezvous(space: space, parties: parties, tracksMembers: false)
  }

  /// Waits until all parties have arrived at the barrier.
  public func arrive() async throws {
    await rendezvous.space.releaseEventually(try await rendezvous.enter().grant)
  }
}

/// A barrier that makes a fixed number of parties start and finish together.
///
/// **Guarantee:** No closure runs until all parties have arrived, and no call returns until all
/// closures have finished. A crashed client's closure counts as finished when its session expires.
/// A closure whose client can't renew its session is cancelled before that.
public struct DoubleBarrier: Sendable {
  private let rendezvous: Rendezvous

  /// Creates a handle to the named barrier.
  ///
  /// - Parameters:
  ///   - name: The name of the barrier.
  ///   - parties: The number of parties, from 1 to 4,096, which must be the same for all clients.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, parties: Int, in space: some Keyspace) {
    let space = space.namespace(.recipe("double-barrier", name))
    rendezvous = Rendezvous(space: space, parties: parties, tracksMembers: true)
  }

  /// Waits for all parties to arrive, runs `body`, and waits for all parties to finish.
  ///
  /// - Parameter body: The closure to run.
  /// - Returns: The result of `body`.
  /// - Throws: Any error thrown by `body`, without waiting for the other parties, or `RoostError`.
  ///   The code `lockLost` means that `body` was cancelled or skipped because the session couldn't
  ///   be renewed.
  public func run<Result>(_ body: () async throws -> Result) async throws -> Result {
    let space = rendezvous.space
    let (grant, members) = try await rendezvous.enter()
    let (result, interruption) = await space.runHolding(grant, body)
    await space.releaseEventually(grant)
    if let interruption { throw interruption }
    let value = try result.get()
    try await rendezvous.waitForDeparture(of: members)
    return value
  }
}

/// Groups arriving parties into rounds of a fixed size.
///
/// A party waits for the removal of its key under `seats/`. The party that fills the round removes
/// all seats and writes the key `open` in one revision, which distinguishes that removal from the
/// expiry of a session. Each party holds a lock of its own, whose release deletes its keys.
struct Rendezvous: Sendable {
  /// The limit on the number of parties, whose seats must be removed in one transaction.
  static let maxParties = 4096

  let space: Namespace
  let parties: Int
  /// Whether each party also has a key under `members/` until it releases its grant.
  let tracksMembers: Bool

  /// Waits for a full round, and returns the caller's grant and, if tracked, the round's members.
  func enter() async throws -> (grant: Grant, members: Set<Key>) {
    guard (1...Self.maxParties).contains(parties) else {
      throw RoostError(.invalid, "expected 1 to \(Self.maxParties) parties, got \(parties)")
    }
    var party = Key.unique()
    var grant = try await space.acquire(.exclusive(party))
    while true {
      let members = try await space.releasingOnError(grant) { try await wait(as: party, grant) }
      if let members { return (grant, members) }
      await space.releaseEventually(grant)
      party = .unique()
      grant = try await space.retrying(while: \.isOutage) {
        try await space.acquire(.exclusive(party))
      }
    }
  }

  /// Takes a seat and waits for the round to fill, returning `nil` if the session expires first.
  private func wait(as party: Key, _ grant: Grant) async throws -> Set<Key>? {
    guard await space.validityDeadline(grant) != nil else { return nil }
    let arrival: TransactionResult
    do {
      arrival = try await space.withoutCancellation {
        try await space.perform(request(for: party, grant))
      }
    } catch let error as RoostError where error.code == .fenced {
      return nil
    }
    if arrival.succeeded { return try await members(at: arrival.revision, last: party) }
    let revision = try await removal(of: "seats" / party, after: arrival.revision)
    let opening = try await space.retrying(while: \.isOutage) {
      try await space.get("open", as: [UInt8].self, at: revision)
    }
    guard let opening, opening.modified == revision else { return nil }
    return try await members(at: revision, last: Key(bytes: opening.value))
  }

  private func request(for party: Key, _ grant: Grant) -> TransactionRequest {
    var request = TransactionRequest()
    request.require(.count(.prefix("seats/"), .greaterOrEqual, parties - 1))
    request.removeAll(.prefix("seats/"))
    request.put("open", party.bytes, expiration: .grant(grant))
    if tracksMembers { request.put("members" / party, true, expiration: .grant(grant)) }
    request.otherwise { request in
      request.put("seats" / party, true, expiration: .grant(grant))
      if tracksMembers { request.put("members" / party, true, expiration: .grant(grant)) }
    }
    return request
  }

  /// Waits until a seat is removed, and returns the revision of the removal.
  private func removal(of seat: Key, after arrival: StoreRevision) async throws -> StoreRevision {
    var revision = arrival
    while true {
      if let removal = try await space.nextRemoval(of: .key(seat), after: revision) {
        return removal
      }
      let page = try await space.retrying(while: \.isOutage) {
        try await space.listWithRevision(.key(seat))
      }
      guard !page.values.isEmpty else {
        let message = "cannot tell whether the barrier opened, because the history was compacted"
        throw RoostError(.compacted, message)
      }
      revision = page.revision
    }
  }

  /// Returns the parties of the round that `last` filled at `revision`, if they are tracked.
  private func members(at revision: StoreRevision, last: Key) async throws -> Set<Key> {
    guard tracksMembers, parties > 1 else { return [] }
    let seats = try await space.retrying(while: \.isOutage) {
      try await space.namespace("seats").entries(as: Bool.self, at: revision - 1).all()
    }
    return Set(seats.map(\.key) + [last])
  }

  /// Waits until none of the given parties holds its grant.
  func waitForDeparture(of parties: Set<Key>) async throws {
    let members = space.namespace("members")
    try await members.restartingAfterHistoryLoss {
      let page = try await members.retrying(while: \.isOutage) {
        try await members.listWithRevision(.all)
      }
      var remaining = parties.intersection(
        page.values.compactMap { $0.key.dropping(members.prefix) }
      )
      guard !remaining.isEmpty else { return }
      let options = WatchOptions(withoutPuts: true)
      let removals = try await members.watch(as: Bool.self, after: page.revision, options: options)
      for try await removal in removals {
        remaining.remove(removal.key)
        if remaining.isEmpty { return }
      }
    }
  }
}

public import RoostClient

/// A registry of live group members and their metadata.
///
///     let workers = MembershipGroup<String>("workers", in: cluster)
///     try await workers.join("worker-7", as: "10.0.0.7:80") { try await serve() }
///
/// **Guarantee:** A member is listed while its closure runs, and is removed when the closure ends
/// or is cancelled. If a live member's session expires, it disappears and rejoins as soon as the
/// cluster is reachable. If it can't rejoin, because another client has taken its name or its own
/// client is closed, its closure is cancelled. A crashed member is removed when its session
/// expires.
public struct MembershipGroup<Member: Storable>: Sendable {
  /// An error indicating that another member has the same name.
  public struct NameInUse: Error, Hashable {
    /// The conflicting name.
    public let name: Key
  }

  private let space: Namespace

  /// Creates a handle to the named group.
  ///
  /// - Parameters:
  ///   - name: The name of the group.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("group", name))
  }

  /// Returns an automatically updated local copy of the members, keyed by name.
  ///
  /// Members whose metadata can't be decoded are listed in the mirror's `unreadable` property.
  public func members() async throws -> KeyMirror<Member> { try await space.mirror() }

  /// Joins the group for the duration of `body`.
  ///
  /// If the cluster is unreachable when `body` ends, the client removes the member in the
  /// background.
  ///
  /// - Parameters:
  ///   - name: The member's name, which must be unique among current members.
  ///   - member: The metadata to publish, such as an address.
  ///   - isolation: The actor on which `body` runs, which defaults to the caller's.
  ///   - body: The closure to run as a member.
  /// - Returns: The result of `body`.
  /// - Throws: ``NameInUse`` if the name is taken when joining or rejoining, any error thrown by
  ///   `body`, or `ClientError` if joining fails or rejoining fails permanently.
  public func join<Value: Sendable>(
    _ name: Key,
    as member: Member,
    isolation: isolated (any Actor)? = #isolation,
    _ body: () async throws -> Value
  ) async throws -> Value {
    try Task.checkCancellation()
    // A lock reserves the name, and the member's key expires with its grant. The client therefore
    // cleans up after requests with unknown outcomes, and never removes a successor's key.
    let grant = try await withoutCancellation {
      try await space.acquire(.exclusive(name), timeout: .zero)
    }
    guard let grant else { throw NameInUse(name: name) }
    var registration = Registration(grant: grant)
    do {
      registration.revision = try await publish(member, as: name, under: grant)
      try Task.checkCancellation()
    } catch {
      await leave(grant)
      throw error
    }
    let (result, failure) = await runGuarded(isolation: isolation, body) { [registration] in
      await maintain(registration, of: member, as: name)
    }
    if let failure { throw failure }
    return try result.get()
  }

  /// A reserved name and the revision at which its key was last published.
  private struct Registration {
    let grant: Grant
    var revision: StoreRevision = 0
  }

  /// Keeps the member listed and then removes it, returning the error that ended its membership.
  ///
  /// Returns `nil` if the task is cancelled.
  private func maintain(
    _ initial: Registration,
    of member: Member,
    as name: Key
  ) async -> (any Error)? {
    var registration = Optional(initial)
    do {
      while true {
        try await space.retryingTransientErrors {
          if let current = registration {
            try await republish(member, as: name, untilLossOf: current)
            registration = nil
            await leave(current.grant)
          }
          registration = Registration(grant: try await reserveAgain(name))
        }
      }
    } catch {
      let wasCancelled = Task.isCancelled
      if let registration { await leave(registration.grant) }
      return wasCancelled ? nil : error
    }
  }

  /// Writes the member's key whenever it disappears or changes, and returns once the grant is lost.
  private func republish(
    _ member: Member,
    as name: Key,
    untilLossOf registration: Registration
  ) async throws {
    var revision = registration.revision
    for try await entry in space.values(of: name, as: [UInt8].self) {
      if let entry, entry.modified <= revision { continue }
      do {
        revision = try await publish(member, as: name, under: registration.grant)
      } catch let error as ClientError where error.code == .fenced || error.code == .leaseNotFound {
        return
      }
    }
  }

  private func reserveAgain(_ name: Key) async throws -> Grant {
    if let grant = try await space.acquire(.exclusive(name), timeout: .zero) { return grant }
    let holder = try await space.cluster.admin.lock(Key(bytes: space.prefix.bytes + name.bytes))
      .holders.first
    // This session may be the holder, if the client is still cleaning up an earlier attempt.
    if let holder, await holder.request.session != space.cluster.session() {
      throw NameInUse(name: name)
    }
    return try await space.acquire(.exclusive(name))
  }

  private func publish(
    _ member: Member,
    as name: Key,
    under grant: Grant
  ) async throws -> StoreRevision {
    // An abandoned write could be applied after the key has been removed.
    try await withoutCancellation { try await space.put(name, member, expiration: .grant(grant)) }
  }

  private func leave(_ grant: Grant) async {
    // The client retries a failed release in the background.
    _ = try? await space.release(grant)
  }
}

public import RoostClient
import Synchronization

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
  public func members() async throws -> KeyMirror<Member> {
    try await space.mirror(as: Member.self)
  }

  /// Joins the group for the duration of `body`.
  ///
  /// If the cluster is unreachable when `body` ends, the client removes the member in the
  /// background.
  ///
  /// - Parameters:
  ///   - name: The member's name, which must be unique among current members.
  ///   - member: The metadata to publish, such as an address.
  ///   - body: The closure to run as a member.
  /// - Returns: The result of `body`.
  /// - Throws: ``NameInUse`` if the name is taken when joining or rejoining, any error thrown by
  ///   `body`, or `RoostError` if joining fails or rejoining fails permanently.
  public func join<Value>(
    _ name: Key,
    as member: Member,
    _ body: () async throws -> Value
  ) async throws -> Value {
    try Task.checkCancellation()
    // A lock reserves the name, and the member's key expires with its grant. The client therefore
    // cleans up after requests with unknown outcomes, and never removes a successor's key.
    guard let grant = try await space.acquire(.exclusive(name), timeout: .zero) else {
      throw NameInUse(name: name)
    }
    let revision = try await space.releasingOnError(grant) {
      try await space.put(name, member, expiration: .grant(grant))
    }
    let membership = Membership(Registration(grant: grant, revision: revision))
    let closure = GuardedClosure(on: [space.cluster], supervisor: space.supervisor)
    let (result, interruption) = await closure.run(body) {
      await maintain(membership, of: member, as: name)
    }
    // The name stays reserved until the closure has returned.
    if let grant = membership.registration?.grant { await space.releaseEventually(grant) }
    if let interruption { throw interruption }
    return try result.get()
  }

  /// A reserved name and the revision at which its key was last published.
  private struct Registration {
    let grant: Grant
    var revision: StoreRevision = 0
  }

  /// The registration of a running member, which has none while it rejoins.
  private final class Membership: Sendable {
    private let state: Mutex<Registration?>

    init(_ registration: Registration) { state = Mutex(registration) }

    var registration: Registration? {
      get { state.withLock { $0 } }
      set { state.withLock { $0 = newValue } }
    }
  }

  /// Keeps the member listed, and returns the error that ends its membership.
  ///
  /// Returns `nil` if the task is cancelled.
  private func maintain(
    _ membership: Membership,
    of member: Member,
    as name: Key
  ) async -> (any Error)? {
    do {
      while true {
        try await space.retrying(while: \.isTransient) {
          if let current = membership.registration {
            try await republish(member, as: name, untilLossOf: current)
            membership.registration = nil
            await space.releaseEventually(current.grant)
          }
          membership.registration = Registration(grant: try await reserveAgain(name))
        }
      }
    } catch {
      return Task.isCancelled ? nil : error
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
        revision = try await space.put(name, member, expiration: .grant(registration.grant))
      } catch let error as RoostError where error.code == .fenced || error.code == .leaseNotFound {
        return
      }
    }
  }

  private func reserveAgain(_ name: Key) async throws -> Grant {
    if let grant = try await space.acquire(.exclusive(name), timeout: .zero) { return grant }
    let holder = try await space.cluster.admin.lock(Key(bytes: space.prefix.bytes + name.bytes))
      .holders.first
    // This session may be the holder, if the client is still cleaning up an earlier attempt.
    if let holder, holder.request.session != space.cluster.session() {
      throw NameInUse(name: name)
    }
    return try await space.acquire(.exclusive(name))
  }
}

public import RoostClient

/// A registry of live group members and their metadata.
///
///     let workers = MembershipGroup<String>("workers", in: cluster)
///     try await workers.join("worker-7", as: "10.0.0.7:80") { try await serve() }
///
/// **Guarantee:** A member is listed while its closure runs. If a live member's session expires, it
/// disappears briefly and then rejoins automatically. A crashed member is removed when its session
/// expires.
public struct MembershipGroup<Member: Storable>: Sendable {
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
  public func members() async throws -> KeyMirror<Member> { try await space.mirror() }

  /// Joins the group for the duration of `body`.
  ///
  /// - Parameters:
  ///   - name: The member's name, which must be unique among current members.
  ///   - member: The metadata to publish, such as an address.
  ///   - body: The closure to run as a member.
  /// - Returns: The result of `body`.
  /// - Throws: ``NameInUse`` if the name is taken, any error thrown by `body`, or `ClientError` if
  ///   a request fails.
  public func join<Value>(
    _ name: Key,
    as member: Member,
    _ body: () async throws -> Value
  ) async throws -> Value {
    guard try await space.create(name, member, expiration: .client) else {
      throw NameInUse(name: name)
    }
    return try await space.withKeyCleanup(name) {
      let rejoinTask = Task { try await maintainMembership(name, member) }
      let result: Result<Value, any Error>
      do { result = .success(try await body()) } catch { result = .failure(error) }
      // Stop the task before the key is removed, or it would recreate the key.
      rejoinTask.cancel()
      _ = await rejoinTask.result
      return try result.get()
    }
  }

  /// An error indicating that another member has the same name.
  public struct NameInUse: Error, Hashable {
    /// The conflicting name.
    public let name: Key
  }

  /// Recreates the member's key whenever it disappears, such as when the session expires during a
  /// partition.
  private func maintainMembership(_ name: Key, _ member: Member) async throws {
    for try await entry in space.values(of: name, as: Member.self) where entry == nil {
      _ = try await withoutCancellation {
        try await space.create(name, member, expiration: .client)
      }
    }
  }
}

public import RoostClient

/// Lists the members of a group, with what each one says of itself.
///
///     let workers = Group<String>("workers", in: cluster)
///     try await workers.join("worker-7", as: "10.0.0.7:80") { try await serve() }
///
/// **Guarantee:** A member is listed while its body runs. If its session ends although it lives,
/// it is missing for a moment and then listed again. A dead member is listed no longer than its
/// session lives.
public struct Group<Member: Storable>: Sendable {
  private let space: Namespace

  /// The group of that name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space.namespace(.recipe("group", name))
  }

  /// The members now, by name, in a copy that follows every change.
  public func members() async throws -> Mirror<Member> { try await space.mirror() }

  /// Is a member while `body` runs.
  ///
  /// - Parameters:
  ///   - name: The member's name, which no other uses at the same time.
  ///   - member: What the others are told of it.
  ///   - body: What is done meanwhile.
  /// - Returns: What `body` returned.
  /// - Throws: What `body` threw; `ClientError` if the name is in use.
  public func join<Value>(
    _ name: Key,
    as member: Member,
    _ body: () async throws -> Value
  ) async throws -> Value {
    guard try await space.create(name, member, expiration: .client) else {
      throw NameInUse(name: name)
    }
    return try await space.withKeyCleanup(name) {
      let keeper = Task { try await maintainMembership(name, member) }
      let end: Result<Value, any Error>
      do { end = .success(try await body()) } catch { end = .failure(error) }
      // Else it would list the member again.
      keeper.cancel()
      _ = await keeper.result
      return try end.get()
    }
  }

  /// Another member has that name.
  public struct NameInUse: Error, Hashable {
    /// The name.
    public let name: Key
  }

  /// Joins again when the client's session has ended: it was cut off for too long, and lives.
  private func maintainMembership(_ name: Key, _ member: Member) async throws {
    for try await entry in space.values(of: name, as: Member.self) where entry == nil {
      _ = try await withoutCancellation {
        try await space.create(name, member, expiration: .client)
      }
    }
  }
}

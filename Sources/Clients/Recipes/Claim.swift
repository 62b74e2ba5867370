public import RoostClient

/// Gives a name for good to the first that claims it: to run a migration, or to found a cluster.
///
/// **Guarantee:** All claimants are told the same owner, until somebody gives the name back. The
/// claim does not end when its owner dies. A claimant that lost the reply can claim again with
/// the same mark.
public struct Claim: Sendable {
  private let space: any Keyspace
  private let name: Key

  /// A claim to a name.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    self.name = .recipe("claim", name)
  }

  /// Claims the name for `owner`.
  ///
  /// - Parameter owner: A mark that no other claimant uses, such as a host name with a process number.
  /// - Returns: Whose the name is: `owner`'s, or that of whoever came first.
  /// - Throws: `ClientError`; the call may be repeated with the same mark whatever was thrown.
  public func make(for owner: String) async throws -> String {
    while true {
      if try await space.create(name, owner) { return owner }
      if let found = try await self.owner() { return found }
      // Somebody gave the name back between the two calls: it is free again.
    }
  }

  /// Whose the name is, or nil.
  public func owner() async throws -> String? { try await space.get(name)?.value }

  /// Gives the name back, whoever owns it; answers whether anybody did.
  @discardableResult
  public func withdraw() async throws -> Bool { try await space.remove(name) }
}

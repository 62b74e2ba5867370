public import RoostClient

/// A permanent, first-come, first-served claim on a name, for one-time tasks such as migrations.
///
/// **Guarantee:** All claimants see the same owner until the claim is withdrawn. The claim persists
/// if its owner crashes. A claimant that didn't receive the response can retry with the same
/// identifier.
public struct Claim: Sendable {
  private let space: any Keyspace
  private let name: Key

  /// Creates a handle to the named claim.
  ///
  /// - Parameters:
  ///   - name: The name of the claim.
  ///   - space: The keyspace in which to store the shared state.
  public init(_ name: Key, in space: some Keyspace) {
    self.space = space
    self.name = .recipe("claim", name)
  }

  /// Claims the name for `owner` unless it is already claimed.
  ///
  /// - Parameter owner: An identifier unique to this claimant, such as a host name and process ID.
  /// - Returns: The current owner, which equals `owner` if the claim succeeded.
  /// - Throws: `RoostError` if a request fails. It is always safe to retry with the same
  ///   identifier.
  public func make(for owner: String) async throws -> String {
    try await space.cluster.withDeadline {
      while true {
        if try await space.create(name, owner) { return owner }
        if let currentOwner = try await self.owner() { return currentOwner }
        // The claim was withdrawn between the two requests, so try again.
      }
    }
  }

  /// Returns the current owner, or `nil` if the name is unclaimed.
  public func owner() async throws -> String? { try await space.get(name, as: String.self)?.value }

  /// Withdraws the claim, regardless of who owns it.
  ///
  /// - Returns: Whether the name was claimed.
  /// - Throws: `RoostError` if the request fails.
  @discardableResult
  public func withdraw() async throws -> Bool { try await space.remove(name) }
}

import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// The target role of a member in a membership change.
@nonexhaustive
public enum MembershipRole: String, Sendable, Codable {
  /// The member replicates the log but doesn't vote.
  case learner
  /// The member votes, after first catching up as a learner if it is new.
  case voter
  /// The member is removed from the cluster.
  case removed
}

/// The desired configuration of one member in a membership change.
package struct MembershipUpdate: Sendable, Hashable {
  let update: MemberUpdate

  /// Creates an update for one member.
  ///
  /// - Parameters:
  ///   - id: The member ID.
  ///   - targetRole: The role that the member will have after the change.
  ///   - priority: The leadership priority, or `nil` to leave it unchanged.
  ///   - address: The member's address. Required for a new member.
  ///   - incarnation: The node's ``MemberState/incarnation``. Required for a new member, so prefer
  ///     ``Admin/addMember(at:as:within:)``, which looks it up.
  package init(
    _ id: MemberID,
    _ targetRole: MembershipRole,
    priority: UInt8? = nil,
    address: String = "",
    incarnation: UInt64 = 0
  ) {
    let wireRole: MemberTargetRole =
      switch targetRole {
      case .learner: .learner
      case .voter: .voter
      case .removed: .removed
      }
    update = MemberUpdate(
      NodeID(max(id.rawValue, 1)),
      wireRole,
      priority: priority ?? MemberUpdate.unchangedPriority,
      incarnation: incarnation,
      address: Array(address.utf8.prefix(MemberUpdate.maxAddressLength))
    )
  }
}

extension Admin {
  /// Queries all endpoints concurrently for their status.
  ///
  /// Until a member responds, the call retries if an endpoint is slow, but not if all are refused.
  ///
  /// - Returns: One report per endpoint, in configuration order.
  public func status() async -> [MemberReport] {
    await cluster.memberReports().map(\.report)
  }

  /// Applies the given updates as a single membership change.
  ///
  /// Members that aren't listed are unaffected. The operation is idempotent.
  ///
  /// - Parameters:
  ///   - updates: Between 1 and 64 updates, each for a different member.
  ///   - timeout: The maximum time to wait, or `nil` to use ``ClientConfiguration/timeout``.
  /// - Throws: ``RoostError`` if the request fails.
  package func change(_ updates: [MembershipUpdate], within timeout: Duration? = nil) async throws {
    guard !updates.isEmpty, Set(updates.map(\.update.id)).count == updates.count,
      updates.count <= MembershipChange.maxUpdates
    else { throw RoostError(.invalid, "membership change must list 1 to 64 distinct members") }
    try await send(replacing: \.membershipVersion, within: timeout) { version in
      var change = MembershipChange(updates.map(\.update))
      change.version = version
      return .change(change)
    }
  }

  /// Keeps the current feature level and state machine version, so that members can be rolled back.
  ///
  /// Call this before a rolling upgrade. The hold lasts until ``finishUpgrade()``.
  public func holdUpgrade() async throws {
    try await send(replacing: \.applied) { .holdLevel(true, asOf: LogIndex($0)) }
  }

  /// Moves the cluster to the newest versions that all members support, which prevents rollback.
  public func finishUpgrade() async throws {
    try await send(replacing: \.applied) { .holdLevel(false, asOf: LogIndex($0)) }
  }

  /// Transfers leadership to another member.
  ///
  /// - Parameter member: The ID of the new leader, or `nil` to choose the best candidate.
  /// - Throws: ``RoostError`` if the request fails.
  public func transferLeadership(to member: MemberID? = nil) async throws {
    let target = NodeID(member?.rawValue ?? 0)
    try await send(replacing: \.term) { .transferLeadership(target, term: Term($0)) }
  }
}

import RoostBase
import RoostClientCore
public import RoostValues
package import RoostWire

extension Admin {
  /// Adds a node that is waiting to join, and returns once it has caught up.
  ///
  /// This client connects to the node, with its own TLS settings, to learn the node's identity. The
  /// change continues after a timeout, so either call this method again or remove the member.
  ///
  /// - Parameters:
  ///   - address: The address at which this client and the members can reach the node.
  ///   - role: Either `voter` or `learner`.
  ///   - timeout: The maximum time to wait for the node to catch up.
  /// - Returns: The new member's ID.
  /// - Throws: ``ClientError`` if the node is unreachable or belongs to another cluster, if its ID
  ///   is in use, if it has the data of a former member, or if the request fails.
  @discardableResult
  public func addMember(
    at address: String,
    as role: MembershipRole = .voter,
    within timeout: Duration = .seconds(60)
  ) async throws -> MemberID {
    guard role != .removed else {
      throw ClientError(.invalid, "invalid role for a new member: expected voter or learner")
    }
    let node = try await state(ofNodeAt: address)
    let states = await status().compactMap(\.status).filter { $0.role != .outsider }
    if let known = states.first, known.cluster != node.cluster {
      throw ClientError(
        .membershipRefused,
        "the node at \(address) has cluster ID \(node.cluster); expected \(known.cluster)"
      )
    }
    if let member = states.first?.members.first(where: { $0.address.hasSuffix(":0") }) {
      throw ClientError(
        .membershipRefused,
        "a new member couldn't connect to member \(member.id), whose address is \(member.address)"
      )
    }
    try await checkCanJoin(node, at: address)
    let update = MembershipUpdate(node.id, role, address: address, incarnation: node.incarnation)
    try await change([update], within: timeout)
    return node.id
  }

  /// Throws unless a node is empty or its ID is in use, in which case the leader checks it.
  ///
  /// The membership doesn't record former incarnations, so a replaced data directory can't be told
  /// apart from a removed one, or from that of another cluster with the same ID.
  package func checkCanJoin(_ node: MemberState, at address: String) async throws {
    guard !node.members.isEmpty else { return }
    let response = await cluster.status()
    guard let status = response.status else { throw ClientError.unreachable(response.failures) }
    let isMember = status.members.contains {
      $0.id.rawValue == node.id.rawValue && $0.targetRole != .gone
    }
    guard !isMember else { return }
    throw ClientError(
      .membershipRefused,
      """
      the node at \(address) has a data directory that was replaced, was removed, or belongs to \
      another cluster; move the directory aside and restart the node, but keep the directory until \
      you have verified the cluster's data
      """
    )
  }

  /// Removes a member from the cluster, or does nothing if there is no such member.
  ///
  /// - Parameters:
  ///   - id: The member's ID.
  ///   - timeout: The maximum time to wait.
  /// - Throws: ``ClientError`` if the removal would lose the quorum or the request fails.
  public func removeMember(_ id: MemberID, within timeout: Duration = .seconds(60)) async throws {
    guard id > 0 else { throw ClientError(.invalid, "member ID must not be 0") }
    try await change([MembershipUpdate(id, .removed)], within: timeout)
  }

  /// Replaces a member with an empty node that has the same ID, and returns once it has caught up.
  package func replaceMember(_ member: MemberReplacement, within timeout: Duration) async throws {
    _ = try await cluster.send(.admin(.replaceMember(member)), within: timeout)
  }

  /// Queries a node that may not be among this client's endpoints.
  package func state(ofNodeAt address: String) async throws -> MemberState {
    var configuration = cluster.configuration
    configuration.endpoints = [address]
    configuration.failsFast = true
    configuration.sessionLifetime = nil
    configuration.hooks = ClientHooks()
    let report = try await Cluster.with(configuration) { await $0.admin.status().first }
    try Task.checkCancellation()
    guard let state = report?.status else {
      let reason = report?.failure ?? "no response"
      throw ClientError(.invalid, "cannot reach a node at \(address): \(reason)")
    }
    return state
  }
}

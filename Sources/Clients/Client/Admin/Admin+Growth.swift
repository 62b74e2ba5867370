import RoostBase
import RoostClientCore
import RoostPlatform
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
  ///   - timeout: The maximum time to wait for the node to start and catch up.
  /// - Returns: The new member's ID.
  /// - Throws: ``RoostError`` if the node is unreachable or belongs to another cluster, if its ID
  ///   is in use, if it has the data of a former member, or if the request fails.
  @discardableResult
  public func addMember(
    at address: String,
    as role: MembershipRole = .voter,
    within timeout: Duration = .seconds(60)
  ) async throws -> MemberID {
    guard role != .removed else {
      throw RoostError(.invalid, "invalid role for a new member: expected voter or learner")
    }
    return try await cluster.withDeadline(cluster.clock.now.advanced(by: timeout)) {
      try await add(try await waitForNode(at: address), at: address, as: role)
    }
  }

  /// Returns the status of a node that may still be starting.
  private func waitForNode(at address: String) async throws -> MemberState {
    let clock = cluster.clock
    let deadline = cluster.callDeadline
    guard Destination(address) != nil else { throw ClusterClient.invalidEndpoint(address) }
    while true {
      do { return try await state(ofNodeAt: address, failsFast: true) } catch let error
        as RoostError
      {
        guard !cluster.didClose.hasHappened else { throw cluster.closedError() }
        try await clock.sleep(until: min(clock.now.advanced(by: .milliseconds(100)), deadline))
        guard clock.now < deadline else { throw RoostError(.unreachable, error.summary) }
      }
    }
  }

  private func add(
    _ node: MemberState,
    at address: String,
    as role: MembershipRole
  ) async throws -> MemberID {
    let states = await status().compactMap(\.status).filter { $0.role != .nonMember }
    if let member = states.first?.members.first(where: { $0.address.hasSuffix(":0") }) {
      throw RoostError(
        .membershipRefused,
        "a new member couldn't connect to member \(member.id), whose address is \(member.address)"
      )
    }
    try await checkCanJoin(node, at: address)
    let update = MembershipUpdate(node.id, role, address: address, incarnation: node.incarnation)
    try await change([update])
    return node.id
  }

  /// Throws unless a node is empty, or has this cluster's data and an ID that is in use.
  ///
  /// In the second case, the leader checks whether that data is the member's.
  package func checkCanJoin(_ node: MemberState, at address: String) async throws {
    let states = await status().compactMap(\.status).filter { $0.role != .nonMember }
    // The endpoints may include the node itself, even if it belongs to another cluster.
    let others = states.filter { $0.incarnation != node.incarnation }
    guard let known = others.max(by: { $0.membershipVersion < $1.membershipVersion }) else {
      return
    }
    let problem: String
    if known.cluster != node.cluster {
      problem = "has cluster ID \(ClusterID(node.cluster)); expected \(ClusterID(known.cluster))"
    } else if node.members.isEmpty {
      return
    } else if node.identity != known.identity {
      problem = "\(MemberFault.otherCluster.summary); move its data directory aside and restart it"
    } else if !known.members.contains(where: { $0.id == node.id && $0.targetRole != .removed }) {
      problem = "has the data of a removed member; restart it with an empty data directory"
    } else {
      return
    }
    throw RoostError(.membershipRefused, "the node at \(address) \(problem)")
  }

  /// Removes a member from the cluster, or does nothing if there is no such member.
  ///
  /// - Parameters:
  ///   - id: The member's ID.
  ///   - timeout: The maximum time to wait.
  /// - Throws: ``RoostError`` if the removal would lose the quorum or the request fails.
  public func removeMember(_ id: MemberID, within timeout: Duration = .seconds(60)) async throws {
    guard id > 0 else { throw RoostError(.invalid, "member ID must not be 0") }
    try await change([MembershipUpdate(id, .removed)], within: timeout)
  }

  /// Replaces a member with an empty node that has the same ID, and returns once it has caught up.
  package func replaceMember(_ member: MemberReplacement, within timeout: Duration) async throws {
    try await send(replacing: \.membershipVersion, within: timeout) { version in
      var replacement = member
      replacement.version = version
      return .replaceMember(replacement)
    }
  }

  /// Queries a node that may not be among this client's endpoints.
  package func state(ofNodeAt address: String, failsFast: Bool = false) async throws -> MemberState
  {
    var configuration = cluster.configuration
    configuration.endpoints = [address]
    configuration.failsFast = failsFast
    configuration.sessionLifetime = nil
    configuration.hooks = ClientHooks()
    let report = try await ClusterClient.with(configuration) { await $0.admin.status().first }
    try Task.checkCancellation()
    guard let state = report?.status else {
      let reason = report?.failure ?? "no response"
      throw RoostError(.invalid, "cannot reach a node at \(address): \(reason)")
    }
    return state
  }
}

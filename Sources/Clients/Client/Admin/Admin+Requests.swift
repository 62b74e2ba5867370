import RoostBase
import RoostClientCore
import RoostWire

extension Admin {
  /// A version of the cluster's state that the leader always rejects.
  private static let unknownVersion = UInt64.max

  /// Sends an admin request that names the state that it replaces.
  ///
  /// Admin requests aren't deduplicated. Without that condition, a retry could depose the next
  /// leader, or undo a change that someone else made after the first attempt.
  ///
  /// - Parameters:
  ///   - property: The part of a member's status that identifies the state.
  ///   - timeout: The maximum time to wait, or `nil` to use ``ClientConfiguration/timeout``.
  ///   - makeRequest: A closure that returns the request for a value of `property`.
  /// - Throws: ``RoostError`` if the request fails.
  func send(
    replacing property: KeyPath<MemberState, UInt64>,
    within timeout: Duration? = nil,
    _ makeRequest: (UInt64) -> AdminRequest
  ) async throws {
    try await cluster.withDeadline(timeout.map { cluster.clock.now.advanced(by: $0) }) {
      var state = await newestState()
      var version = state?[keyPath: property] ?? Self.unknownVersion
      while true {
        let request = makeRequest(version)
        do {
          _ = try await cluster.send(.admin(request))
          return
        } catch let error as RoostError where error.number == ErrorCode.clusterStateChanged.rawValue
        {
          let previousLeader = state?.leader
          state = await newestState()
          if error.mayHaveHappened, version != Self.unknownVersion {
            // A transfer without a target asks only for another leader.
            guard case .transferLeadership(.zero, _) = request, let previousLeader,
              let leader = state?.leader, leader != previousLeader
            else { throw error }
            return
          }
          // No attempt can have taken effect, so the status was merely out of date.
          version = error.detail
        }
      }
    }
  }

  /// Returns the leader's status, or else that of the most advanced member that follows a leader.
  private func newestState() async -> MemberState? {
    // Leave time for the request if an endpoint is silent.
    let timeout = cluster.clock.now.duration(to: cluster.callDeadline) / 2
    return await withTaskGroup(of: MemberState?.self) { group in
      for (index, address) in cluster.configuration.endpoints.enumerated() {
        group.addTask {
          let completion = await cluster.engine.call(.status(endpoint: index), within: timeout)
          return MemberReport(address: address, completion.result).status
        }
      }
      defer { group.cancelAll() }
      var followers: [MemberState] = []
      for await case let state? in group where state.leader != nil && state.role != .nonMember {
        if state.role == .leader { return state }
        followers.append(state)
      }
      return followers.max { ($0.term, $0.applied) < ($1.term, $1.applied) }
    }
  }
}

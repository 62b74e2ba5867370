import RoostBase
import RoostClientCore
import RoostWire

/// What a member shall be.
public enum MembershipGoal: Sendable, Hashable {
  /// Gets the log, and has no vote.
  case learner
  /// Votes; who is new learns the log first.
  case voter
  /// Is no member.
  case gone
}

/// What one member shall be once a change is done.
public struct MembershipUpdate: Sendable, Hashable {
  let update: MemberUpdate

  /// A wish for a member; one that is new needs its address and incarnation, as its status tells them.
  public init(
    _ id: UInt64,
    _ goal: MembershipGoal,
    priority: UInt8? = nil,
    address: String = "",
    incarnation: UInt64 = 0
  ) {
    let goals: [MembershipGoal: MemberGoal] = [.learner: .learner, .voter: .voter, .gone: .gone]
    update = MemberUpdate(
      NodeID(max(id, 1)),
      goals[goal] ?? .learner,
      priority: priority ?? MemberUpdate.unchangedPriority,
      incarnation: incarnation,
      address: Array(address.utf8.prefix(MemberUpdate.addressLimit))
    )
  }
}

extension Admin {
  /// How every endpoint is, in the order in which they were given; asked side by side.
  public func status() async -> [MemberReport] {
    let configuration = cluster.configuration
    let limit = min(configuration.timeout, .seconds(2))
    return await withTaskGroup(of: (Int, MemberReport).self) { group in
      for (index, address) in configuration.endpoints.enumerated() {
        group.addTask {
          let end = await cluster.engine.call(.status(endpoint: index), within: limit)
          return (index, MemberReport(address: address, end.result))
        }
      }
      var reports: [(Int, MemberReport)] = []
      for await report in group { reports.append(report) }
      return reports.sorted { $0.0 < $1.0 }.map(\.1)
    }
  }

  /// Makes all wishes come true in one step; members that are not named stay what they are.
  ///
  /// It may be repeated: what is so already is no change.
  public func change(_ wishes: [MembershipUpdate], within limit: Duration? = nil) async throws {
    guard !wishes.isEmpty, Set(wishes.map(\.update.id)).count == wishes.count,
      wishes.count <= MembershipChange.maxUpdates
    else { throw ClientError(.invalid, "a change names 1 to 64 members, none twice") }
    let change = CallKind.admin(.change(MembershipChange(wishes.map(\.update))))
    _ = try await cluster.send(change, within: limit ?? cluster.configuration.timeout)
  }

  /// Keeps the log's feature level as it is, so that members may go back to an older program; `false` lets it rise again.
  public func holdLevel(_ isHeld: Bool) async throws {
    _ = try await cluster.send(.admin(.holdLevel(isHeld)))
  }

  /// Hands leadership to a member; nil: to whoever is best placed.
  public func transferLeadership(to member: UInt64? = nil) async throws {
    _ = try await cluster.send(.admin(.transferLeadership(NodeID(member ?? 0))))
  }
}

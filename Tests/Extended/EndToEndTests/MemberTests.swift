import RoostBase
import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests membership changes on a running cluster.
@Suite(.realTime, .hangTimeout) struct MemberTests {
  private static func changeMembership(
    _ updates: [MemberUpdate],
    on servers: Servers
  ) async throws -> Reply {
    let body = AdminRequest.change(MembershipChange(updates)).encoded()
    // A new leader responds with `busy` until it has established its commit index.
    let transient: [ErrorCode] = [.busy, .leadershipLost, .notLeader, .noQuorum, .wouldLoseQuorum]
    return try await eventually {
      let client = try WireClient(to: servers.endpoint(try await servers.leader()))
      return try Reply(decodingAll: try client.call(.admin, body).body)
    } satisfies: { reply in
      guard case .failure(let failure) = reply else { return true }
      return !transient.contains(failure.code)
    }
  }

  private static func makeUpdate(
    _ node: Int,
    _ role: MemberTargetRole,
    on servers: Servers
  ) async throws
    -> MemberUpdate
  {
    let status = try WireClient(to: servers.endpoint(node)).status()
    #expect(status.node == NodeID(UInt64(node)))
    return MemberUpdate(
      status.node,
      role,
      incarnation: status[.incarnation],
      address: Array(servers.endpoint(node).utf8)
    )
  }

  // Invariants: D20.
  @Test func replacesWipedMemberWithoutDataLoss() async throws {
    let count = scaled(30, full: 300)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    for index in 0..<count {
      try await cluster.put(Array("k\(index)".utf8), Array("\(index)".utf8))
    }
    let lostNode = try await servers.leader()
    servers.crash(lostNode)
    try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(lostNode)")
    try servers.join(4)
    try await servers.waitForStatus(of: 4)
    let newMember = try WireClient(to: servers.endpoint(4))
    #expect(try newMember.status().role == .nonMember)
    let expectedFailure = Failure(.notMember)
    #expect(
      try newMember.runOneShot(.operation(.put(Put(key: [1], value: []))))
        == .failure(expectedFailure)
    )
    let updates = [
      try await Self.makeUpdate(4, .voter, on: servers),
      MemberUpdate(NodeID(UInt64(lostNode)), .removed),
    ]
    #expect(try await Self.changeMembership(updates, on: servers) == .done)
    // The change is idempotent.
    #expect(try await Self.changeMembership(updates, on: servers) == .done)
    let voters = (1...4).filter { $0 != lostNode }
    try await servers.waitForStatus(of: 4) { status in
      status.members.filter(\.isVoter).map { Int($0.id.rawValue) } == voters
    }
    // With one original member down, the new member is needed for a quorum.
    let originalMember = try #require((1...3).first { $0 != lostNode })
    servers.crash(originalMember)
    let remainingClient = try servers.client(
      of: (1...4).filter { $0 != lostNode && $0 != originalMember }
    )
    for index in 0..<count {
      let entry = try await remainingClient.get(Array("k\(index)".utf8))
      #expect(entry?.value == Array("\(index)".utf8), "k\(index)")
    }
    try await remainingClient.put([1], [2])
    // The new member restarts from its own data directory.
    servers.crash(4)
    try servers.join(4)
    try await remainingClient.put([1], [3])
    let newMemberClient = try servers.client(of: [4])
    let latestEntry = try await newMemberClient.get([1])
    #expect(latestEntry?.value == [3])
  }

  /// Leaving `--bootstrap` on every node's command line must not lose acknowledged writes.
  ///
  /// Of the two nodes that acknowledged a put, one loses its disk while the other is down.
  // Invariants: B2.
  @Test(.slow) func wipedMemberDoesNotBootstrapAgain() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let wipedNode = leader % 3 + 1
    let laggingNode = (leader + 1) % 3 + 1
    // The lagging node must know the membership to recognize the wiped node as a former member.
    try await servers.waitForSync(of: laggingNode)
    servers.crash(laggingNode)
    try await servers.client().put([1], [7])
    servers.crash(leader)
    servers.crash(wipedNode)
    try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(wipedNode)")
    try servers.start(wipedNode, ["--bootstrap"])
    try servers.start(laggingNode, ["--bootstrap"])
    try await servers.waitForLog(of: wipedNode, toContain: "member \(laggingNode) reports")
    try await servers.waitForLog(of: wipedNode, toContain: "disk was lost")
    let remainingClient = try servers.client(of: [wipedNode, laggingNode], timeout: .seconds(1))
    await #expect(throws: RoostError.self) { _ = try await remainingClient.get([1]) }
    try servers.start(leader, ["--bootstrap"])
    let entry = try await servers.client().get([1])
    #expect(entry?.value == [7])
  }

  @Test(.timed) func removedMemberRejectsRequestsWithoutDisruptingCluster() async throws {
    let servers = try Servers(3, ["--election-timeout", "1s"])
    defer { servers.shutDown() }
    let cluster = try servers.client()
    try await cluster.put([1], [1])
    let removedNode = try await servers.leader()
    let update = MemberUpdate(NodeID(UInt64(removedNode)), .removed)
    #expect(try await Self.changeMembership([update], on: servers) == .done)
    let client = try WireClient(to: servers.endpoint(removedNode))
    try await client.waitForStatus { $0.role == .nonMember }
    try await servers.waitForLog(of: removedNode, toContain: "was removed from the cluster")
    #expect(
      try client.runOneShot(.operation(.put(Put(key: [1], value: []))))
        == .failure(Failure(.notMember))
    )
    let remainingClient = try servers.client(of: (1...3).filter { $0 != removedNode })
    try await remainingClient.put([1], [2])
    // The removed member must not trigger an election, even after a restart.
    let initialTerm = try await servers.term()
    servers.crash(removedNode)
    try servers.start(removedNode)
    try await servers.waitForStatus(of: removedNode)
    // Outlast the longest election timeout.
    try await Task.sleep(for: .seconds(2.2))
    try await remainingClient.put([1], [3])
    #expect(try await servers.term() == initialTerm)
  }

  // Invariants: I6.
  @Test(.slow) func movesMemberToNewAddress() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try await cluster.put([1], [1])
    let movedNode = leader % 3 + 1
    let otherFollower = (leader + 1) % 3 + 1
    servers.crash(movedNode)
    let newAddress = servers.alternateEndpoint(movedNode)
    try servers.start(movedNode, at: newAddress)
    try await eventually { (try? WireClient(to: newAddress)) != nil }
    let wrongNodeResult = try Kvctl(
      ["member", "move", "\(otherFollower)", newAddress],
      endpoints: servers.endpoints
    )
    #expect(
      wrongNodeResult.code == 2
        && wrongNodeResult.standardError.contains("found node \(movedNode)"),
      "\(wrongNodeResult)"
    )
    let replacement = try Kvctl(
      ["member", "replace", "\(movedNode)", newAddress, "--yes"],
      endpoints: servers.endpoints
    )
    #expect(replacement.code == 4 && replacement.standardError.contains("member move"))
    let moveResult = try Kvctl(
      ["member", "move", "\(movedNode)", newAddress],
      endpoints: servers.endpoints
    )
    #expect(moveResult.code == 0, "\(moveResult.standardError)")
    let priorityResult = try Kvctl(
      ["member", "priority", "\(movedNode)", "0"],
      endpoints: servers.endpoints
    )
    #expect(priorityResult.code == 0, "\(priorityResult.standardError)")
    let list = try Kvctl(["member", "list", "-o", "json"], endpoints: servers.endpoints).output
    #expect(list.contains(newAddress) && list.contains("\"priority\":0"), "\(list)")
    // With the other follower down, writes need the moved member for a quorum.
    servers.crash(otherFollower)
    try await cluster.put([1], [2])
    // The member also rejoins after restarting with its outdated `--peers` list.
    servers.crash(movedNode)
    try servers.start(movedNode, at: newAddress)
    try await cluster.put([1], [3])
    let entry = try await cluster.get([1])
    #expect(entry?.value == [3])
  }

  @Test(.slow) func transfersLeadershipToRequestedMember() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let target = leader % 3 + 1
    // Send the request to a follower, which forwards it to the leader.
    let follower = try #require((1...3).first { $0 != leader && $0 != target })
    try await servers.waitForStatus(of: follower)
    let client = try WireClient(to: servers.endpoint(follower))
    let body = AdminRequest.transferLeadership(NodeID(UInt64(target))).encoded()
    let reply = try Reply(decodingAll: try client.call(.admin, body).body)
    #expect(try await servers.leader() == target, "\(reply)")
    #expect([.done, .failure(Failure(.leadershipLost))].contains(reply))
    #expect(try Reply(decodingAll: try client.call(.admin, body).body) == .done)
    let invalidTransfer = AdminRequest.transferLeadership(NodeID(9)).encoded()
    #expect(
      try Reply(decodingAll: try client.call(.admin, invalidTransfer).body)
        == .failure(Failure(.noTransferTarget))
    )
  }

  @Test(.slow) func rejectsInvalidMembershipChanges() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    _ = try await servers.leader()
    func errorCode(_ updates: [MemberUpdate]) async throws -> ErrorCode? {
      guard case .failure(let failure) = try await Self.changeMembership(updates, on: servers)
      else {
        return nil
      }
      return failure.code
    }
    #expect(try await errorCode([MemberUpdate(NodeID(9), .voter)]) == .invalidMembership)
    let invalidAddress = MemberUpdate(NodeID(9), .voter, address: Array("nowhere".utf8))
    #expect(try await errorCode([invalidAddress]) == .invalidMembership)
    #expect(
      try await errorCode((1...3).map { MemberUpdate(NodeID($0), .removed) }) == .invalidMembership
    )
    #expect(try await errorCode([MemberUpdate(NodeID(2), .voter, incarnation: 77)]) == .memberInUse)
    var versionedChange = MembershipChange([MemberUpdate(NodeID(3), .learner)])
    versionedChange.version = 40
    let client = try WireClient(to: servers.endpoint(try await servers.leader()))
    let reply = try client.call(.admin, AdminRequest.change(versionedChange).encoded()).reply
    #expect(reply == .failure(Failure(.clusterStateChanged, detail: 1)))
    versionedChange.version = 1
    #expect(try client.call(.admin, AdminRequest.change(versionedChange).encoded()).reply != reply)
  }
}

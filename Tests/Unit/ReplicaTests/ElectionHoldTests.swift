import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Tests that requests wait briefly for a new leader instead of failing.
@Suite struct ElectionHoldTests {
  private var cluster = ReplicaCluster()
  private var followers: [Int] = []

  /// Isolates the leader and gives its followers a failure hint.
  private mutating func loseLeader() throws {
    let leader = try cluster.elect()
    followers = (0..<3).filter { $0 != leader }
    cluster.isolated = [leader]
    let id = cluster.replicas[leader].id
    let now = cluster.now
    for index in followers { cluster.replicas[index].suspectFailure(of: id, now: now) }
  }

  @Test(arguments: [0, 1])
  mutating func heldWritesCommitInOrderOnceLeaderIsElected(follower: Int) throws {
    try loseLeader()
    let index = followers[follower]
    var tickets: [ClientTicket] = []
    for id in 1...10 as ClosedRange<UInt64> {
      tickets.append(
        cluster.request(ReplicaCluster.put("k", "\(id)", requestID: id), at: index, id)
      )
      cluster.run(for: .milliseconds(10))
    }
    let revisions = tickets.map { ticket -> UInt64? in
      guard case .written(let reply)? = cluster.replies[ticket] else { return nil }
      return reply.revision.rawValue
    }
    #expect(revisions == [2, 3, 4, 5, 6, 7, 8, 9, 10, 11])
  }

  @Test mutating func heldReadSucceedsOnceLeaderIsElected() throws {
    try loseLeader()
    let ticket = cluster.query("k", .linearizable, at: followers[1], 1)
    cluster.run(for: .milliseconds(100))
    #expect(cluster.replies[ticket] == .value(revision: .initial, nil))
  }

  @Test mutating func requestsFailOnceHoldEndsWithoutLeader() throws {
    try loseLeader()
    cluster.isolated = [0, 1, 2]
    let write = cluster.request(ReplicaCluster.put("k", "1", requestID: 1), at: followers[0], 1)
    let read = cluster.query("k", .linearizable, at: followers[0], 2)
    cluster.run(for: .milliseconds(170))
    let late = cluster.request(ReplicaCluster.put("k", "2", requestID: 2), at: followers[0], 3)
    cluster.settle()
    for ticket in [write, read, late] {
      guard case .failure(let failure)? = cluster.replies[ticket] else {
        Issue.record("request \(ticket.correlationID) did not fail")
        continue
      }
      #expect(failure.code == .noQuorum)
    }
  }
}

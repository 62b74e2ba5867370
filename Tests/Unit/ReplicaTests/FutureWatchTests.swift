import RoostBase
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Tests watches that start beyond the revision of their node.
@Suite struct FutureWatchTests {
  private var cluster = ReplicaCluster()
  private var lastID: UInt64 = 0

  /// Requests a watch that starts `distance` revisions after the current one of `source`.
  private mutating func watch(at index: Int, _ distance: UInt64, after source: Int) -> ClientTicket
  {
    lastID += 1
    let start = Revision(cluster.replicas[source].state.revision.rawValue + distance)
    let request = WatchRequest(watch: lastID, range: .all, start: start).encoded()
    let ticket = cluster.ticket(at: index, lastID)
    cluster.replicas[index].handleWatchRequest(
      request.span,
      from: ticket,
      into: &cluster.effects[index]
    )
    return ticket
  }

  // Invariants: G6.
  @Test mutating func failsOnlyIfClusterHasNotReachedRevision() throws {
    let leader = try cluster.elect()
    let follower = (leader + 1) % 3
    cluster.heartbeatOnlyMembers = [follower]
    for key in ["a", "b"] { cluster.write(key, byteCount: 1, at: leader) }
    let revision = cluster.replicas[leader].state.revision.rawValue
    let next = watch(at: follower, 1, after: leader)
    let beyond = [watch(at: follower, 2, after: leader), watch(at: leader, 2, after: leader)]
    cluster.heartbeatOnlyMembers = []
    cluster.run(for: .milliseconds(500))
    #expect(cluster.replies[next] == .watching(from: Revision(revision + 1)))
    for ticket in beyond {
      #expect(cluster.replies[ticket] == .failure(Failure(.futureRevision, detail: revision)))
    }
  }

  // Invariants: G6.
  @Test mutating func nodeWithoutLeaderTellsClientToRetry() throws {
    let follower = (try cluster.elect() + 1) % 3
    cluster.isolated = [follower]
    cluster.run(for: .seconds(2))
    let tickets = [
      watch(at: follower, 1, after: follower), watch(at: follower, 2, after: follower),
    ]
    cluster.run(for: .seconds(2))
    #expect(tickets.map { cluster.replies[$0]?.code } == [nil, .noQuorum])
  }
}

import RoostBase
import RoostReplica
import RoostWire
import Testing

@Suite struct LaggingReadTests {
  @Test(arguments: [2, 40])
  func followerRedirectsReadsOnlyIfItIsFarBehind(entryCount: Int) throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let follower = (leader + 1) % 3
    cluster.heartbeatOnlyMembers = [follower]
    for _ in 0..<entryCount { _ = cluster.write("k", byteCount: 1, at: leader) }
    cluster.run(for: .seconds(2))
    let read = cluster.query("k", .linearizable, at: follower, 999)
    cluster.settle()
    #expect(cluster.replies[read]?.code == (entryCount > 2 ? .busy : nil))
  }
}

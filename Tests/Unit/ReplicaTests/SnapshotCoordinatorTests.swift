import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

@Suite struct SnapshotCoordinatorTests {
  private var coordinator = SnapshotCoordinator()
  private var writer = NodeID.zero

  private mutating func choose(saving: [UInt64] = [], waiting: [UInt64], at ms: UInt64) -> UInt64 {
    writer = coordinator.chooseWriter(
      current: writer,
      leader: NodeID(1),
      saving: saving.map { NodeID($0) },
      waiting: waiting.map { NodeID($0) },
      timeout: .milliseconds(10),
      now: .ms(ms)
    )
    return writer.rawValue
  }

  @Test mutating func schedulesSnapshotsOnFollowersBeforeLeader() {
    let writers = [
      choose(waiting: [1, 2, 3], at: 0), choose(saving: [2], waiting: [1, 3], at: 20),
      choose(waiting: [1, 3], at: 21), choose(waiting: [1], at: 22), choose(waiting: [1], at: 32),
    ]
    #expect(writers == [2, 2, 3, 0, 1])
  }

  @Test mutating func picksNextFollowerWhenSnapshotDoesNotStart() {
    let writers = [0, 9, 10, 20].map { choose(waiting: [2, 3], at: $0) }
    #expect(writers == [2, 2, 3, 2])
  }

  @Test mutating func revokesPermissionWhenAnotherMemberStartsSnapshot() {
    let writers = [choose(waiting: [2, 3], at: 0), choose(saving: [3], waiting: [2], at: 1)]
    #expect(writers == [2, 0])
  }
}

import RoostBase
import RoostRaft
import RoostReplica
import RoostWire
import Testing

/// Members without room on their disks: what clients hear, who leads, and what is not tried without end.
@Suite struct FullDiskTests {
  /// The leader had room and nobody else had: writes were taken and never answered.
  // Invariants: D14.
  @Test func writesAreRefusedAtOnceWhereTooFewMembersHaveRoom() throws {
    var trio = Trio()
    let leader = try trio.elect()
    let followers = trio.replicas.indices.filter { $0 != leader }
    for follower in followers { trio.replicas[follower].admission.updateDisk(hasSpace: false) }
    trio.settle()
    for (number, asked) in trio.replicas.indices.enumerated() {
      let request = Trio.put("k", "v", number: UInt64(number))
      let ticket = trio.request(request, at: asked, UInt64(number))
      trio.settle()
      #expect(trio.replies[ticket] == .failure(Failure(.diskFull)), "asked member \(asked)")
    }
    #expect(trio.replicas[leader].consensus.isLeader, "nobody could do better")
    trio.replicas[followers[0]].admission.updateDisk(hasSpace: true)
    trio.settle()
    let ticket = trio.request(Trio.put("k", "v", number: 9), at: leader, 9)
    trio.settle()
    guard case .written = trio.replies[ticket] else {
      Issue.record("two of three have room: \(String(describing: trio.replies[ticket]))")
      return
    }
  }

  /// What was on its way when the disks filled up may be written once there is room: nobody can say whether.
  // Invariants: D14.
  @Test func whatWaitsForFullDisksIsAnsweredThatItsOutcomeIsOpen() throws {
    var trio = Trio()
    let leader = try trio.elect()
    let followers = trio.replicas.indices.filter { $0 != leader }
    trio.stalled = Set(followers)
    let ticket = trio.request(Trio.put("k", "v", number: 1), at: leader, 1)
    trio.run(for: .seconds(5))
    #expect(trio.replies[ticket] == nil, "a disk may be slow")
    for follower in followers { trio.replicas[follower].admission.updateDisk(hasSpace: false) }
    trio.run(for: .seconds(4))
    #expect(trio.replies[ticket] == .failure(Failure(.timedOut)))
    trio.stalled = []
    for follower in followers { trio.replicas[follower].admission.updateDisk(hasSpace: true) }
    let retry = trio.request(Trio.put("k", "v", number: 1), at: leader, 2)
    trio.run(for: .seconds(1))
    guard case .written(let written) = trio.replies[retry] else {
      Issue.record("the retry is answered: \(String(describing: trio.replies[retry]))")
      return
    }
    #expect(written.revision == Revision(1), "it was executed once")
  }

  // Invariants: D14.
  @Test func aLeaderWithAFullDiskHandsOverToAMemberThatHasRoom() throws {
    for roomy in 1...2 {
      var trio = Trio()
      let leader = try trio.elect()
      let full = (leader + 3 - roomy) % 3
      trio.replicas[full].admission.updateDisk(hasSpace: false)
      trio.replicas[leader].admission.updateDisk(hasSpace: false)
      trio.settle()
      _ = trio.replicas[leader].transferLeadership(now: trio.now)
      trio.run(for: .milliseconds(100))
      #expect(trio.replicas[(leader + roomy) % 3].consensus.isLeader)
    }
  }

  /// The leader sent it again 25 to 200 times a second.
  // Invariants: D15.
  @Test func aSnapshotThatFindsNoRoomIsTriedLessAndLessOften() throws {
    var trio = Trio(snapshotByteCount: 500)
    trio.savesSnapshots = true
    let leader = try trio.elect()
    let follower = (leader + 1) % 3
    trio.lacksRoomForSnapshots = [follower]
    trio.isolated = [follower]
    for number in 1...60 as ClosedRange<UInt64> {
      _ = trio.request(Trio.put("k", "0123456789", number: number), at: leader, number)
      trio.run(for: .milliseconds(20))
    }
    trio.isolated = []
    trio.run(for: .seconds(10))
    #expect((3...6).contains(trio.refusedParts[follower]), "\(trio.refusedParts[follower]) tries")
    trio.run(for: .seconds(60))
    #expect((9...16).contains(trio.refusedParts[follower]), "it is tried every few seconds")
  }
}

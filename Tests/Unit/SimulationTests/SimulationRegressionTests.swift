import RoostStore
import RoostSimulation
import TestSupport
import Testing

/// What runs found, each as the smallest run that shows it.
@Suite struct SimulationRegressionTests {
  private static let second: UInt64 = 1_000_000_000

  /// Lives through all that a seed draws, and expects that nothing is found.
  @discardableResult
  private static func survive(
    _ seed: UInt64,
    seconds: UInt64 = 12,
    at place: SourceLocation = #_sourceLocation
  ) -> SimulationReport {
    let report = SimulatedCluster(
      SimulationPlan(seed: seed, length: seconds * second).shortened(settlingSeconds: 3),
      frontends: allFrontends
    ).run()
    #expect(report.passed, "\(report)", sourceLocation: place)
    return report
  }

  private static func run(_ plan: SimulationPlan) -> SimulationReport {
    SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
  }

  /// A calm cluster of three, to which these things happen one second after the other.
  private static func run(_ seed: UInt64, _ actions: FaultAction...) -> SimulationReport {
    var plan = SimulationPlan(calm: seed, length: UInt64(actions.count + 2) * second)
    plan.faults = actions.enumerated().map { number, action in
      Fault(time: UInt64(number + 1) * second, action: action)
    }
    return Self.run(plan)
  }

  /// Every client used to log in as the guest, so auth setup never finished and no workload ran.
  @Test func workloadRunsWithAuthEnabled() {
    var plan = SimulationPlan(calm: 1, length: 3 * Self.second)
    plan.hasUsers = true
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks[CoverageMark.guestServed.rawValue, default: 0] > 0)
  }

  /// A missing segment rewound the group numbers, and the next start replayed a stale group from a
  /// recycled segment.
  @Test func recycledSegmentIsNotReusedAfterCorruption() {
    Self.survive(19_617_700_014, seconds: 60)
  }

  /// Its bytes were applied as if they were requests.
  @Test func anEntryWithAMembershipMeansNothingToTheState() {
    let report = Self.run(
      1,
      .members(voters: [0, 1], learners: [2]),
      .members(voters: [0, 1, 2], learners: [])
    )
    #expect(report.passed, "\(report)")
    #expect(report.marks["membership changed", default: 0] >= 2)
  }

  /// The leader went back to what the node had acknowledged before, and no further, over and over.
  @Test func aNodeThatComesBackDamagedWithinATermIsHealed() {
    // Most draws hit what nobody misses.
    for draw in scaled(11, full: 7)...30 as ClosedRange<UInt64> {
      let report = Self.run(draw, .bitRot(node: Int(draw % 3), draw: draw, down: 300_000_000))
      #expect(report.passed, "draw \(draw): \(report)")
      if report.marks["damaged log healed by the others"] != nil { return }
    }
    Issue.record("none of the draws hit what was acknowledged")
  }

  /// The node came back without its disk, as somebody else, and was asked in again.
  // Invariants: B2.
  @Test func aLostDiskIsReplaced() {
    let report = Self.run(1, .diskLoss(node: 1, down: 300_000_000))
    #expect(report.passed, "\(report)")
    #expect(report.marks["disk lost", default: 0] == 1)
    #expect(report.marks["membership changed", default: 0] >= 2)
  }

  /// It lacks what the node has promised since, so the node must not start on it.
  // Invariants: D23.
  @Test func anOldCopyOfADirectoryIsRefused() {
    let copy = FaultAction.oldCopy(node: 1, down: 100_000_000)
    let report = Self.run(1, copy)
    #expect(report.passed, "\(report)")
    #expect(report.marks["old copy of a directory refused", default: 0] == 1)
    var plan = SimulationPlan(calm: 1, length: 3 * Self.second)
    plan.faults = [Fault(time: Self.second, action: copy)]
    plan.bug = .shell(.copyTakenForMoved)
    #expect(
      !Self.run(plan).passed,
      "whoever takes the copy for the original is found"
    )
  }

  /// TCP waited about as long again as the network had been parted before it sent anything.
  // Invariants: I3.
  @Test func aLongPartitionIsOverWithinTwoSeconds() {
    let span = 30 * Self.second
    var plan = SimulationPlan(calm: 3, length: span + 8 * Self.second)
    let apart = FaultAction.partition(side: [0], length: span)
    let others = FaultAction.partition(side: [1], length: span)
    plan.faults = [
      Fault(time: Self.second, action: apart), Fault(time: Self.second, action: others),
    ]
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    let outages = report.marks["majority without a leader for up to a second", default: 0]
    #expect(outages > 0, "there was something to recover from")
  }

  /// All of them did when they had applied as much, and every write waited for three busy disks.
  // Invariants: D28.
  @Test func membersWriteTheirSnapshotsOneAfterTheOther() {
    var plan = SimulationPlan(calm: 5, length: scaled(6, full: 12) * Self.second)
    plan.snapshotByteCount = scaled(300, full: 12_000)
    if !isFullTestRun {
      // A small state makes snapshots frequent.
      plan.stateLimits.historyRevisions = 5
      plan.stateLimits.historyAge = Self.second / 10
      for index in plan.clients.indices { plan.clients[index].hasSession = true }
    }
    plan.diskLatency.background = 5_000_000...30_000_000
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["snapshot saved", default: 0] >= 6, "\(report.marks)")
    #expect(report.marks["two members write snapshots at once"] == nil)
  }

  /// What it lacked had left the leader's memory: it was sent snapshot after snapshot, each of which came too late.
  // Invariants: D26.
  @Test func aMemberThatWasAwayIsServedFromTheDisk() {
    var plan = SimulationPlan(calm: 6, length: 12 * Self.second)
    plan.snapshotByteCount = scaled(1000, full: 4000)
    plan.faults = [
      Fault(time: 3 * Self.second, action: .partition(side: [2], length: 3 * Self.second)),
      Fault(time: 7 * Self.second, action: .badReads(node: 0, count: 1)),
      Fault(time: 7 * Self.second, action: .badReads(node: 1, count: 1)),
      Fault(time: 7 * Self.second, action: .partition(side: [2], length: 3 * Self.second)),
    ]
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["entries for a member read from the disk", default: 0] > 0)
  }

  /// The checker took another key's put of the same value for the one whose answer was lost.
  @Test func aPutIsFoundInTheLogByItsKeyToo() {
    Self.survive(75, seconds: 60)
  }

  /// A leader that had started from keys wrote no snapshot before its values were back.
  ///
  /// These waited for an entry to be committed, and that for the member that needed the snapshot.
  @Test(.enabled(if: isFullTestRun))
  func aLeaderWhoseValuesAreInFilesStillWritesASnapshotForAMember() {
    Self.survive(1_500_005_304)
  }

  /// Somebody had asked for its outcome before it arrived, and the checker missed the refusal for lack of rights.
  @Test func aBarredRequestIsNotAskedForRights() {
    Self.survive(1_500_004_325)
  }

  /// A member that was missing to commit anything needed a snapshot.
  ///
  /// The newest leaned on earlier ones, so it could not be sent, and the next was to come with the next entry.
  @Test(.enabled(if: isFullTestRun))
  func aMemberThatIsMissingForTheNextEntryIsSentASnapshot() {
    let report = Self.survive(990_000_178, seconds: 20)
    #expect(report.marks["snapshot leans on earlier ones", default: 0] > 0)
  }

  /// Damage took all that a founder had, and it founded the cluster anew beside the others.
  // Invariants: B2.
  @Test(.enabled(if: isFullTestRun))
  func aFounderWhoseLogIsDamagedFoundsNothing() {
    Self.survive(990_001_911, seconds: 20)
  }

  /// A founder loses its disk before the cluster is founded, or comes back while the others found it.
  ///
  /// One that had heard only the earlier life of the first never believed the next, and a first mend let a node that came
  /// back found a second cluster.
  // Invariants: B2.
  @Test(
    arguments: scaled(
      [(1_000_001_904, 12)],
      full: [(995_000_506, 15), (1_000_001_904, 12), (1_000_002_108, 12)]
    )
  )
  func foundersThatComeBackAreBelievedAndFoundNothingTwice(seed: UInt64, seconds: UInt64) {
    Self.survive(seed, seconds: seconds)
  }

  /// A full disk held a request that was in the log, and the client took the node's doubt for a refusal.
  // Invariants: E1.
  @Test func whatAFullDiskHoldsMayStillHappen() {
    Self.survive(1_800_000_326)
  }

  /// The one disk that knew of a new cluster was damaged before any other did: no protocol can help there.
  @Test func theOnlyDiskThatKnowsTheClusterIsNotDamaged() {
    Self.survive(1_700_000_538)
  }

  /// Its newest snapshot was damaged, and its log began behind the one before: the next segment seemed to have a group already.
  // Invariants: D2.
  @Test func aNodeThatWentBackToAnOlderSnapshotStartsOnceMore() {
    Self.survive(2_600_015_788)
  }

  /// The cluster remembered as many requests as it might, and a call that may have run before could not be sent again in time.
  @Test func aCallThatFindsNoRoomIsNoFailureOfTheCluster() {
    Self.survive(2_600_015_767)
  }

  /// A leader had an entry replaced by one of an older term, and the process was killed before the next was written.
  @Test func aLogThatALeaderCutMayEndInAnOlderTerm() {
    Self.survive(2_700_005_209)
  }

  /// A follower's connection to the leader had died while nobody used it, and the next write that it handed on was lost with it.
  @Test(.enabled(if: isFullTestRun))
  func aQuietConnectionThatIsDeadLosesNoWrite() {
    Self.survive(2_800_012_831)
  }
}

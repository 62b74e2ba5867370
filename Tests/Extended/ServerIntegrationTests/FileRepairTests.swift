import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostSimulation
import RoostStorage
import RoostStore
import RoostWire
import Testing

/// Tests repairing files from the state in memory.
@Suite struct FileRepairTests {
  /// A single-voter replica with real storage on a simulated disk.
  private struct Node {
    let disk: SimulatedDisk
    let storage: Storage
    var replica: Replica
    var effects = ReplicaEffects()
    var now = Instant(nanoseconds: 1_000_000_000)
    var repairs: [String] = []
    var failedSaveCount = 0
    private var requestID: UInt64 = 0

    init(on disk: SimulatedDisk = SimulatedDisk()) throws {
      let loader = StateLoader()
      let (journal, recovered, state) = try loader.openJournal(
        on: disk,
        as: JournalIdentity(cluster: ClusterID(7), node: NodeID(1)),
        incarnation: .zero,
        settings: .tiny,
        wasMoved: false
      )
      #expect(recovered.findings.isEmpty)
      self.disk = disk
      storage = Storage(journal, loader)
      var initialState = InitialState(recovered)
      if recovered.snapshot == nil {
        let membership = Membership(bootstrap: [Member(NodeID(1), contact: [1])])
        initialState.metadata = SnapshotMetadata(bootstrap: membership)
      }
      replica = Replica(
        id: NodeID(1),
        settings: RaftConfiguration(),
        initialState: initialState,
        state: state,
        random: SplitMix64(seed: 1),
        now: now,
        snapshotByteCount: 1000
      )
      replica.didStart(
        from: recovered.snapshot?.descriptor,
        appliedByteCount: recovered.appliedLog?.byteCount ?? 0
      )
      try run(turns: 20)
    }

    /// Runs turns that are 100 ms apart.
    mutating func run(turns: Int) throws {
      for _ in 0..<turns {
        now = now.advanced(by: .milliseconds(100))
        replica.tick(now: now)
        replica.finishTurn(now: now, into: &effects)
        var budget = WorkBudget(limit: 1 << 24)
        replica.applyCommitted(now: now, budget: &budget, into: &effects)
        for request in effects.storageRequests + [.scrub(now: now), .retry] {
          storage.perform(request)
        }
        effects = ReplicaEffects()
        disk.finish()
        for result in try storage.takeResults() {
          if case .scrubbed(let status) = result { repairs += status.newRepairs }
          if case .saveFailed = result { failedSaveCount += 1 }
          replica.handle(result, now: now)
        }
      }
    }

    mutating func put(_ key: UInt8) throws {
      requestID += 1
      let put = Put(key: [key], value: [UInt8](repeating: UInt8(requestID), count: 1200))
      let expiry = ClusterTime(replica.clusterTime(now: now).rawValue + 5_000_000_000)
      let identity = RequestIdentity.oneShot(OneShotID(high: 1, low: requestID), expiry: expiry)
      let request = Request(identity, .operation(.put(put))).encoded()
      let ticket = ClientTicket(connection: 1, correlationID: requestID)
      replica.handleRequest(request.span, from: ticket, now: now, into: &effects)
      try run(turns: 6)
    }

    /// The responses to reading each key.
    var values: [[UInt8]] {
      (UInt8(0)..<40).map { key in
        let query = Query.get(Get(key: [key])).encoded()
        var response: [UInt8] = []
        replica.state.read(query.span, into: &response)
        return response
      }
    }

    func snapshotNames() throws -> [String] { try disk.list().filter { $0.hasSuffix(".snapshot") } }

    func expectSameValuesAfterRestart() throws {
      let copy = disk.copy()
      copy.crash { false }
      let restarted = try Node(on: copy)
      #expect(restarted.values == values)
    }
  }

  @Test(arguments: [false, true]) func idleNodeReplacesDamagedSnapshot(isRemoved: Bool) throws {
    var node = try Node()
    for key in UInt8(0)..<3 { try node.put(key) }
    let name = try #require(try node.snapshotNames().last)
    if isRemoved {
      try node.disk.tamper(.remove(name))
    } else {
      try node.disk.flipBit(8 * 600, of: name)
    }
    // With these settings, the scrubber reads the files every ten seconds.
    try node.run(turns: isRemoved ? 20 : 120)
    #expect(node.repairs == [name])
    try node.expectSameValuesAfterRestart()
    for key in UInt8(3)..<8 {
      try node.put(key)
      try node.expectSameValuesAfterRestart()
    }
    #expect(try node.snapshotNames().count == 1 && node.repairs == [name])
  }

  @Test func repairsFileOnceDiskHasSpace() throws {
    var node = try Node()
    for key in UInt8(0)..<3 { try node.put(key) }
    try node.disk.tamper(.remove(node.snapshotNames()[0]))
    node.disk.capacity = node.disk.usedByteCount
    try node.run(turns: 60)
    #expect(node.failedSaveCount <= 6 && node.repairs.isEmpty)
    node.disk.capacity = nil
    try node.run(turns: 15)
    #expect(node.repairs.count == 1)
    try node.expectSameValuesAfterRestart()
  }

  @Test(arguments: [false, true]) func shutdownWaitsForRepair(isRepaired: Bool) {
    var driver = ServerDriver()
    var status = ScrubStatus()
    status.damagedFileCount = 1
    status.newDamage = ["1.snapshot"]
    driver.turn()
    driver.server.handleStorageCompletions([.scrubbed(status)])
    driver.server.beginShutdown()
    for _ in 0..<4 { driver.turn(after: .seconds(1)) }
    #expect(!driver.server.isStopped)
    #expect(driver.logLines.contains { $0.contains("damaged file: 1.snapshot") })
    if isRepaired { driver.server.handleStorageCompletions([.scrubbed(ScrubStatus())]) }
    driver.turn(after: isRepaired ? .milliseconds(1) : .seconds(3))
    #expect(driver.server.isStopped)
    #expect(driver.logLines.contains { $0.contains("stopping with damaged") } == !isRepaired)
  }
}

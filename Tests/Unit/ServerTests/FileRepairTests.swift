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

/// Tests repairing files from memory and bounding their number, on a replica that evicts values.
@Suite struct FileRepairTests {
  /// A single-voter replica with real storage on a simulated disk.
  private struct Node {
    let disk: SimulatedDisk
    let journal: Journal
    let storage: Storage
    var replica: Replica
    var effects = ReplicaEffects()
    var now = Instant(nanoseconds: 1_000_000_000)
    var repairs: [String] = []
    var failedSaveCount = 0
    private var requestID: UInt64 = 0

    init(on disk: SimulatedDisk = SimulatedDisk(), isDamaged: Bool = false) throws {
      var memory = MemoryLimits()
      memory.byteCount = 1
      memory.spaceAmplification = .max
      let loader = StateLoader(memoryLimits: memory)
      let (journal, recovered, state) = try loader.openJournal(
        on: disk,
        as: JournalIdentity(cluster: ClusterID(7), node: NodeID(1)),
        incarnation: .zero,
        settings: .tiny,
        wasMoved: false
      )
      #expect(isDamaged || recovered.findings.isEmpty)
      self.disk = disk
      requestID = isDamaged ? 100 : 0
      self.journal = journal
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
        state: state ?? loader.emptyState,
        random: SplitMix64(seed: 1),
        now: now,
        snapshotByteCount: 1000
      )
      replica.didStart(from: recovered)
      replica.memory = memory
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
      #expect(restarted.replica.corruptValueCount == 0 && replica.corruptValueCount == 0)
    }
  }

  @Test(arguments: [0, 1, 2]) func idleNodeReplacesRemovedSnapshot(position: Int) throws {
    var node = try Node()
    for key in UInt8(0)..<3 { try node.put(key) }
    try #require(node.replica.state.evictedByteCount == 3600)
    let name = try node.snapshotNames()[position]
    try node.disk.tamper(.remove(name))
    try node.run(turns: 20)
    #expect(node.repairs == [name])
    try node.expectSameValuesAfterRestart()
    // Later snapshots must not refer to offsets in a file that has since been rewritten.
    for key in UInt8(3)..<8 {
      try node.put(key)
      try node.expectSameValuesAfterRestart()
    }
    #expect(try node.snapshotNames().count >= node.replica.state.snapshotsInUse.count)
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

  /// Merging a base copies its values, which fails if one of them is unreadable.
  @Test func keepsSavingSnapshotsWhileValueIsUnreadable() throws {
    var node = try Node()
    for key in UInt8(0)..<3 { try node.put(key) }
    let name = try node.snapshotNames()[0]
    let bytes = try node.disk.read(name, at: 0, byteCount: 1 << 20)
    let value = try #require(bytes.firstRange(of: [UInt8](repeating: 1, count: 1200)))
    try node.disk.flipBit(8 * (value.lowerBound + 600), of: name)
    // An open simulated file doesn't see later damage, so restart the node.
    node = try Node(on: node.disk.copy(), isDamaged: true)
    try node.run(turns: 30)
    try #require(node.journal.damagedFileCount == 1)
    let evictedByteCount = node.replica.state.evictedByteCount
    for key in UInt8(3)..<30 { try node.put(key) }
    #expect(node.replica.state.evictedByteCount == evictedByteCount + 27 * 1200)
    #expect(try node.snapshotNames().contains(name) && node.replica.corruptValueCount == 1)
  }

  /// With few distinct keys, only the history refers to the older files.
  @Test(arguments: [UInt8(40), 2]) func boundsSnapshotFiles(keyCount: UInt8) throws {
    var node = try Node()
    var maxFileCount = 0
    for step in UInt8(0)..<40 {
      try node.put(step % keyCount)
      maxFileCount = max(
        maxFileCount,
        node.replica.state.snapshotsInUse.count,
        try node.snapshotNames().count
      )
    }
    #expect(maxFileCount == node.journal.settings.maxSnapshotFiles)
    #expect(node.repairs.isEmpty)
    try node.expectSameValuesAfterRestart()
  }

  @Test func mergingCopiesEachValueOnlyFewTimes() {
    var byteCounts: [LogIndex: UInt64] = [:]
    var writtenByteCount: UInt64 = 0
    for index in UInt64(1)...2000 {
      let retained = SnapshotMergePolicy.retainedBases(of: byteCounts, limit: 15)
      let size = byteCounts.filter { !retained.contains($0.key) }.values.reduce(1000, +)
      byteCounts = byteCounts.filter { retained.contains($0.key) }
      byteCounts[LogIndex(index)] = size
      writtenByteCount += size
      #expect(byteCounts.count <= 16)
    }
    #expect(writtenByteCount < 6 * 2000 * 1000)
  }

  @Test func mergesOnlyWhatLimitRequiresIfDiskSpaceIsShort() {
    let byteCounts = Dictionary(uniqueKeysWithValues: (1...16).map { (LogIndex($0), UInt64(1000)) })
    #expect(SnapshotMergePolicy.retainedBases(of: byteCounts, limit: 15).isEmpty)
    let retained = SnapshotMergePolicy.retainedBases(
      of: byteCounts,
      limit: 15,
      maxMergedByteCount: 0
    )
    #expect(retained.count == 15)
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

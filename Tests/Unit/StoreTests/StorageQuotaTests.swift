import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Tests the memory and disk quotas, and the retention of history.
@Suite struct StorageQuotaTests {
  private static let quota: UInt64 = 20_000

  /// A store with auth enabled, an ordinary user, and one of the quotas.
  private struct Store {
    var driver: Driver
    let user: Credential

    init(_ setting: ClusterSetting, _ value: UInt64 = StorageQuotaTests.quota) throws {
      driver = try Driver.withAuthEnabled()
      user = try driver.setUser("anna", ["write", "lock"])
      try configure(setting, value)
    }

    mutating func configure(_ setting: ClusterSetting, _ value: UInt64) throws {
      let reply = try driver.applyOneShot(.configure(setting, value), as: .admin)
      try #require(reply == .done)
    }

    /// Runs a command as the ordinary user, and returns its error code if it fails.
    mutating func error(_ command: Command) throws -> ErrorCode? {
      guard case .failure(let failure) = try driver.applyOneShot(command, as: user) else {
        return nil
      }
      return failure.code
    }

    /// Writes keys until one is rejected, and returns the number written.
    @discardableResult
    mutating func fill(valueSize: Int = 100, options: WriteOptions = WriteOptions()) throws -> Int {
      for index in 0..<1000 {
        guard let code = try error(.operation(write("k\(index)", valueSize, options))) else {
          continue
        }
        #expect(code == .storageQuotaExceeded)
        return index
      }
      Issue.record("the quota was never reached")
      return 1000
    }
  }

  // Invariants: S8.
  @Test(arguments: [ClusterSetting.memoryQuota, .diskQuota], [1, 127, 128, 9000])
  func rejectsGrowthAtQuotaAndResumesAfterDelete(setting: ClusterSetting, valueSize: Int) throws {
    var store = try Store(setting)
    try store.fill(valueSize: valueSize)
    try store.driver.reload()
    let usage = store.driver.state.storageUsage
    let used = setting == .memoryQuota ? usage.memory : usage.disk
    #expect((Self.quota..<Self.quota + UInt64(valueSize) + 300).contains(used))
    let revision = store.driver.state.revision
    let growth: [Command] = [
      .operation(write("new", 0)), .grantLease(ttl: 1000),
      .operation(.update(Update(key: Array("counter".utf8), .add(1)))),
      .operation(
        .transaction(TransactionOperation(then: [write("k0", valueSize), write("n", 1)]))
      ),
    ]
    for command in growth { #expect(try store.error(command) == .storageQuotaExceeded) }
    #expect(store.driver.state.revision == revision && store.driver.state.storageUsage == usage)
    #expect(try store.error(.operation(write("k0", valueSize))) == nil)
    #expect(try store.error(.operation(.delete(Delete(key: Array("k0".utf8))))) == nil)
    #expect(try store.error(.operation(write("new", 0))) == nil)
    #expect(try store.error(.operation(.deleteRange(DeleteRange(.all)))) == nil)
    #expect(store.driver.state.storageUsage == Footprint())
  }

  @Test func evictableValuesDoNotCountAgainstMemory() throws {
    var counts: [Int] = []
    for valueSize in [16, 127, 128, 9000] {
      var store = try Store(.memoryQuota)
      counts.append(try store.fill(valueSize: valueSize))
    }
    #expect(counts[1] < counts[0] && counts[2] == counts[0] && counts[3] == counts[0])
  }

  // Invariants: S8.
  @Test(arguments: [ClusterSetting.memoryQuota, .diskQuota])
  func locksAndRenewalsContinueAtQuota(setting: ClusterSetting) throws {
    var store = try Store(setting)
    let lease = try store.driver.grantLease(as: store.user)
    let withTTL = WriteOptions(lifetime: .milliseconds(60_000))
    try store.fill(options: withTTL)
    #expect(try store.error(.renewLeases([lease])) == nil)
    #expect(try store.error(.operation(write("k0", 100, withTTL))) == nil)
    let session = try store.driver.openSession(as: store.user)
    for (sequence, command) in [(1, acquire("job")), (2, .keepAlive), (3, .closeSession)] {
      let reply = try store.driver.apply(
        requestID(session, UInt64(sequence)),
        command,
        as: store.user
      )
      if case .failure(let failure) = reply { Issue.record("\(command) failed: \(failure)") }
    }
    #expect(store.driver.state.isStorageFull)
    // Expiration frees space too.
    store.driver.time += 61_000_000_000
    for _ in 0..<5 { _ = try store.driver.apply([UInt8]()) }
    #expect(store.driver.state.storageUsage == Footprint())
  }

  @Test func retryOfAcceptedWriteIsNotRejectedAtQuota() throws {
    var store = try Store(.memoryQuota)
    let session = try store.driver.openSession(as: store.user)
    let command = Command.operation(write("first", 1))
    let reply = try store.driver.apply(requestID(session, 1), command, as: store.user)
    try store.fill()
    #expect(try store.driver.apply(requestID(session, 1), command, as: store.user) == reply)
  }

  @Test func onlyAdminsChangeSettingsAndOnlyLeaderChangesDefaults() throws {
    var store = try Store(.memoryQuota)
    #expect(try store.error(.configure(.memoryQuota, 0)) == .permissionDenied)
    let forged = try store.driver.applyOneShot(.configure(.defaultMemoryQuota, 1), as: .admin)
    #expect(forged == .failure(Failure(.permissionDenied)))
    let hash = store.driver.state.settings.hash
    #expect(
      try store.driver.apply(.node, .configure(.defaultMemoryQuota, 999), as: .owner) == .done
    )
    #expect(store.driver.state.storageQuota.memory == Self.quota)
    #expect(store.driver.state.settings.hash != hash)
    try store.configure(.memoryQuota, 0)
    try store.driver.reload()
    #expect(store.driver.state.storageQuota == Footprint(memory: 999, disk: .max))
  }

  @Test func noSpaceAlarmRejectsWritesUntilAdminDisarmsIt() throws {
    var store = try Store(.memoryQuota)
    let lease = try store.driver.grantLease(as: store.user)
    #expect(try store.error(.operation(write("k0", 10))) == nil)
    let alarms = [Alarm(.noSpace, member: 1), Alarm(.noSpace, member: .max)]
    #expect(try store.error(.setAlarm(alarms[0], isActive: true)) == .permissionDenied)
    let hash = store.driver.state.settings.hash
    for alarm in alarms + alarms {
      #expect(try store.driver.applyOneShot(.setAlarm(alarm, isActive: true), as: .admin) == .done)
    }
    try store.driver.reload()
    #expect(store.driver.state.alarms == alarms && store.driver.state.settings.hash != hash)
    #expect(store.driver.state.restoredInNewEpoch().alarms == alarms)
    let rejected: [Command] = [
      .operation(write("k0", 1)), .operation(write("new", 0)), .grantLease(ttl: 1000),
      .operation(.update(Update(key: Array("counter".utf8), .add(1)))),
      .operation(.transaction(TransactionOperation(then: [write("n", 1)]))),
    ]
    for command in rejected { #expect(try store.error(command) == .storageQuotaExceeded) }
    #expect(try store.error(.renewLeases([lease])) == nil)
    #expect(try store.error(.operation(.deleteRange(DeleteRange(.all)))) == nil)
    #expect(try store.error(.setAlarm(alarms[0], isActive: false)) == .permissionDenied)
    for alarm in alarms {
      #expect(try store.error(.operation(write("new", 0))) == .storageQuotaExceeded)
      #expect(try store.driver.applyOneShot(.setAlarm(alarm, isActive: false), as: .admin) == .done)
    }
    #expect(try store.error(.operation(write("new", 0))) == nil)
    #expect(store.driver.state.settings.hash == hash)
  }

  @Test func limitsNumberOfAlarms() throws {
    var store = try Store(.memoryQuota)
    for member in 0...Alarm.maxCount {
      let command = Command.setAlarm(Alarm(.corrupt, member: UInt64(member)), isActive: true)
      let code = try store.driver.applyOneShot(command, as: .admin).code
      #expect(code == (member < Alarm.maxCount ? nil : .limitReached))
    }
    try store.driver.reload()
    #expect(store.driver.state.alarms.count == Alarm.maxCount)
  }

  @Test func sharedTablesShrinkWithMemory() throws {
    var driver = Driver()
    #expect(driver.state.capacity(of: .storedReplyBytes) == 1 << 30)
    _ = try driver.apply(.node, .configure(.defaultMemoryQuota, 128 << 20), as: .owner)
    #expect(driver.state.capacity(of: .storedReplyBytes) == 16 << 20)
    _ = try driver.apply(.node, .configure(.defaultMemoryQuota, 1 << 40), as: .owner)
    #expect(
      Resource.allCases.allSatisfy { driver.state.capacity(of: $0) == $0.capacity(in: .init()) }
    )
  }

  // MARK: History

  // Invariants: S5.
  @Test(arguments: [ClusterSetting.memoryQuota, .diskQuota])
  func historyUsesQuarterOfQuotaAndGivesWayToLiveData(setting: ClusterSetting) throws {
    var store = try Store(setting)
    for _ in 0..<200 { #expect(try store.error(.operation(write("hot", 100))) == nil) }
    #expect((4700...5000).contains(store.driver.state.keyspace.historyBytes))
    try store.fill()
    #expect((1...Self.quota / 32).contains(store.driver.state.keyspace.historyBytes))
  }

  // Invariants: S5.
  @Test func loweringHistorySizeCompactsIncrementallyWithoutRequests() throws {
    var store = try Store(.historySize, 100 << 20)
    for _ in 0..<60 { _ = try store.error(.operation(write("hot", 100_000))) }
    #expect(store.driver.state.oldestRevision == .zero)
    try store.configure(.historySize, 10_000)
    var entryCount = 0
    while store.driver.state.isHistoryOverLimit, entryCount < 50 {
      #expect(store.driver.state.nextDeadline == store.driver.state.time)
      _ = try store.driver.apply([UInt8]())
      entryCount += 1
    }
    #expect((3..<50).contains(entryCount))
  }

  @Test func idleClusterHonorsConfiguredRetention() throws {
    var store = try Store(.historyRetention, 60_000)
    for _ in 0..<5 { _ = try store.error(.operation(write("hot", 1))) }
    store.driver.time += 59_000_000_000
    _ = try store.driver.apply([UInt8]())
    var status = NodeStatus()
    store.driver.state.describeStorage(in: &status)
    #expect((59_000..<60_000).contains(status[.historyWindowMilliseconds]))
    #expect(status[.historyRetentionMilliseconds] == 60_000)
    #expect(status.isConfigured(.historyRetention) && !status.isConfigured(.historySize))
    #expect(store.driver.state.oldestRevision == .zero)
    store.driver.time = try #require(store.driver.state.nextDeadline).rawValue
    _ = try store.driver.apply([UInt8]())
    #expect(store.driver.state.oldestRevision == store.driver.state.revision)
    #expect(store.driver.state.nextDeadline == nil)
  }

  // MARK: Fragmentation

  @Test func defragmentationFreesSparseRetiredSegments() throws {
    var store = MVCCStore()
    let value = [UInt8](repeating: 1, count: 100)
    for index in 0..<4000 { store.put(Array("\(index)".utf8).span, value.span, lease: 0) }
    store.commit()
    store.tree.uniqueAllocator().retireSegments()
    for index in 0..<4000 where index % 20 != 0 { store.remove(Array("\(index)".utf8).span) }
    store.commit()
    while store.changes.count > 0 { _ = store.discardOldestChange() }
    let before = store.tree.uniqueAllocator().byteCount
    var next: [UInt8]? = []
    while let key = next { next = store.defragmentKeys(from: key, steps: 7) }
    #expect(store.tree.uniqueAllocator().byteCount < before / 3)
    for index in stride(from: 0, to: 4000, by: 20) {
      #expect(store.find(Array("\(index)".utf8).span)?.value == value)
    }
  }
}

private func write(
  _ key: String,
  _ valueSize: Int,
  _ options: WriteOptions = WriteOptions()
) -> Operation {
  .put(Put(key: Array(key.utf8), value: [UInt8](repeating: 1, count: valueSize), options: options))
}

import RoostBase
@testable import RoostStore
import RoostWire
import Testing
import TestSupport

/// Tests the storage quota and the retention of history.
@Suite struct StorageQuotaTests {
  private static let quota: UInt64 = 20_000
  /// The part of the quota that users who aren't admins may fill.
  private static let limit: UInt64 = 17_500

  /// A store with auth enabled, an ordinary user, and one setting.
  private struct Store {
    var driver: Driver
    var user: Credential

    init(_ setting: ClusterSetting, _ value: UInt64 = StorageQuotaTests.quota) throws {
      driver = try Driver.withAuthEnabled()
      user = try driver.setUser("anna", ["write", "lock"])
      try configure(setting, value)
    }

    mutating func configure(_ setting: ClusterSetting, _ value: UInt64) throws {
      let reply = try driver.applyOneShot(.configure(setting, value), as: .admin)
      try #require(reply == .done)
    }

    /// Applies the leader's decision that member 3 has room for `quota` bytes.
    mutating func report(quota: UInt64) throws {
      for command in [Command.configure(.supportedQuota, quota), .configure(.quotaMember, 3)] {
        let reply = try driver.apply(.node, command, as: .owner)
        try #require(reply == .done)
      }
    }

    /// Fills the store, and returns the first clause of the error for another write.
    mutating func rejection() throws -> String? {
      try fill()
      let reply = try driver.applyOneShot(.operation(write("new", 1)), as: user)
      guard case .failure(let failure) = reply else { return nil }
      return String(decoding: failure.bytes.prefix { $0 != UInt8(ascii: ",") }, as: UTF8.self)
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
    mutating func fill(
      valueSize: Int = 100,
      prefix: String = "k",
      options: WriteOptions = WriteOptions()
    ) throws -> Int {
      for index in 0..<1000 {
        guard let code = try error(.operation(write("\(prefix)\(index)", valueSize, options)))
        else {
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
  @Test(arguments: [1, 128, 1000])
  func rejectsGrowthAtQuotaAndResumesAfterDelete(valueSize: Int) throws {
    var store = try Store(.storageQuota)
    try store.fill(valueSize: valueSize)
    try store.driver.reload()
    let usage = store.driver.state.storageUsage
    #expect((Self.limit..<Self.limit + UInt64(valueSize + valueSize / 8) + 110).contains(usage))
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
    #expect(store.driver.state.storageUsage == 0)
  }

  @Test func valuesOfEverySizeCountTowardQuota() throws {
    var counts: [Int] = []
    for valueSize in [16, 128, 1000, 9000] {
      var store = try Store(.storageQuota)
      counts.append(try store.fill(valueSize: valueSize))
    }
    #expect(counts == [140, 70, 15, 1])
  }

  // Invariants: S8.
  @Test func locksAndRenewalsContinueAtQuota() throws {
    var store = try Store(.storageQuota)
    _ = try store.driver.setUser("anna", ["write", "lock", "limit leases 100"])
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
    #expect(store.driver.state.storageUsage == 0)
  }

  // Invariants: U6.
  @Test(arguments: [1, 1000, 9000, 19_000])
  func adminsKeepReserveInStorageQuota(valueSize: Int) throws {
    var store = try Store(.storageQuota)
    let anna = store.user
    for size in [valueSize, 1] { try store.fill(valueSize: size, prefix: "\(size)-") }
    var codes: [ErrorCode?] = []
    for user in [anna, anna.delegated, .admin, .owner] {
      store.user = user
      codes.append(try store.error(.operation(write("new\(codes.count)", 1))))
      codes.append(try store.error(.grantLease(ttl: 1000)))
    }
    #expect(codes == Array(repeating: .storageQuotaExceeded, count: 4) + [nil, nil, nil, nil])
    try store.fill(prefix: "admin")
    #expect(store.driver.state.storageUsage >= Self.quota)
  }

  // Invariants: U6.
  @Test func leasesOfUsersCannotFillStore() throws {
    var store = try Store(.storageQuota, 64_000)
    var counts: [Int] = []
    for rules in [[], ["limit leases 60"], [], [], [], ["admin"]] {
      let user = try store.driver.setUser("user\(counts.count)", rules)
      let grant = Command.grantLease(ttl: 10_000)
      counts.append(
        try (0..<70).count { _ in try store.driver.applyOneShot(grant, as: user).code == nil }
      )
    }
    #expect(counts == [50, 60, 50, 15, 0, 70])
    #expect(try store.fill() > 50)
  }

  @Test func retryOfAcceptedWriteIsNotRejectedAtQuota() throws {
    var store = try Store(.storageQuota)
    let session = try store.driver.openSession(as: store.user)
    let command = Command.operation(write("first", 1))
    let reply = try store.driver.apply(requestID(session, 1), command, as: store.user)
    try store.fill()
    #expect(try store.driver.apply(requestID(session, 1), command, as: store.user) == reply)
  }

  @Test func onlyAdminsChangeSettingsAndOnlyLeaderChangesSupportedQuota() throws {
    var store = try Store(.storageQuota)
    #expect(try store.error(.configure(.storageQuota, 0)) == .permissionDenied)
    for setting in [ClusterSetting.supportedQuota, .quotaMember, .isQuotaBelowUsage, .nextQuota] {
      let forged = try store.driver.applyOneShot(.configure(setting, 1), as: .admin)
      #expect(forged == .failure(Failure(.permissionDenied)))
    }
    let hash = store.driver.state.settings.hash
    try store.report(quota: 99_999)
    #expect(store.driver.state.storageQuota == Self.quota)
    #expect(store.driver.state.settings.hash != hash)
    try store.configure(.storageQuota, 0)
    try store.driver.reload()
    #expect(store.driver.state.storageQuota == 99_999)
  }

  // Invariants: S8.
  @Test func adminCanOnlyLowerQuota() throws {
    var store = try Store(.storageQuota)
    try store.report(quota: 30_000)
    #expect(try store.rejection() == "storage-quota is 20000 bytes (set by an admin)")
    let reason = "storage-quota can't exceed the 30000 bytes that node 3 has room for"
    let raised = try store.driver.applyOneShot(.configure(.storageQuota, 30_001), as: .admin)
    #expect(raised == .failure(Failure(.invalidSetting, detail: 30_000, bytes: Array(reason.utf8))))
    #expect(store.driver.state.storageQuota == Self.quota)
    try store.configure(.storageQuota, 30_000)
    // A setting that was valid doesn't outrank a member that shrinks later.
    try store.report(quota: 25_000)
    try store.driver.reload()
    let expected = "storage-quota is 25000 bytes (the most that node 3 has room for)"
    #expect(try store.rejection() == expected)
  }

  @Test func noSpaceAlarmRejectsWritesUntilAdminDisarmsIt() throws {
    var store = try Store(.storageQuota)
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
    var store = try Store(.storageQuota)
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
    _ = try driver.apply(.node, .configure(.supportedQuota, 128 << 20), as: .owner)
    #expect(driver.state.capacity(of: .storedReplyBytes) == 16 << 20)
    _ = try driver.apply(.node, .configure(.supportedQuota, 1 << 40), as: .owner)
    #expect(
      Resource.allCases.allSatisfy { driver.state.capacity(of: $0) == $0.capacity(in: .init()) }
    )
  }

  // MARK: History

  // Invariants: S5.
  @Test func historyUsesQuarterOfQuotaAndGivesWayToLiveData() throws {
    var store = try Store(.storageQuota)
    for _ in 0..<200 { #expect(try store.error(.operation(write("hot", 100))) == nil) }
    #expect((4700...5000).contains(store.driver.state.keyspace.historyBytes))
    try store.fill()
    store.user = .admin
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

  @Test func largeRevisionOutlastsSizeLimitOnlyWhileHeld() throws {
    var driver = Driver()
    driver.state.limits.historyBytes = 6400
    driver.state.limits.largeRevisionBytes = 10_000
    _ = try driver.transact((0..<300).map { write("k\($0)", 1) })
    _ = try driver.transact([write("later", 1)])
    #expect(driver.state.keyspace.changes.count == 301 && !driver.state.isHistoryOverLimit)
    try driver.runUntilIdle()
    #expect(driver.state.keyspace.changes.count <= 50)
  }

  // Invariants: S5.
  @Test func idleClusterExpiresDefaultHistoryExceptForNewestRevisions() throws {
    var driver = Driver()
    driver.state.limits.historyRevisions = 10
    driver.state.limits.cleanupSteps = 16
    let start = driver.time
    for _ in 0..<100 {
      driver.time += 10_000_000
      _ = try driver.transact([write("hot", 1)])
    }
    let entryCount = try driver.runUntilIdle()
    #expect(driver.state.oldestRevision == Revision(91))
    #expect((300..<330).contains((driver.time - start) / 1_000_000_000))
    #expect(entryCount < 110, "one entry for each one-shot ID, and a few for the history")
  }
}

extension Driver {
  /// Applies an empty entry at each deadline, as an idle leader does, and returns their number.
  @discardableResult
  mutating func runUntilIdle() throws -> Int {
    var entryCount = 0
    while let deadline = state.nextDeadline {
      time = max(time, deadline.rawValue)
      _ = try apply([UInt8]())
      entryCount += 1
      try #require(entryCount < 1000, "the state never becomes idle")
    }
    return entryCount
  }
}

private func write(
  _ key: String,
  _ valueSize: Int,
  _ options: WriteOptions = WriteOptions()
) -> Operation {
  .put(Put(key: Array(key.utf8), value: [UInt8](repeating: 1, count: valueSize), options: options))
}

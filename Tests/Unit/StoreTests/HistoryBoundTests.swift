import RoostBase
import RoostWire
import TestSupport
import Testing

@testable import RoostStore

/// Tests that the history stays proportional to the data, even if the writes never pause.
@Suite struct HistoryBoundTests {
  private static let second: UInt64 = 1_000_000_000

  private var driver = Driver()

  private mutating func configure(_ setting: ClusterSetting, _ value: UInt64) throws {
    let reply = try driver.applyOneShot(.configure(setting, value), as: .none)
    try #require(reply == .done)
  }

  private mutating func write(
    _ keys: Range<Int>,
    byteCount: Int,
    lifetime: KeyLifetime = .unbounded
  ) throws {
    let value = [UInt8](repeating: 1, count: byteCount)
    let options = WriteOptions(lifetime: lifetime)
    let puts = keys.map { Put(key: Array("\(10_000 + $0)".utf8), value: value, options: options) }
    let reply = try driver.transact(puts.map { .put($0) })
    try #require(reply.code == nil)
  }

  private mutating func delete(from key: Int = 0) throws {
    let range = KeyRange(from: Array("\(10_000 + key)".utf8), to: nil)
    _ = try driver.applyOneShot(.operation(.deleteRange(DeleteRange(range))), as: .none)
  }

  private mutating func wait(seconds: UInt64) throws {
    let end = driver.time + seconds * Self.second
    while let deadline = driver.state.nextDeadline?.rawValue, deadline <= end {
      driver.time = max(driver.time, deadline)
      _ = try driver.apply([UInt8]())
    }
    driver.time = end
  }

  enum Load: CaseIterable {
    case fillAndFlush, fillAndRevoke, largeAfterSmall, smallAfterLarge
  }

  // Invariants: S5.
  @Test(arguments: Load.allCases) mutating func footprintIsBoundedAfterEveryEntry(load: Load) throws
  {
    let quota: UInt64 = 60_000
    driver.state.limits.cleanupSteps = 2
    driver.state.limits.scanKeys = 32
    driver.state.limits.pageKeys = 32
    driver.state.limits.minCompactionBytes = 1
    try configure(.storageQuota, quota)
    var highest: UInt64 = 0
    for round in 0..<8 {
      let lease = try driver.grantLease(as: .none)
      for batch in 0..<8 {
        switch load {
        case .fillAndFlush: try write(batch * 60..<(batch + 1) * 60, byteCount: 1)
        case .fillAndRevoke:
          try write(batch * 30..<(batch + 1) * 30, byteCount: 1, lifetime: .lease(lease))
        // A budget in either changes or bytes alone is too small for one of these two.
        case .largeAfterSmall where round == 0, .smallAfterLarge where round > 0:
          try write(0..<100, byteCount: 0)
        case .largeAfterSmall, .smallAfterLarge: try write(100..<101, byteCount: 7000)
        }
        highest = max(highest, driver.state.footprint)
      }
      if load == .fillAndFlush { try delete() }
      _ = try driver.applyOneShot(.revokeLease(lease), as: .none)
      highest = max(highest, driver.state.footprint)
    }
    #expect(highest <= quota / 2 * 3)
  }

  // Invariants: S5.
  @Test mutating func defaultSizeFollowsDataUnlessOperatorAsksForMore() throws {
    try configure(.storageQuota, 8 << 30)
    try write(0..<10, byteCount: 10_000)
    #expect(driver.state.historyByteLimit == 128 << 20)
    driver.state.limits.minHistoryBytes = 10_000
    #expect(driver.state.historyByteLimit == driver.state.storageUsage / 2)
    try configure(.historyRetention, 3_600_000)
    #expect(driver.state.historyByteLimit == 2 << 30)
    try configure(.historySize, 5000)
    #expect(driver.state.historyByteLimit == 5000)
  }

  // Invariants: S5.
  @Test(arguments: [0, 200, 290, 5000] as [UInt64])
  mutating func deletedKeysStayReadableForRetentionTime(secondsBefore: UInt64) throws {
    driver.state.limits.minHistoryBytes = 10_000
    try configure(.storageQuota, 8 << 30)
    try write(0..<100, byteCount: 5000)
    try wait(seconds: secondsBefore)
    // The second deletion must get its own five minutes.
    for key in [50, 0] {
      let revision = driver.state.revision
      let limit = driver.state.historyByteLimit
      try delete(from: key)
      #expect(driver.state.historyByteLimit >= limit)
      try wait(seconds: 295)
      try driver.reload()
      _ = try driver.applyOneShot(put("0", "another write"), as: .none)
      #expect(driver.state.oldestRevision <= revision)
    }
    try wait(seconds: 400)
    #expect(driver.state.footprint < 11_000)
  }

  /// Copying the keys back takes long, and must not displace the ones that it hasn't read yet.
  @Test(arguments: [0, 5000]) mutating func undoingDeletionKeepsItsHistory(byteCount: Int) throws {
    driver.state.limits.minHistoryBytes = 1000
    try configure(.storageQuota, 8 << 30)
    try write(0..<100, byteCount: byteCount)
    let revision = driver.state.revision
    try delete()
    try wait(seconds: 240)
    for key in 0..<100 { try write(key..<key + 1, byteCount: byteCount) }
    #expect(driver.state.oldestRevision <= revision)
  }

  /// A tombstone has its own copy of the key, and deferred results keep a deletion in the history.
  // Invariants: S5.
  @Test(arguments: [false, true])
  mutating func footprintCoversMemoryOfDeletedLongKeys(defersResults: Bool) throws {
    let quota: UInt64 = 2 << 20
    driver.state.limits.replyBytes = 30_000
    try configure(.storageQuota, quota)
    for round in UInt8(0)..<3 {
      for index in 0... {
        let key = [round] + Array("\(index)".utf8) + [UInt8](repeating: 0, count: 3900)
        let reply = try driver.applyOneShot(.operation(.put(Put(key: key, value: []))), as: .none)
        guard reply.code == nil else { break }
      }
      _ = try driver.transact([.deleteRange(DeleteRange(.all, wantsPrevious: defersResults))])
      try driver.reload()
      #expect(driver.state.memoryByteCount < driver.state.footprint / 4 * 5 + 200_000)
      #expect(driver.state.footprint <= quota / 3 * 7)
    }
  }
}

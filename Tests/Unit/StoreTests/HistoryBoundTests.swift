import RoostBase
import RoostWire
import TestSupport
import Testing

@testable import RoostStore

/// Tests that the history stays proportional to the data, even if the writes never pause.
@Suite struct HistoryBoundTests {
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
    let (value, options) = ([UInt8](repeating: 1, count: byteCount), WriteOptions(lifetime: lifetime))
    let puts = keys.map { Put(key: Array("\(10_000 + $0)".utf8), value: value, options: options) }
    let reply = try driver.transact(puts.map { .put($0) })
    try #require(reply.code == nil)
  }

  private mutating func delete(from key: Int = 0) throws {
    let range = KeyRange(from: Array("\(10_000 + key)".utf8), to: nil)
    _ = try driver.applyOneShot(.operation(.deleteRange(DeleteRange(range))), as: .none)
  }

  enum Load: CaseIterable {
    case fillAndFlush, fillAndRevoke, largeAfterSmall, smallAfterLarge
  }

  // Invariants: S5.
  @Test(arguments: Load.allCases) mutating func footprintIsBoundedAfterEveryEntry(load: Load) throws {
    let quota: UInt64 = 60_000
    (driver.state.limits.cleanupSteps, driver.state.limits.scanKeys) = (2, 32)
    (driver.state.limits.pageKeys, driver.state.limits.minCompactionBytes) = (32, 1)
    try configure(.memoryQuota, quota)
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
}

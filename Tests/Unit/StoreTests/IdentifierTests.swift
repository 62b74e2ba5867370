import RoostBase
import RoostWire
import TestSupport
import Testing

@testable import RoostStore

/// Tests that no two clusters issue the same revision, fencing token, session ID, or lease ID.
@Suite struct IdentifierTests {
  private struct Issued {
    var ids: Set<UInt64> = []
    var tokens: [UInt64] = []
    var revisions: [UInt64] = []

    /// Opens sessions, grants leases, acquires locks, and writes keys, and then frees some IDs.
    init(by driver: inout Driver) throws {
      for _ in 0..<3 {
        let session = try driver.openSession(id: driver.state.appliedIndex.rawValue)
        let lease = try driver.grantLease(as: .none)
        let acquire = Acquire([Acquire.Target(session.encoded())], wait: 0)
        let reply = try driver.apply(requestID(session, 1), .acquire(acquire))
        if case .lock(.granted(let token)) = reply { tokens.append(token) }
        try #require(try driver.applyOneShot(put("k", "v"), as: .none).code == nil)
        revisions.append(driver.state.revision.rawValue)
        if ids.isEmpty { _ = try driver.applyOneShot(.revokeLease(lease), as: .none) }
        ids.formUnion([session.rawValue, lease])
      }
      try #require(ids.count == 6 && tokens.count == 3)
    }
  }

  private static let hour: UInt64 = 3_600_000_000

  private static func restore(_ backup: Driver, hoursLater hours: UInt64) throws -> Driver {
    var driver = backup
    driver.state.beginNewEpoch(at: ReplicatedState.testWallClock + hours * hour)
    // No two leaders take the same number of nanoseconds to receive their first request.
    driver.time += hours
    try driver.reload()
    return driver
  }

  // Invariants: K9.
  @Test func identifiersNeverRepeatAcrossRestoresOfAnyBackups() throws {
    var driver = Driver()
    var backups = [driver]
    var all = try Issued(by: &driver)
    for (hours, choice) in [1, 0, 1, 1, 3, 2].enumerated() {
      backups.append(driver)
      driver = try Self.restore(backups[choice], hoursLater: UInt64(hours) + 1)
      // Expire the restored leases, so that their slots are used again.
      if hours > 2 { try driver.runUntilIdle() }
      let issued = try Issued(by: &driver)
      #expect(all.ids.isDisjoint(with: issued.ids), "restore \(hours + 1)")
      all.ids.formUnion(issued.ids)
      all.tokens += issued.tokens
      all.revisions += issued.revisions
    }
    for values in [all.tokens, all.revisions] {
      #expect(values == Set(values).sorted() && values.allSatisfy { String($0).count <= 14 })
    }
  }

  /// The clocks are unset, at the end of 2025, too high, and behind an earlier restore.
  @Test(
    arguments: [0, 1_767_225_599_999_999, 2_767_225_600_000_000, 1_790_000_000_000_000] as [UInt64]
  )
  func restoreWithUnusableClockAddsFixedAmountAndReportsIt(clock: UInt64) throws {
    var driver = Driver()
    if clock == 1_790_000_000_000_000 { driver = try Self.restore(driver, hoursLater: 1) }
    _ = try Issued(by: &driver)
    let revision = driver.state.revision.rawValue
    let token = driver.state.locks.lastToken.rawValue
    #expect(driver.state.beginNewEpoch(at: clock).unusableClock == clock)
    #expect(driver.state.revision.rawValue - revision == 1_000_000_000)
    #expect(driver.state.locks.lastToken.rawValue - token == 1_000_000_000)
    let later = ReplicatedState.testWallClock + 24 * Self.hour
    #expect(driver.state.beginNewEpoch(at: later).unusableClock == nil)
    #expect(driver.state.revision.rawValue == 3_286_080_000_000)
    #expect(driver.state.locks.lastToken.rawValue == 3_286_080_000_000)
  }

  @Test func bumpReplacesClockOnlyForRevision() throws {
    var driver = Driver()
    _ = try Issued(by: &driver)
    let revision = driver.state.revision.rawValue
    let summary = driver.state.beginNewEpoch(at: ReplicatedState.testWallClock, revisionBump: 7)
    #expect(summary.revisionBump == 7 && summary.unusableClock == nil)
    #expect(driver.state.revision.rawValue == revision + 7)
    #expect(driver.state.locks.lastToken.rawValue == 3_277_440_000_000)
  }

  // Invariants: K9.
  @Test func newClusterRejectsSessionsAndLeasesOfOldOne() throws {
    var old = Driver()
    var new = Driver()
    new.time += 1
    let ids = try Issued(by: &old).ids
    #expect(try ids.isDisjoint(with: Issued(by: &new).ids))
    for id in ids.sorted() where id & 1 == 0 {
      #expect(try new.apply(requestID(SessionID(id), 1), put("paid", "1")).code == .sessionExpired)
    }
  }

  @Test func userCannotClaimIDThatAnyEarlierClusterGenerated() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", [])
    let bert = try driver.setUser("bert", [])
    var ids = [try driver.grantLease(as: anna)]
    let backup = driver
    for hours in UInt64(1)...4 {
      // The third restore reaches an epoch that the last one is behind.
      driver = try Self.restore(hours == 3 ? driver : backup, hoursLater: hours)
      ids += [try driver.grantLease(as: anna), try driver.grantLease(as: anna)]
    }
    try driver.runUntilIdle()
    for id in ids {
      #expect(try driver.applyOneShot(.grantNamedLease(id: id, ttl: 1000), as: bert).code != nil)
    }
    // Counters, timestamps, and random numbers remain available.
    for id: UInt64 in [1, 1 << 25 | 1, 1 << 32, 1_800_000_000_000_000, 0x694D_A1B2_C3D4_E5F7] {
      #expect(try driver.applyOneShot(.grantNamedLease(id: id, ttl: 1000), as: bert).code == nil)
    }
  }
}

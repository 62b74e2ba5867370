import RoostBase
import RoostWire
import TestSupport
import Testing

@testable import RoostStore

/// Tests the leases, sessions, and locks of a state that seeds a new cluster.
@Suite struct NewEpochTests {
  private static let second: UInt64 = 1_000_000_000

  private static func put(_ key: String, _ lifetime: KeyLifetime) -> Command {
    let options = WriteOptions(lifetime: lifetime)
    return .operation(.put(Put(key: Array(key.utf8), value: [1], options: options)))
  }

  private static func restore(_ driver: inout Driver) throws -> RestoreSummary {
    let summary = driver.state.beginNewEpoch(at: ReplicatedState.testWallClock)
    driver.time = driver.state.time.rawValue
    try driver.reload()
    return summary
  }

  private static func keyCount(of driver: inout Driver, after seconds: UInt64) throws -> UInt64 {
    driver.time += seconds * second
    _ = try driver.apply([UInt8]())
    return driver.state.status.keys
  }

  private static func grant(in driver: inout Driver) throws -> UInt64 {
    let reply = try driver.applyOneShot(.grantLease(ttl: 10_000), as: .none)
    guard case .leaseGranted(let id, _) = reply else { throw Failure(.leaseNotFound) }
    return id
  }

  @Test func userCannotTakeOverIDOfRestoredLease() throws {
    var driver = try Driver.withAuthEnabled()
    let anna = try driver.setUser("anna", [])
    let bert = try driver.setUser("bert", [])
    let lease = try driver.grantLease(as: anna)
    _ = try Self.restore(&driver)
    _ = try Self.keyCount(of: &driver, after: 11)
    let reply = try driver.applyOneShot(.grantNamedLease(id: lease, ttl: 1000), as: bert)
    #expect(reply.code == .leaseExists && driver.state.leases.count == 0)
  }

  @Test func salvageKeepsLeasesWhoseRenewalsMayHaveBeenLost() throws {
    var driver = Driver()
    let lease = try Self.grant(in: &driver)
    _ = try driver.applyOneShot(Self.put("leased", .lease(lease)), as: .none)
    driver.state.assumeRenewals(at: ClusterTime(driver.time + 60 * Self.second))
    #expect(try Self.keyCount(of: &driver, after: 65) == 1)
    #expect(try Self.keyCount(of: &driver, after: 6) == 0)
  }

  @Test func restoreKeepsSettingsAndUsage() throws {
    var driver = Driver()
    _ = try driver.applyOneShot(Self.put("ttl", .milliseconds(10_000)), as: .none)
    _ = try driver.applyOneShot(.configure(.storageQuota, 100), as: .none)
    let usage = driver.state.storageUsage
    _ = try Self.restore(&driver)
    #expect(driver.state.storageUsage == usage && driver.state.isStorageFull)
  }

  // Invariants: K9.
  @Test func restoreRestartsLeasesAndDropsSessionKeys() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 60_000)
    let lease = try Self.grant(in: &driver)
    let commands: [Command] = [
      .grantNamedLease(id: 42, ttl: 10_000), Self.put("generated", .lease(lease)),
      Self.put("named", .lease(42)), Self.put("ttl", .milliseconds(10_000)),
      Self.put("session", .lease(session.rawValue)),
    ]
    for (index, command) in commands.enumerated() {
      #expect(try driver.apply(requestID(session, UInt64(index) + 1), command).code == nil)
    }
    #expect(try Self.keyCount(of: &driver, after: 9) == 4)
    let summary = try Self.restore(&driver)
    #expect(summary.sessionKeyCount == 1 && summary.leaseCount == 3)
    #expect(try Self.restore(&driver).sessionKeyCount == 0)
    #expect(try Self.keyCount(of: &driver, after: 9) == 3)
    #expect(
      try driver.applyOneShot(.renewLeases([lease, 42]), as: .none) == .renewed([true, true])
    )
    #expect(try Self.grant(in: &driver) >> 56 == 2)
    #expect(try Self.keyCount(of: &driver, after: 1) == 2)
    #expect(try Self.keyCount(of: &driver, after: 9) == 0)
    #expect(try driver.applyOneShot(.renewLeases([lease]), as: .none) == .renewed([false]))
    #expect(driver.state.hasAccurateQuotas)
  }

  @Test func snapshotFailsIfValueInMemoryIsCorrupt() throws {
    var driver = Driver()
    _ = try driver.applyOneShot(Self.put("k", .unbounded), as: .none)
    let key = Array("k".utf8)
    let found = driver.state.keyspace.find(key.span)
    let record = try #require(found)
    // SAFETY: The one-byte value follows the header and the key.
    unsafe UnsafeMutableRawPointer(mutating: record.start)
      .storeBytes(of: 0, toByteOffset: record.headerByteCount + 1, as: UInt8.self)
    var encoder = StateEncoder(of: driver.state)
    while encoder.nextChunk() != nil {}
    let detail = "checksum mismatch in a record from revision \(record.modified)"
    #expect(encoder.failure == .memoryCorruption(detail))
  }

  // Invariants: K9.
  @Test func restoreKeepsClusterTimeAndDeduplicatesOneShotRequest() throws {
    var driver = Driver()
    let expiry = ClusterTime(driver.time + 10 * Self.second)
    let id = RequestIdentity.oneShot(OneShotID(high: 1, low: 1), expiry: expiry)
    let reply = try driver.apply(id, Self.put("k", .unbounded))
    let time = driver.state.time
    driver.state = try ReplicatedState(chunks: Self.backup(of: driver.state))
    _ = try Self.restore(&driver)
    let revision = driver.state.revision
    #expect(driver.state.time == time)
    #expect(try driver.apply(id, Self.put("k", .unbounded)) == reply && reply.code == nil)
    #expect(driver.state.revision == revision)
    _ = try Self.keyCount(of: &driver, after: 11)
    #expect(driver.state.replyCache.isEmpty && driver.state.hasAccurateQuotas)
  }

  private static func backup(of state: ReplicatedState) -> [[UInt8]] {
    var encoder = StateEncoder(backupOf: state)
    var chunks = [[UInt8]]()
    while let chunk = encoder.nextChunk() { chunks.append(chunk) }
    return chunks
  }

  @Test func retryAfterRestoreDoesNotRunAgainIfBackupOmitsItsReply() throws {
    var driver = Driver()
    _ = try driver.applyOneShot(Self.put("k", .unbounded), as: .none)
    let expiry = ClusterTime(driver.time + 10 * Self.second)
    let id = RequestIdentity.oneShot(OneShotID(high: 1, low: 1), expiry: expiry)
    let delete = Delete(key: Array("k".utf8), options: WriteOptions(wantsPrevious: true))
    #expect(try driver.apply(id, .operation(.delete(delete))).code == nil)
    _ = try driver.applyOneShot(Self.put("k", .unbounded), as: .none)
    driver.state = try ReplicatedState(chunks: Self.backup(of: driver.state))
    _ = try Self.restore(&driver)
    #expect(try driver.apply(id, .operation(.delete(delete))).code == .alreadyAcknowledged)
    #expect(driver.state.status.keys == 1)
  }

  @Test(arguments: UInt64(1)...2)
  func backupOfRandomStateRestoresSameKeys(seed: UInt64) throws {
    var driver = Driver(limits: .tiny)
    var workload = RandomWorkload(seed: seed)
    for step in 1...300 {
      let batch = workload.batch()
      driver.time = workload.time
      for reply in try driver.apply(batch) { workload.observe(reply) }
      guard step % 30 == 0 else { continue }
      var backup = driver
      backup.state = try ReplicatedState(chunks: Self.backup(of: driver.state))
      #expect(backup.state.stateHash == StateEncoder(backupOf: driver.state).stateHash)
      var expected = driver
      #expect(try Self.restore(&backup) == Self.restore(&expected))
      #expect(try backup.read(.range(RangeQuery(.all))) == expected.read(.range(RangeQuery(.all))))
    }
  }
}

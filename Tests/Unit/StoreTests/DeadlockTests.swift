import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests deadlock detection among nested lock requests.
@Suite struct DeadlockTests {
  private var driver = Driver()
  private var sequence: UInt64 = 0

  private mutating func request(_ command: Command, in session: SessionID) -> Request {
    sequence += 1
    return Request(requestID(session, sequence, acked: sequence), command)
  }

  private mutating func acquire(
    _ name: UInt8,
    _ mode: Acquire.Mode,
    parent: UInt64 = 0,
    in session: SessionID
  ) throws -> Reply? {
    let acquire = Acquire([Acquire.Target([name], mode)], owner: sequence, parent: parent)
    let request = request(.acquire(acquire), in: session)
    return try driver.apply([request]).first
  }

  private static func randomTargets(_ random: inout SplitMix64) -> [Acquire.Target] {
    let first = random.below(6)
    return (0...(random.chance(1, in: 5) ? 1 : 0)).map { (offset: UInt64) in
      let name = UInt8((first + offset) % 6)
      guard name >= 2 else { return .init([name], .permits(1 + UInt32(random.below(2)), of: 3)) }
      return .init([name], random.chance(1, in: 2) ? .shared : .exclusive)
    }
  }

  // Invariants: F22.
  @Test(arguments: UInt64(1)...scaled(2, full: 40))
  mutating func nestedRequestsMatchModelAcrossSnapshots(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    var model = Model(matching: driver.state)
    var sessions: [SessionID] = []
    for id in UInt64(1)...3 {
      let identity = RequestIdentity.oneShot(.init(high: 0, low: id), expiry: .init(driver.time))
      let open = [Request(identity, .openSession(OpenSession(ttl: 10_000)))]
      _ = model.apply(open, time: driver.time)
      guard case .sessionOpened(let opened)? = try driver.apply(open).first else { continue }
      sessions.append(opened.session)
    }
    var deadlockCount = 0
    for step in 0..<300 {
      let grants = model.lockRequests.filter { $0.token != 0 }
      let grant = grants.isEmpty ? nil : grants[Int(random.below(UInt64(grants.count)))]
      let parent = random.chance(3, in: 4) ? grant?.token ?? 0 : 0
      let acquire = Acquire(Self.randomTargets(&random), owner: sequence, parent: parent)
      let releases = grant != nil && random.below(24) < model.lockRequests.count
      let next = request(
        releases ? .release(Release(token: grant?.token ?? 0)) : .acquire(acquire),
        in: (releases || parent != 0 ? grant.map { SessionID($0.session) } : nil)
          ?? sessions[step % 3]
      )
      let replies = try driver.apply([next])
      let expected = model.apply([next], time: driver.time, hints: replies)
      try #require(replies == expected, "step \(step): \(next)")
      if case .failure(let failure)? = replies.first, failure.code == .deadlock {
        deadlockCount += 1
      }
      if step % 50 == 0 { driver.state = try .init(chunks: driver.state.snapshotChunks()) }
    }
    #expect(deadlockCount > 0)
    let nestedCount = model.lockRequests.count { $0.parent != 0 }
    #expect(driver.state.locks.childIndex.count == nestedCount)
  }

  @Test mutating func visitingNestedRequestsStopsWhenAsked() throws {
    let session = try driver.openSession()
    let other = try driver.openSession(id: 2)
    _ = try acquire(1, .exclusive, in: session)
    _ = try acquire(2, .exclusive, in: other)
    _ = try acquire(3, .exclusive, parent: 1, in: session)
    let waiter = request(.acquire(Acquire([Acquire.Target([2], .exclusive)])), in: session)
    _ = try driver.apply([waiter])
    let locks = driver.state.locks
    let grant = try #require(
      locks.findRequest(withToken: LockToken(1)).flatMap { locks.requests[$0] }
    )
    let counts = [true, false].map { continues in
      var count = 0
      locks.forEachNestedRequest(of: grant) { _ in
        count += 1
        return continues
      }
      return count
    }
    #expect(counts == [2, 1])
  }

  @Test mutating func findsDeadlockBehindQueueLongerThanSearchLimit() throws {
    let session = try driver.openSession()
    _ = try acquire(1, .shared, in: session)
    _ = try acquire(1, .exclusive, in: session)
    let readers = (0..<LockTable.maxDeadlockVisits).map { _ in
      request(.acquire(Acquire([Acquire.Target([1], .shared)], owner: sequence)), in: session)
    }
    _ = try driver.apply(readers)
    guard case .failure(let failure)? = try acquire(1, .shared, parent: 1, in: session) else {
      Issue.record("the request was queued")
      return
    }
    #expect(failure.code == .deadlock)
  }
}

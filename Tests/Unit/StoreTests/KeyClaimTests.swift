import RoostBase
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests the enqueue, claim, unlock, and reserve operations.
@Suite struct KeyClaimTests {
  private static let prefix = Array("q/".utf8)

  /// A store with two sessions of a user that is restricted to the prefix `q/`.
  private struct Store {
    var driver: Driver
    let user: Credential
    let sessions: [SessionID]
    var sequence: UInt64 = 0

    init(rules: [String] = ["write q/", "lock q/"]) throws {
      driver = try Driver.withAuthEnabled()
      user = try driver.setUser("anna", rules)
      sessions = [try driver.openSession(as: user), try driver.openSession(as: user)]
    }

    @discardableResult
    mutating func run(_ command: Command, in session: Int = 0) throws -> Reply {
      sequence += 1
      return try driver.apply(requestID(sessions[session], sequence), command, as: user)
    }

    @discardableResult
    mutating func enqueue(_ values: [UInt8], delay: UInt64 = 0) throws -> Reply {
      try transact(values.map { .enqueue(Enqueue(prefix: prefix, value: [$0], delay: delay)) })
    }

    @discardableResult
    mutating func transact(_ steps: [Operation], in session: Int = 0) throws -> Reply {
      try run(.operation(.transaction(TransactionOperation(then: steps))), in: session)
    }

    @discardableResult
    mutating func claim(wait: UInt64 = .max, in session: Int = 0) throws -> Reply {
      try run(.acquire(Acquire([Acquire.Target(prefix, .claim)], wait: wait)), in: session)
    }

    /// Applies an empty entry after the given time.
    mutating func advance(milliseconds: UInt64) throws {
      driver.time += milliseconds * 1_000_000
      _ = try driver.apply([Request]())
    }

    /// Returns the results that the last entry sent to waiters.
    func resolved() throws -> [Reply] {
      try driver.output.events.compactMap { event in
        let bytes = Array(driver.output.eventBytes[event.bytes])
        guard case .lockResolved(_, let reply) = try Event(decodingAll: bytes) else { return nil }
        return reply
      }
    }

    /// Returns the first byte of each claimed key's value.
    func values(of claims: [Reply]) throws -> [UInt8] {
      try claims.compactMap { claim in
        let query = Query.get(Get(key: try fence(of: claim).lock))
        guard case .value(_, let entry) = try driver.read(query, as: .admin) else { return nil }
        return entry?.value.first
      }
    }
  }

  private static func fence(of reply: Reply) throws -> Fence {
    var fence: Fence?
    if case .lock(.claimed(let token, let key)) = reply { fence = Fence(lock: key, token: token) }
    return try #require(fence, "\(reply)")
  }

  @Test func claimsKeysInOrderOfCreation() throws {
    var store = try Store()
    try store.enqueue([1, 2])
    try store.enqueue([3])
    let claims = [try store.claim(), try store.claim(in: 1), try store.claim()]
    #expect(try store.values(of: claims) == [1, 2, 3])
    #expect(try store.claim(wait: 0).code == .lockBusy)
  }

  @Test(arguments: 0..<UInt64(4)) func cursorsDoNotAffectResults(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    var limits = StateLimits()
    limits.claimKeys = seed % 2 == 0 ? 20 : 200
    var cached = Driver(limits: limits)
    let session = try cached.openSession(id: 1)
    var uncached = cached
    for sequence in 1...UInt64(600) {
      func key() -> [UInt8] {
        Array("q/\(random.below(90))\(random.chance(1, in: 30) ? "/" : "")".utf8)
      }
      let target = Acquire.Target(Self.prefix, .claim)
      let lastToken = cached.state.locks.lastToken.rawValue
      let command: Command
      switch random.below(20) {
      case 0:
        let puts = (0..<random.below(60)).map { _ in Operation.put(Put(key: key(), value: [])) }
        command = .operation(.transaction(TransactionOperation(then: puts)))
      case 1...3: command = .operation(.delete(Delete(key: key())))
      case 4: command = .acquire(Acquire([Acquire.Target(key())], owner: sequence))
      case 5...10: command = .release(Release(token: random.below(lastToken + 1), name: []))
      case 11: command = .acquire(Acquire([target], owner: sequence, wait: .max))
      default: command = .acquire(Acquire([target], owner: sequence))
      }
      uncached.state.locks.claimCursors = ClaimCursors()
      let id = requestID(session, sequence, acked: sequence)
      let replies = [try cached.apply(id, command), try uncached.apply(id, command)]
      try #require(
        replies[0] == replies[1] && cached.output.eventBytes == uncached.output.eventBytes
      )
    }
    #expect(cached.state.locks.lastToken.rawValue > 40)
  }

  @Test func largeTransactionUnlocksAndWakesWaiterOnlyIfItCommits() throws {
    var store = try Store()
    try store.enqueue([1])
    let fence = try Self.fence(of: store.claim())
    try store.claim(in: 1)
    let steps = Array(
      repeating: Operation.enqueue(Enqueue(prefix: Self.prefix, value: [2])),
      count: 600
    )
    let forbidden = Operation.put(Put(key: [1], value: []))
    #expect(try store.transact(steps + [forbidden]).code == .permissionDenied)
    #expect(try store.transact(steps + [.unlock(fence)], in: 1).code == .lockNotHeld)
    #expect(try store.resolved().isEmpty && store.driver.state.status.keys == 1)
    try store.transact(steps + [.delete(Delete(key: fence.lock)), .unlock(fence)])
    #expect(try store.values(of: store.resolved()) == [2])
    #expect(store.driver.state.status.lockRequests == 1)
  }

  @Test func eachNewKeyWakesOneWaiterAcrossSnapshot() throws {
    var store = try Store()
    for ahead in 0..<UInt64(4) { #expect(try store.claim() == .lock(.waiting(ahead: ahead))) }
    let firstSequence = store.sequence - 3
    try store.driver.reload()
    try store.enqueue([1, 2])
    #expect(
      store.driver.output.events.map(\.sequence.rawValue) == [firstSequence, firstSequence + 1]
    )
    #expect(try store.values(of: store.resolved()) == [1, 2])
    try store.run(put("q/nested/a", "x"))
    #expect(try store.resolved().isEmpty)
    try store.run(put("q/plain", "x"))
    #expect(try store.resolved().map { try Self.fence(of: $0).lock } == [Array("q/plain".utf8)])
  }

  @Test func retriedEnqueueAndClaimTakeEffectOnce() throws {
    var store = try Store()
    try store.claim()
    let written = try store.enqueue([1])
    let claimed = try #require(try store.resolved().first)
    store.sequence -= 2
    #expect(try store.claim() == claimed)
    #expect(try store.enqueue([1]) == written)
    // The claim's result is also available after its reply has been acknowledged.
    let session = store.sessions[0]
    _ = try store.driver.apply(requestID(session, 3, acked: 3), .keepAlive, as: store.user)
    store.sequence = 0
    #expect(try store.claim() == claimed)
    #expect(store.driver.state.status.keys == 1)
  }

  @Test func expiredSessionPassesKeyToWaiter() throws {
    var store = try Store()
    try store.enqueue([1])
    let fence = try Self.fence(of: store.claim())
    try store.advance(milliseconds: 6000)
    try store.run(.keepAlive, in: 1)
    try store.claim(in: 1)
    try store.advance(milliseconds: 6000)
    #expect(try store.values(of: store.resolved()) == [1])
    #expect(try store.transact([.unlock(fence)], in: 1).code == .fenced)
  }

  @Test func delayedKeyIsGrantedWhenDue() throws {
    var store = try Store()
    try store.enqueue([2], delay: 2000)
    try store.claim()
    try store.claim()
    try store.enqueue([1], delay: 1000)
    try store.driver.reload()
    for value in [1, 2] as [UInt8] {
      try store.advance(milliseconds: 999)
      #expect(try store.resolved().isEmpty)
      try store.advance(milliseconds: 1)
      #expect(try store.values(of: store.resolved()) == [value])
    }
    #expect(try store.enqueue([3], delay: StateLimits.maxTTL).code == nil)
    #expect(try store.enqueue([3], delay: StateLimits.maxTTL + 1).code == .invalidTTL)
  }

  @Test func restoreKeepsRemainingDelay() throws {
    var store = try Store()
    try store.enqueue([1], delay: 5000)
    _ = store.driver.state.beginNewEpoch(at: ReplicatedState.testWallClock)
    store.driver.time = store.driver.state.time.rawValue
    let session = try store.driver.openSession(as: store.user)
    let claim = Command.acquire(Acquire([Acquire.Target(Self.prefix, .claim)]))
    let reply = try store.driver.apply(requestID(session, 1), claim, as: store.user)
    #expect(reply == .lock(.waiting(ahead: 0)))
    try store.advance(milliseconds: 5000)
    #expect(try store.values(of: store.resolved()) == [1])
  }

  @Test func unlockTakesEffectOnlyIfHolderCommits() throws {
    var store = try Store()
    try store.enqueue([1])
    let fence = try Self.fence(of: store.claim())
    try store.claim(in: 1)
    let failure = Operation.delete(Delete(key: fence.lock, options: .init(condition: .absent)))
    #expect(try store.transact([.unlock(fence), failure]).code == .conditionFailed)
    #expect(try store.transact([.unlock(fence)], in: 1).code == .lockNotHeld)
    #expect(try store.resolved().isEmpty)
    #expect(try store.transact([.unlock(fence)]).code == nil)
    let next = try Self.fence(of: #require(try store.resolved().first))
    #expect(next.lock == fence.lock && next.token > fence.token)
    try store.transact([.delete(Delete(key: next.lock)), .unlock(next)], in: 1)
    #expect(store.driver.state.status.keys == 0 && store.driver.state.status.locks == 0)
  }

  @Test func holdingPrefixLockPausesClaims() throws {
    var store = try Store()
    let token = try #require(try store.run(acquire("q/"), in: 1).grantedToken)
    try store.claim()
    try store.enqueue([1])
    #expect(try store.resolved().isEmpty)
    try store.run(.release(Release(token: token)), in: 1)
    #expect(try store.values(of: store.resolved()) == [1])
  }

  @Test func claimAndRequeueWorkAtQuota() throws {
    var store = try Store()
    try store.enqueue([1])
    _ = try store.driver.applyOneShot(.configure(.storageQuota, 1), as: .admin)
    #expect(try store.enqueue([2]).code == .storageQuotaExceeded)
    let fence = try Self.fence(of: store.claim())
    let requeue = Operation.enqueue(Enqueue(prefix: Self.prefix, value: [1]))
    #expect(try store.transact([.delete(Delete(key: fence.lock)), requeue]).code == nil)
  }

  @Test(arguments: [["write q/"], ["lock q/"], ["write q/@", "lock q/"]])
  func claimNeedsLockAndReadPermissionForPrefix(rules: [String]) throws {
    var store = try Store(rules: rules)
    #expect(try store.claim().code == .permissionDenied)
    #expect(try store.enqueue([1]).code == (rules == ["write q/"] ? nil : .permissionDenied))
  }

  @Test func enqueueRespectsPrefixBindingAndKeyLimit() throws {
    var store = try Store()
    let maxSuffix = CommandLimits.lockNameByteCount - KeyStamp.byteCount - Self.prefix.count
    for (count, code) in [(maxSuffix, nil), (maxSuffix + 1, .tooLarge)] as [(Int, ErrorCode?)] {
      let enqueue = Enqueue(
        prefix: Self.prefix,
        suffix: Array(repeating: 97, count: count),
        value: [1]
      )
      #expect(try store.transact([.enqueue(enqueue)]).code == code)
    }
    #expect(try store.values(of: [store.claim()]) == [1])
    let binding = BindPrefix(prefix: Self.prefix, lock: [120])
    _ = try store.driver.applyOneShot(.bindPrefix(binding), as: .admin)
    #expect(try store.enqueue([1]).code == .fencingTokenRequired)
  }

  @Test(arguments: [CommandLimits.maxKeysPerClaim - 1, CommandLimits.maxKeysPerClaim])
  func claimExaminesLimitedNumberOfKeys(unavailableCount: Int) throws {
    var store = try Store()
    for start in stride(from: 0, to: unavailableCount, by: 512) {
      let keys = (start..<min(start + 512, unavailableCount)).map { Array("q/0/\($0)".utf8) }
      try store.transact(keys.map { .put(Put(key: $0, value: [])) })
    }
    try store.enqueue([1])
    let isFound = try store.claim(wait: 0).grantedToken != nil
    #expect(isFound == (unavailableCount < CommandLimits.maxKeysPerClaim))
  }

  @Test func largeBatchIsGrantedOverSeveralEntries() throws {
    var store = try Store()
    for _ in 0..<200 { try store.claim() }
    try store.enqueue(Array(0..<200))
    var values = try store.values(of: store.resolved())
    #expect(values.count < 200)
    for _ in 0..<10 {
      try store.advance(milliseconds: 0)
      values += try store.values(of: store.resolved())
    }
    #expect(values == Array(0..<200))
  }

  @Test func nestedEnqueueRequiresItsFeatureLevel() throws {
    var store = try Store()
    let level = FeatureLevel(release: 2)
    let addition = Features.Addition(kind: CommandKind.enqueue.rawValue, level: level)
    store.driver.state.features = Features(level: level, additions: [addition])
    #expect(try store.enqueue([1]).code == .malformed)
    store.driver.state.applyLevelChange(LevelChange(level))
    #expect(try store.enqueue([1]).code == nil)
  }

  @Test func reserveReportsTimeToWait() throws {
    var store = try Store()
    let update = Update(key: Array("q/rate".utf8), .reserve(cost: 1000, limit: 2000))
    let reserve = Command.operation(.update(update))
    for _ in 0..<2 { #expect(try store.run(reserve).code == nil) }
    #expect(try store.run(reserve) == .failure(Failure(.conditionFailed, detail: 1000)))
    try store.advance(milliseconds: 1)
    #expect(try store.run(reserve).code == nil)
  }
}

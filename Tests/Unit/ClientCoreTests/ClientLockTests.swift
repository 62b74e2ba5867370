import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Tests how the client acquires locks, renews leases, and detects that either may have expired.
@Suite struct ClientLockTests {
  private static let ttl = Duration.seconds(10)

  private static func acquire(_ name: UInt8 = 108) -> CallKind {
    .command(.acquire(Acquire([Acquire.Target([name])])))
  }

  /// Returns a harness with session 9 open, whose 10-second TTL counts from the start of the test.
  private static func makeSession(
    endpoints: Int = 1,
    _ configure: (inout ClientSettings) -> Void = { _ in }
  ) throws -> (ClientMachineHarness, LinkID) {
    var harness = ClientMachineHarness(endpoints: endpoints) {
      $0.identity = .session(ttl: ttl)
      configure(&$0)
    }
    let id = harness.put()
    let link = try harness.accept()
    let openFrame = try #require(try harness.takeFrames().first)
    let reply = OpenSessionReply(session: SessionID(9), ttl: 10_000, time: .zero)
    harness.deliverReply(CallID(openFrame.correlation), .sessionOpened(reply), on: link)
    harness.deliverReply(id, .done, on: link)
    _ = try harness.takeFrames()
    return (harness, link)
  }

  private static func makeLockHolder() throws -> (ClientMachineHarness, LinkID) {
    var (harness, link) = try makeSession()
    let id = harness.call(acquire())
    harness.deliverReply(id, .lock(.granted(token: 41)), on: link)
    #expect(harness.machine.holds(41))
    _ = try harness.takeFrames()
    return (harness, link)
  }

  // Invariants: F13.
  @Test func queuedAcquireCompletesOnGrantEvent() throws {
    var (harness, link) = try Self.makeSession()
    let id = harness.call(Self.acquire(), within: .seconds(60))
    harness.deliverReply(id, .lock(.waiting(ahead: 3)), on: link)
    #expect(harness.result(of: id) == nil)
    let granted = Reply.lock(.granted(token: 41))
    harness.deliverEvent(.lockResolved(SequenceNumber(2), granted), forSession: 8, on: link)
    #expect(harness.result(of: id) == nil, "events for other sessions must be ignored")
    harness.deliverEvent(.lockResolved(SequenceNumber(2), granted), forSession: 9, on: link)
    #expect(harness.result(of: id) == .replied(granted.encoded()) && harness.machine.holds(41))
  }

  /// Regression test: a follower's event overtook the leader's reply, so the client ignored it and
  /// didn't learn of its lock for ten seconds.
  @Test func acquireCompletesOnEventThatPrecedesReply() throws {
    var (harness, link) = try Self.makeSession()
    let id = harness.call(Self.acquire(), within: .seconds(60))
    let granted = Reply.lock(.granted(token: 41))
    harness.deliverEvent(.lockResolved(SequenceNumber(2), granted), forSession: 9, on: link)
    harness.deliverReply(id, .lock(.waiting(ahead: 1)), on: link)
    #expect(harness.result(of: id) == .replied(granted.encoded()) && harness.machine.holds(41))
  }

  // Invariants: F14.
  @Test func resendsQueuedAcquireAfterReconnect() throws {
    var (harness, link) = try Self.makeSession(endpoints: 2)
    let id = harness.call(Self.acquire(), within: .seconds(60))
    let sent = try #require(try harness.takeFrames().first)
    harness.deliverReply(id, .lock(.waiting(ahead: 3)), on: link)
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    let newLink = try harness.accept()
    let retry = try #require(try harness.takeFrames().first)
    #expect(retry.body == sent.body, "the retry must be identical to the original request")
    harness.deliverReply(id, .lock(.granted(token: 41)), on: newLink)
    #expect(harness.result(of: id) == .replied(Reply.lock(.granted(token: 41)).encoded()))
  }

  /// Regression test: the client reported a rejection, although the request was still queued and
  /// later acquired the lock.
  // Invariants: E1.
  @Test func retriesQueuedAcquireOnDiskFull() throws {
    var (harness, link) = try Self.makeSession(endpoints: 2)
    let id = harness.call(Self.acquire(), within: .seconds(60))
    harness.deliverReply(id, .lock(.waiting(ahead: 3)), on: link)
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    let newLink = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.diskFull)), on: newLink)
    #expect(harness.result(of: id) == nil)
    harness.advanceTime(.milliseconds(50))
    #expect(try harness.takeFrames().contains { $0.kind == .request })
    harness.deliverReply(id, .lock(.granted(token: 41)), on: newLink)
    #expect(harness.result(of: id) == .replied(Reply.lock(.granted(token: 41)).encoded()))
  }

  @Test func reportsTimeoutWhenAcquireIsNoLongerQueued() throws {
    var (harness, link) = try Self.makeSession(endpoints: 2)
    let id = harness.call(Self.acquire(), within: .seconds(60))
    harness.deliverReply(id, .lock(.waiting(ahead: 3)), on: link)
    harness.machine.didDisconnect(link, because: "reset", now: harness.now, into: &harness.effects)
    let newLink = try harness.accept()
    harness.deliverReply(id, .failure(Failure(.alreadyAcknowledged)), on: newLink)
    guard case .failed(let failure)? = harness.result(of: id) else { return #expect(Bool(false)) }
    #expect(failure.reason == .timedOut && failure.rejection == .alreadyAcknowledged)
  }

  // Invariants: F17.
  @Test func reportsLockLossBeforeSessionCanExpire() throws {
    var (harness, _) = try Self.makeLockHolder()
    let startTime = Instant(nanoseconds: 1_000_000_000)
    harness.effects.notices = []
    var iterations = 0
    while harness.effects.notices.isEmpty, iterations < 1000 {
      harness.advanceTime(.milliseconds(10))
      iterations += 1
    }
    #expect(harness.effects.notices == [.lockLost(token: 41, .unproven)])
    let elapsed = harness.now.nanoseconds(since: startTime)
    #expect(
      elapsed >= 8_900_000_000 && elapsed < 9_000_000_000,
      "expected 90% of 9.9 s: \(elapsed)"
    )
    #expect(!harness.machine.holds(41))
    harness.advanceTime(.seconds(5))
    #expect(harness.effects.notices.count == 1, "the loss must be reported only once")
  }

  @Test func renewalExtendsLockValidity() throws {
    var (harness, link) = try Self.makeLockHolder()
    for _ in 0..<20 {
      harness.advanceTime(.milliseconds(1700))
      for frame in try harness.takeFrames() where frame.kind == .request {
        harness.deliverReply(CallID(frame.correlation), .grants([.held]), on: link)
      }
      // Simulate activity from the node to satisfy the client's liveness check.
      harness.receive([], on: link)
    }
    #expect(harness.machine.holds(41) && harness.effects.notices.isEmpty)
    let remaining = try #require(harness.machine.validityDeadline).nanoseconds(since: harness.now)
    #expect(remaining > 4_900_000_000, "\(remaining)")
  }

  @Test func rejectedRenewalDoesNotExtendLockValidity() throws {
    var (harness, link) = try Self.makeLockHolder()
    harness.effects.notices = []
    for _ in 0..<100 where harness.effects.notices.isEmpty {
      harness.advanceTime(.milliseconds(100))
      for frame in try harness.takeFrames() where frame.kind == .request {
        harness.deliverReply(CallID(frame.correlation), .failure(Failure(.diskFull)), on: link)
      }
      harness.receive([], on: link)
    }
    #expect(harness.effects.notices == [.lockLost(token: 41, .unproven)])
  }

  /// Lets time pass while the node answers every renewal, given the tokens that it names.
  private static func answerRenewals(
    for duration: Duration,
    _ harness: inout ClientMachineHarness,
    on link: LinkID,
    with reply: ([UInt64]) -> Reply = { _ in .failure(Failure(.diskFull)) }
  ) throws {
    for _ in 0..<Int(duration / .milliseconds(100)) {
      harness.advanceTime(.milliseconds(100))
      for frame in try harness.takeFrames() where frame.kind == .request {
        let id = CallID(frame.correlation)
        switch try Request(decodingAll: frame.body).command {
        case .keepAlive: harness.deliverReply(id, reply([]), on: link)
        case .keepAliveWithGrants(let tokens): harness.deliverReply(id, reply(tokens), on: link)
        default: continue
        }
      }
      harness.receive([], on: link)
    }
  }

  /// Starts two acquires, and grants them tokens 41 and 42 in replies or in events.
  private static func grantTwoLocks(
    isEvent: Bool,
    _ harness: inout ClientMachineHarness,
    on link: LinkID
  ) -> [CallID] {
    let ids = [UInt8(108), 109].map { name in
      let acquire = Acquire([Acquire.Target([name])], wait: isEvent ? .max : 0)
      return harness.call(.command(.acquire(acquire)), within: .seconds(60))
    }
    for (index, id) in ids.enumerated() {
      let granted = Reply.lock(.granted(token: 41 + UInt64(index)))
      let event = Event.lockResolved(SequenceNumber(2 + UInt64(index)), granted)
      if isEvent { harness.deliverEvent(event, forSession: 9, on: link) }
      harness.deliverReply(id, isEvent ? .lock(.waiting(ahead: 1)) : granted, on: link)
    }
    return ids
  }

  /// What happens after two grants have reached a client whose session is overdue for renewal.
  enum OverdueSession: CaseIterable {
    case isRenewed, expires, staysOverdue, isCancelled, isRevoked, missesRevocation, fillsWindow
  }

  @Test(arguments: OverdueSession.allCases, [false, true])
  func grantWaitsForOverdueRenewal(outcome: OverdueSession, isEvent: Bool) throws {
    var (harness, link) = try Self.makeSession {
      // The revoked grant then needs a renewal of its own.
      if outcome == .missesRevocation { $0.grantsPerRenewal = 1 }
    }
    try Self.answerRenewals(for: .milliseconds(8500), &harness, on: link)
    harness.advanceTime(.milliseconds(500))
    // This renewal is in flight when the grants arrive, so it can't confirm them.
    let renewal = try #require(try harness.takeFrames().last { $0.kind == .request })
    let ids = Self.grantTwoLocks(isEvent: isEvent, &harness, on: link)
    let succeeds = outcome == .isRenewed || outcome == .missesRevocation
    let reply: Reply = succeeds ? .done : .failure(Failure(.diskFull))
    harness.deliverReply(CallID(renewal.correlation), reply, on: link)
    #expect(ids.allSatisfy { harness.result(of: $0) == nil } && harness.effects.notices.isEmpty)
    var losses: [ClientNotice] = []
    switch outcome {
    case .isRenewed, .missesRevocation:
      if outcome == .missesRevocation { losses = [.lockLost(token: 42, .forced)] }
      try Self.answerRenewals(for: .milliseconds(500), &harness, on: link) { tokens in
        .grants(tokens.map { $0 == 42 && outcome == .missesRevocation ? .notHeld : .held })
      }
      #expect(harness.machine.holds(41) && harness.machine.holds(42) == losses.isEmpty)
    case .isRevoked:
      harness.deliverEvent(.lockLost(token: 42, name: [109]), forSession: 9, on: link)
      #expect(harness.result(of: ids[0]) == nil)
      losses = [.lockLost(token: 42, .forced)]
    case .expires:
      try Self.answerRenewals(for: .milliseconds(500), &harness, on: link) { _ in
        .failure(Failure(.sessionExpired))
      }
      losses = [41, 42].map { .lockLost(token: $0, .sessionEnded) } + [.sessionEnded(SessionID(9))]
    case .staysOverdue:
      try Self.answerRenewals(for: Self.ttl - .milliseconds(100), &harness, on: link)
      #expect(harness.result(of: ids[1]) == nil)
      try Self.answerRenewals(for: .milliseconds(100), &harness, on: link)
      losses = [41, 42].map { .lockLost(token: $0, .unproven) }
    case .isCancelled:
      harness.machine.cancel(ids[1], now: harness.now, into: &harness.effects)
      _ = try harness.takeFrames()
      let commands = try harness.sentRequests.map { try Request(decodingAll: $0.body).command }
      #expect(commands.contains(.cancelAcquire(SequenceNumber(3))))
      #expect(harness.failure(of: ids[1])?.mayHaveExecuted == true)
      return
    case .fillsWindow:
      for _ in 0..<harness.machine.settings.requestWindow {
        let id = harness.call(Self.acquire(110), within: .seconds(60))
        harness.deliverReply(id, .failure(Failure(.deadlock)), on: link)
        try #require(try harness.takeFrames().contains { $0.correlation == id.rawValue })
      }
      return
    }
    #expect(harness.result(of: ids[1]) == .replied(Reply.lock(.granted(token: 42)).encoded()))
    #expect(harness.effects.notices == losses)
  }

  /// Regression test: one node was probed forever, and the other counted as idle while in use.
  @Test func acquireThatIsParkedAgainCountsOnlyForItsLastNode() throws {
    var (harness, link) = try Self.makeSession(endpoints: 2)
    let id = harness.call(Self.acquire(), within: .seconds(60))
    harness.deliverReply(id, .failure(Failure(.notLeader, detail: 2)), on: link)
    harness.advanceTime(.milliseconds(50))
    let otherLink = try harness.accept(leader: 2)
    harness.deliverReply(id, .lock(.waiting(ahead: 1)), on: otherLink)
    harness.deliverReply(id, .lock(.waiting(ahead: 1)), on: link)
    harness.deliverReply(id, .lock(.granted(token: 41)), on: link)
    harness.deliverStatus(on: link)
    harness.deliverStatus(on: otherLink)
    _ = try harness.takeFrames()
    harness.advanceTime(.seconds(2))
    #expect(try harness.takeFrames().isEmpty, "an idle client has no reason to probe")
  }

  @Test func sessionExpiryDropsLocksAndFailsQueuedAcquires() throws {
    var (harness, link) = try Self.makeLockHolder()
    let queuedAcquire = harness.call(Self.acquire(109), within: .seconds(60))
    harness.deliverReply(queuedAcquire, .lock(.waiting(ahead: 1)), on: link)
    let put = harness.put()
    harness.deliverReply(put, .failure(Failure(.sessionExpired)), on: link)
    #expect(
      harness.effects.notices == [
        .lockLost(token: 41, .sessionEnded), .sessionEnded(SessionID(9)),
      ]
    )
    #expect(harness.failure(of: queuedAcquire)?.reason == .sessionEnded)
    #expect(harness.failure(of: queuedAcquire)?.mayHaveExecuted == false)
  }

  @Test func reportsLockRevokedByOperator() throws {
    var (harness, link) = try Self.makeLockHolder()
    harness.deliverEvent(.lockLost(token: 41, name: [108]), forSession: 9, on: link)
    #expect(harness.effects.notices == [.lockLost(token: 41, .forced)])
    #expect(!harness.machine.holds(41))
  }

  /// Waits for the next renewal, and returns it if it checks any grants.
  private static func renew(
    _ harness: inout ClientMachineHarness,
    on link: LinkID
  ) throws -> (id: CallID, tokens: [UInt64])? {
    _ = try harness.takeFrames()
    for _ in 0..<34 {
      harness.advanceTime(.milliseconds(100))
      harness.receive([], on: link)
    }
    let renewal = try #require(try harness.takeFrames().first { $0.kind == .request })
    let command = try Request(decodingAll: renewal.body).command
    guard case .keepAliveWithGrants(let tokens) = command else { return nil }
    return (CallID(renewal.correlation), tokens)
  }

  @Test func detectsRevocationWhoseEventPrecededGrant() throws {
    var (harness, link) = try Self.makeSession()
    let id = harness.call(Self.acquire())
    harness.deliverEvent(.lockLost(token: 41, name: [108]), forSession: 9, on: link)
    harness.deliverReply(id, .lock(.granted(token: 41)), on: link)
    let check = try #require(try Self.renew(&harness, on: link))
    #expect(check.tokens == [41])
    harness.deliverReply(check.id, .grants([.notHeld]), on: link)
    #expect(harness.effects.notices == [.lockLost(token: 41, .forced)])
    #expect(try Self.renew(&harness, on: link) == nil)
  }

  @Test(arguments: [GrantStatus.held, .denied])
  func renewalIsOnlyRequestOfHolder(status: GrantStatus) throws {
    var (harness, link) = try Self.makeLockHolder()
    let check = try #require(try Self.renew(&harness, on: link))
    harness.deliverReply(check.id, .grants([status]), on: link)
    #expect(harness.effects.notices == (status == .held ? [] : [.lockLost(token: 41, .unproven)]))
    #expect(
      try harness.takeFrames().isEmpty,
      "the lock must stay held until its holder has stopped"
    )
  }

  @Test(arguments: [41, 42] as [UInt64]) func checkIgnoresOwnPendingRelease(token: UInt64) throws {
    let unlock = TransactionOperation(then: [.unlock(Fence(lock: [108], token: token))])
    for command in [Command.release(Release(token: token)), .operation(.transaction(unlock))] {
      var (harness, link) = try Self.makeLockHolder()
      let check = try #require(try Self.renew(&harness, on: link))
      _ = harness.call(.command(command))
      harness.deliverReply(check.id, .grants([.notHeld]), on: link)
      #expect(harness.effects.notices == (token == 41 ? [] : [.lockLost(token: 41, .forced)]))
    }
  }

  @Test func checkIgnoresGrantReleasedSinceItStarted() throws {
    var (harness, link) = try Self.makeLockHolder()
    let check = try #require(try Self.renew(&harness, on: link))
    let release = harness.call(.command(.release(Release(token: 41))))
    harness.deliverReply(release, .released, on: link)
    harness.deliverReply(check.id, .grants([.notHeld]), on: link)
    #expect(harness.effects.notices.isEmpty)
  }

  @Test func checksManyGrantsInTurn() throws {
    var (harness, link) = try Self.makeSession()
    var lastToken: UInt64 = 0
    var checkedTokens: [UInt64] = []
    // A stream of new grants must not keep the old ones from being checked again.
    for _ in 0..<3 {
      for _ in 0..<80 {
        lastToken += 1
        let id = harness.call(Self.acquire(UInt8(lastToken)))
        harness.deliverReply(id, .lock(.granted(token: lastToken)), on: link)
      }
      let check = try #require(try Self.renew(&harness, on: link))
      checkedTokens += check.tokens
      harness.deliverReply(check.id, .grants(check.tokens.map { _ in .held }), on: link)
    }
    #expect(checkedTokens == [1...80, 1...64, 81...128].flatMap { $0 })
  }

  @Test func releasedLockIsNotReportedAsLost() throws {
    var (harness, link) = try Self.makeLockHolder()
    let id = harness.call(.command(.release(Release(token: 41))))
    harness.deliverReply(id, .released, on: link)
    #expect(!harness.machine.holds(41))
    let close = harness.call(.command(.closeSession))
    harness.deliverReply(close, .done, on: link)
    #expect(harness.effects.notices == [.sessionEnded(SessionID(9))])
  }

  @Test func batchesLeaseRenewalsAndReportsExpiry() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    for lease: UInt64 in [7, 5, 6] {
      harness.machine.keepLeaseAlive(
        lease,
        ttl: .seconds(9),
        now: harness.now,
        into: &harness.effects
      )
    }
    let link = try harness.accept()
    _ = try harness.takeFrames()
    harness.advanceTime(.milliseconds(700))
    // The initial renewals are still in flight, so the leases have no validity deadline yet.
    harness.deliverReply(CallID(0), .done, on: link)
    #expect(harness.machine.leaseValidityDeadline(5) == nil)
    let frames = harness.sentRequests
    for frame in frames {
      let request = try Request(decodingAll: frame.body)
      guard case .renewLeases(let ids) = request.command else { continue }
      let results = ids.map { _ in true }
      harness.deliverReply(CallID(frame.correlation), .renewed(results), on: link)
    }
    #expect(harness.machine.leaseValidityDeadline(5) != nil)
    harness.sentRequests = []
    harness.advanceTime(.milliseconds(2900))
    _ = try harness.takeFrames()
    let renewal = try #require(harness.sentRequests.first)
    let request = try Request(decodingAll: renewal.body)
    #expect(request.command == .renewLeases([5, 6, 7]), "renewals must be batched")
    harness.deliverReply(CallID(renewal.correlation), .renewed([true, false, true]), on: link)
    #expect(harness.effects.notices == [.leaseEnded(6)])
  }

  @Test func checkDoesNotBlameOperatorForOwnAbandonedUnlock() throws {
    var (harness, link) = try Self.makeLockHolder()
    let unlock = TransactionOperation(then: [.unlock(Fence(lock: [108], token: 41))])
    let id = harness.call(.command(.operation(.transaction(unlock))))
    _ = try harness.takeFrames()
    harness.machine.cancel(id, now: harness.now, into: &harness.effects)
    let check = try #require(try Self.renew(&harness, on: link))
    harness.deliverReply(check.id, .grants([.notHeld]), on: link)
    #expect(harness.effects.notices == [.lockLost(token: 41, .unproven)])
  }
}

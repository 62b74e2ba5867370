import RoostBase
import RoostStore
import RoostWire
import Testing

/// The script for sessions, leases, and locks.
extension LogRecorder {
  private struct UnexpectedReply: Error { let reply: Reply? }

  func openSession(ttl: UInt64 = 3_600_000, of credential: Credential = .owner) throws -> Sender {
    let reply = run(.openSession(OpenSession(ttl: ttl, label: [115])), by: Sender(credential))
    guard case .sessionOpened(let opened)? = reply else { throw UnexpectedReply(reply: reply) }
    return Sender(credential, session: opened.session)
  }

  func grantLease(ttl: UInt64, by sender: Sender = Sender(.owner)) throws -> UInt64 {
    let reply = run(.grantLease(ttl: ttl), by: sender)
    guard case .leaseGranted(let id, _)? = reply else { throw UnexpectedReply(reply: reply) }
    return id
  }

  func lock(_ name: String, _ mode: Acquire.Mode = .exclusive, wait: UInt64 = .max) -> Command {
    .acquire(Acquire([Acquire.Target(bytes(name), mode)], wait: wait))
  }

  func acquire(
    _ name: String,
    by sender: Sender,
    isDedicated: Bool = false,
    delay: UInt64 = 0
  ) throws -> Fence {
    var request = Acquire([Acquire.Target(bytes(name))], delay: delay)
    request.hasDedicatedSession = isDedicated
    let token = run(.acquire(request), by: sender)?.grantedToken
    return Fence(lock: bytes(name), token: try #require(token))
  }

  func recordOneShots() {
    beginSection("one-shots")
    let add = Command.operation(.update(Update(key: bytes("n"), .add(1))))
    let identity = nextIdentity(of: Sender(.owner))
    for _ in 0..<2 { send(identity, add) }
    wait(milliseconds: 2000)
    send(identity, add, failsWith: .oneShotExpired)
    let id = OneShotID(high: 0, low: 1, fingerprint: 1).standalone
    send(.oneShot(id, expiry: time(after: 60_002)), add, failsWith: .oneShotTooFarAhead)
    send(.oneShot(id, expiry: time(after: 10)), add)
    wait(milliseconds: 2000)
    send(.oneShot(id, expiry: time(after: 60_001)), add)
    let other = OneShotID(high: 0, low: 1, fingerprint: 2).standalone
    send(.oneShot(other, expiry: time(after: 10)), add, failsWith: .idempotencyKeyReused)
    for command in [.keepAlive, .closeSession, lock("a"), .cancelAcquire(SequenceNumber(1))] {
      run(command, failsWith: .sessionRequired)
    }
  }

  func recordSessions() throws {
    beginSection("sessions")
    let add = Command.operation(.update(Update(key: bytes("n"), .add(1))))
    run(.openSession(OpenSession(ttl: StateLimits.minTTL - 1)), failsWith: .invalidTTL)
    let client = try openSession(ttl: 1000)
    let id = try #require(client.session)
    for _ in 0..<2 { send(requestID(id, 1), add) }
    for sequence: UInt64 in [1, 2] {
      run(.outcome(Outcome(session: id, sequence: SequenceNumber(sequence))))
    }
    send(requestID(id, 2), add, failsWith: .requestAborted)
    send(requestID(id, 513), add, failsWith: .windowExceeded)
    run(.outcome(Outcome(session: id, sequence: SequenceNumber(513))), failsWith: .windowExceeded)
    send(requestID(id, 512, acked: 3), add)
    send(requestID(id, 1), add, failsWith: .alreadyAcknowledged)
    run(.outcome(Outcome(session: id, sequence: SequenceNumber(1))))
    send(requestID(id, 0, acked: 0), add, failsWith: .malformed)
    run(write("large", filler(1 << 20)))
    send(requestID(id, 3, acked: 3), .operation(read("large")))
    send(requestID(id, 4, acked: 3), add, failsWith: .storedReplyLimit)
    // Deleting this many keys takes more than one entry.
    writeKeys("k", count: 250, WriteOptions(lifetime: .lease(id.rawValue)))
    wait(milliseconds: 500)
    send(requestID(id, 0, acked: 0), .keepAlive)
    wait(milliseconds: 2000)
    run(add, by: client, failsWith: .sessionExpired)
    let reply = send(.node, .openSession(OpenSession(ttl: 1000)))
    guard case .sessionOpened(let opened)? = reply else { throw UnexpectedReply(reply: reply) }
    let node = Sender(.owner, session: opened.session)
    node.acknowledgesReplies = false
    run(lock("a"), by: node, failsWith: .sessionRequired)
    for _ in 0..<8 { run(read("large"), by: node) }
    run(add, by: node, failsWith: .storedReplyLimit)
    wait(milliseconds: 2000)
    run(add, by: node, failsWith: .sessionExpired)
  }

  func recordLeases() throws {
    beginSection("leases")
    run(.grantLease(ttl: StateLimits.maxTTL + 1), failsWith: .invalidTTL)
    let lease = try grantLease(ttl: 1000)
    writeKeys("k", count: 250, WriteOptions(lifetime: .lease(lease)))
    run(.grantNamedLease(id: 77, ttl: StateLimits.maxTTL))
    run(.grantNamedLease(id: 77, ttl: 1000), failsWith: .leaseExists)
    run(write("named", [], WriteOptions(lifetime: .lease(77))))
    run(write("ttl", [], WriteOptions(lifetime: .milliseconds(700))))
    run(write("ttl", [49], WriteOptions(wantsPrevious: true, lifetime: .keepExisting)))
    wait(milliseconds: 500)
    run(.renewLeases([lease, 77, 78]))
    run(.revokeLease(77))
    wait(milliseconds: 2000)
    run(.revokeLease(lease), failsWith: .leaseNotFound)
    run(write("late", [], WriteOptions(lifetime: .lease(lease))), failsWith: .leaseNotFound)
  }

  func recordLocks() throws {
    beginSection("locks")
    let first = try openSession()
    let second = try openSession()
    let fence = try acquire("a", by: first)
    run(lock("a"), by: first, failsWith: .lockAlreadyHeld)
    run(lock("a", wait: 0), by: second, failsWith: .lockBusy)
    run(lock("a", wait: 50), by: second)
    wait(milliseconds: 100)
    run(lock("a"), by: second)
    let cancellation = Command.cancelAcquire(SequenceNumber(second.sequence))
    run(cancellation, by: second)
    run(cancellation, by: second)
    run(lock("c"), by: second)
    run(.cancelAcquire(SequenceNumber(second.sequence)), by: second)
    run(.cancelAcquire(SequenceNumber(1000)), by: second, failsWith: .malformed)
    let parent = try acquire("b", by: second)
    run(.acquire(Acquire([Acquire.Target(bytes("b"))], parent: fence.token)), by: first)
    let closing = Acquire([Acquire.Target(bytes("a"))], parent: parent.token)
    run(.acquire(closing), by: second, failsWith: .deadlock)
    run(.release(Release(token: fence.token)), by: second, failsWith: .lockNotHeld)
    run(.release(Release(token: fence.token, name: [122])), by: first, failsWith: .lockNotHeld)
    run(.forceRelease(bytes("b"), newestToken: fence.token), failsWith: .conditionFailed)
    run(.forceRelease(bytes("b"), newestToken: parent.token))
    run(.keepAliveWithGrants([fence.token, parent.token]), by: first)
    run(.forceRelease(bytes("unused")), failsWith: .lockNotHeld)
    run(.release(Release(token: fence.token)), by: first)
    let targets = [Acquire.Target([115], .shared), Acquire.Target([112], .permits(2, of: 3))]
    run(.acquire(Acquire([targets[0], targets[0]])), by: first, failsWith: .lockAlreadyHeld)
    let token = run(.acquire(Acquire(targets)), by: first)?.grantedToken
    run(lock("p", .permits(1, of: 4)), by: second, failsWith: .lockModeMismatch)
    run(.acquire(Acquire(targets)), by: second)
    run(.release(Release(token: try #require(token), name: [112])), by: first)
    // The waiter gets the lock after the holder's expiry and the lock delay.
    _ = try acquire("delayed", by: openSession(ttl: 200), delay: .max)
    run(lock("delayed"), by: first)
    wait(milliseconds: 61_000)
    run(lock("q/", .claim), by: first)
    run(.enqueue(Enqueue(prefix: bytes("q/"), value: [49], delay: 70_000)))
    wait(milliseconds: 71_000)
    run(lock("q/", .claim), by: second)
    run(.enqueue(Enqueue(prefix: bytes("q/"), value: [50])))
    run(write("q/plain"))
    run(lock("q/", .claim), by: try openSession())
    run(.closeSession, by: first)
  }

  func recordFencing() throws {
    beginSection("fencing")
    let holder = try openSession()
    let fence = try acquire("lock", by: holder)
    let fenced = WriteOptions(fence: fence)
    run(.bindPrefix(BindPrefix(prefix: bytes("p/"), lock: fence.lock)))
    run(write("p/a"), failsWith: .fencingTokenRequired)
    run(write("p/a", [49], fenced))
    run(.deleteRange(DeleteRange(keys("p/"))), failsWith: .fencingTokenRequired)
    run(.deleteRange(DeleteRange(keys("p/"), fence: fence)))
    run(.renewGrant(fence), failsWith: .sessionRequired)
    run(.unlock(fence), failsWith: .lockNotHeld)
    let job = Enqueue(prefix: bytes("p/"), value: [], fence: fence)
    run(transaction([.enqueue(job)], if: [Compare(.lockHeld(fence))]))
    run(.unlock(fence), by: holder)
    run(.unlock(fence), by: holder, failsWith: .fenced)
    run(write("p/a", [49], fenced), failsWith: .fenced)
    run(.unbindPrefix(bytes("p/")))
    run(write("p/a"))
    let grant = try acquire("lock", by: openSession(), isDedicated: true)
    run(.renewGrant(grant))
    run(.releaseGrant(grant))
    run(.renewGrant(grant), failsWith: .lockNotHeld)
  }
}

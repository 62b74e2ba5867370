import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Tests the conditions in sessions and locks that scenarios can't express.
@Suite struct RequestBoundaryTests {
  @Test func rejectsEmptyAndOversizedRequests() throws {
    var driver = Driver()
    let identity = requestID(try driver.openSession(), 0).encoded()
    let limit = Request.byteLimit + RequestLayout.credentialByteCount
    let codes = try [identity.count, limit, limit + 1].map { byteCount in
      var payload: [UInt8] = []
      payload.append(prefixed: identity + [UInt8](repeating: 0, count: byteCount - identity.count))
      return try driver.apply(payload).first?.code
    }
    #expect(codes == [.malformed, .malformed, .tooLarge])
  }

  @Test func clientAndNodeCannotUseEachOthersSessions() throws {
    var driver = Driver()
    let client = try driver.openSession()
    let slot = try driver.state.insertNodeSession(ttl: TimeToLive(milliseconds: 1000), user: .zero)
    let ids = [client.rawValue + 1, driver.state.sessions.id(ofSlot: slot)]
    let codes = try ids.map { try driver.apply(requestID(SessionID($0), 1), put("a", "1")).code }
    #expect(codes == [.sessionExpired, .sessionExpired])
  }

  @Test func replyAndItsOutcomeFitLargestValue() throws {
    var driver = Driver()
    let session = try driver.openSession()
    let other = try driver.openSession(id: 2)
    let value = [UInt8](repeating: 1, count: CommandLimits.valueByteCount)
    let commands: [Command] = [
      .operation(.put(Put(key: [1], value: value))),
      .operation(.delete(Delete(key: [1], options: WriteOptions(wantsPrevious: true)))),
    ]
    var codes = try zip(UInt64(1)..., commands).map {
      try driver.apply(requestID(session, $0), $1).code
    }
    let outcome = Outcome(session: session, sequence: SequenceNumber(2))
    codes.append(try driver.apply(requestID(other, 1), .outcome(outcome)).code)
    #expect(codes == [nil, nil, nil])
  }

  @Test func auditsKeysThatExpireWithSession() throws {
    var driver = Driver()
    let session = try driver.openSession()
    let options = WriteOptions(lifetime: .lease(session.rawValue))
    let command = Command.operation(.put(Put(key: [1], value: [], options: options)))
    _ = try driver.apply(requestID(session, 1), command)
    let counts = [AuditLevel.off, .writes].map { level in
      var state = driver.state
      var count = 0
      let time = ClusterTime(driver.time + 10_000_000_000)
      state.replay([], at: LogIndex(9), time: time, auditing: level) { _ in count += 1 }
      return count
    }
    #expect(counts == [0, 1])
  }

  @Test func fullCacheKeepsReplyOnlyIfOneShotExecuted() throws {
    var limits = StateLimits()
    limits.oneShotBytes = 0
    var driver = Driver(limits: limits)
    let identity = { [time = driver.time] (id: UInt64) in
      RequestIdentity.oneShot(OneShotID(high: 0, low: id), expiry: ClusterTime(time))
    }
    let value = [UInt8](repeating: 1, count: StateLimits.smallReplyBytes)
    let write = Command.operation(.put(Put(key: [1], value: value)))
    let reply = try driver.apply(identity(1), write)
    let retry = try driver.apply(identity(1), write)
    #expect(reply.code == nil && retry == reply)
    let delete = Delete(key: [1], options: WriteOptions(wantsPrevious: true))
    let rejected = try driver.apply(identity(2), .operation(.delete(delete)))
    #expect(rejected.code == .overloaded && driver.state.replyCache.count == 1)
  }

  @Test func removesStaleTimersOnlyWhileTheyAreMajority() throws {
    var driver = Driver()
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), .grantLease(ttl: 1000))
    _ = try driver.apply(requestID(session, 2), .acquire(Acquire([.init([1], .exclusive)])))
    // Two timers are allowed for each of the session, the lease, the lock, and its request.
    let counts = (UInt64(1)...264).map { id in
      driver.state.schedule(Timer(time: .never, kind: .lockWaitTimeout, id: id))
      return driver.state.timers.count
    }
    #expect(counts.max() == 256 + 2 * 4 + 1 && counts.last != counts.max())
  }

  @Test func grantingSkipsLockThatWasAlreadyRemoved() throws {
    var driver = Driver()
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), .acquire(Acquire([.init([1], .exclusive)])))
    var pending = [try #require(driver.state.locks.lock(named: [1]))]
    _ = try driver.apply(requestID(session, 2), .release(Release(token: 1)))
    var locks = driver.state.locks
    var steps = 1
    let sessions = driver.state.sessions
    let granted = locks.grantWaiters(
      &pending,
      steps: &steps,
      at: ClusterTime(driver.time),
      sessions: sessions,
      keyspace: MVCCStore()
    )
    #expect(granted.isEmpty && pending.isEmpty)
  }

  @Test func storedRepliesDecodeOnlyWholeRecords() {
    let record: [UInt8] = [1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 7]
    let empty: [UInt8] = [2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
    let decodes = [record + empty, Array(record.dropLast()), record + [0]].map { records in
      var bytes: [UInt8] = []
      bytes.append(prefixed: records)
      var input = bytes.span
      return (try? StoredReplies(decoding: &input, limit: 100)) != nil
    }
    #expect(decodes == [true, false, false])
  }
}

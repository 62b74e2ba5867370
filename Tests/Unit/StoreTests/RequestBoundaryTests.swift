import RoostBase
@testable import RoostStore
import RoostWire
import Testing

/// Tests the requests and encodings of sessions that scenarios can't express.
@Suite struct RequestBoundaryTests {
  @Test func rejectsEmptyAndOversizedRequests() throws {
    var driver = Driver()
    let identity = requestID(try driver.openSession(), 0).encoded()
    let limit = Request.byteLimit + Request.credentialByteCount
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
    let slot = try driver.state.insertNodeSession(ttl: TimeToLive(milliseconds: 1000), user: 0)
    let ids = [client.rawValue + 1, driver.state.sessions.id(ofSlot: slot)]
    let codes = try ids.map { try driver.apply(requestID(SessionID($0), 1), put("a", "1")).code }
    #expect(codes == [.sessionExpired, .sessionExpired])
  }

  @Test func replyAndItsOutcomeFitLargestValue() throws {
    var driver = Driver()
    let (session, other) = (try driver.openSession(), try driver.openSession(id: 2))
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
      var (state, count) = (driver.state, 0)
      let time = ClusterTime(driver.time + 10_000_000_000)
      _ = state.replay([], at: LogIndex(9), time: time, auditing: level) { _ in count += 1 }
      return count
    }
    #expect(counts == [0, 1])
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

import RoostBase
@testable import RoostStore
import RoostWire
import Testing
import TestSupport

/// Applies requests to a replicated state, using one log entry per call.
struct Driver {
  var state: ReplicatedState
  var time: UInt64 = 1_000_000_000
  var output = AppliedOutput()

  init(limits: StateLimits = StateLimits()) { state = ReplicatedState(limits: limits) }

  mutating func apply(_ requests: [Request]) throws -> [Reply] {
    var payload: [UInt8] = []
    for request in requests { RequestBatch.append(request, to: &payload) }
    return try apply(payload)
  }

  mutating func apply(_ payload: [UInt8]) throws -> [Reply] {
    output.removeAll()
    state.apply(
      payload,
      at: LogIndex(state.appliedIndex.rawValue + 1),
      time: ClusterTime(time),
      into: &output
    )
    return try (0..<output.replyCount).map { index in
      try Reply(decodingAll: Array(output.replyBytes[output.replyRange(index)]))
    }
  }

  mutating func apply(_ identity: RequestIdentity, _ command: Command) throws -> Reply {
    try #require(try apply([Request(identity, command)]).first)
  }

  mutating func openSession(ttl: UInt64 = 10_000, id: UInt64 = 1) throws -> SessionID {
    let reply = try apply(
      .oneShot(OneShotID(high: 0, low: id), expiry: ClusterTime(time + 1_000_000_000)),
      .openSession(OpenSession(ttl: ttl))
    )
    guard case .sessionOpened(let opened) = reply else {
      Issue.record("failed to open session: \(reply)")
      return .zero
    }
    return opened.session
  }

  func read(_ query: Query) throws -> Reply {
    var bytes: [UInt8] = []
    state.read(query.encoded().span, into: &bytes)
    return try Reply(decodingAll: bytes)
  }
}

func put(_ key: String, _ value: String) -> Command {
  .operation(.put(Put(key: Array(key.utf8), value: Array(value.utf8))))
}

func requestID(_ session: SessionID, _ sequence: UInt64, acked: UInt64 = 1) -> RequestIdentity {
  .session(session, SequenceNumber(sequence), firstIncomplete: SequenceNumber(acked))
}

@Suite struct SessionTests {
  // Invariants: E2.
  @Test func retryReturnsOriginalReply() throws {
    var driver = Driver()
    let session = try driver.openSession()
    let first = try driver.apply(requestID(session, 1), put("a", "1"))
    let second = try driver.apply(requestID(session, 2), put("a", "2"))
    #expect(try driver.apply(requestID(session, 1), put("a", "1")) == first)
    #expect(first == .written(WriteReply(revision: Revision(2), version: 1)))
    #expect(second == .written(WriteReply(revision: Revision(3), version: 2)))
    let value = try driver.read(.get(Get(key: Array("a".utf8))))
    guard case .value(_, let entry?) = value else { return #expect(Bool(false), "\(value)") }
    #expect(entry.value == Array("2".utf8))
  }

  @Test func acknowledgedRepliesReleaseTheirMemory() throws {
    var replies = StoredReplies()
    let large = [UInt8](repeating: 1, count: 1 << 20)
    let small = [UInt8](repeating: 2, count: 8)
    replies.append(large.span, for: 1)
    replies.append(small.span, for: 2)
    replies.acknowledge(below: 2)
    let buffer = try #require(Mirror(reflecting: replies).descendant("bytes") as? [UInt8])
    #expect(buffer.capacity < 4096 && replies.contains(2))
  }

  // Invariants: E5.
  @Test func rejectsRetryOfAcknowledgedRequest() throws {
    var driver = Driver()
    let session = try driver.openSession()
    _ = try driver.apply(requestID(session, 1), put("a", "1"))
    _ = try driver.apply(requestID(session, 2, acked: 2), put("a", "2"))
    let reply = try driver.apply(requestID(session, 1), put("a", "1"))
    #expect(reply == .failure(Failure(.alreadyAcknowledged)))
  }

  // Invariants: E6.
  @Test func rejectsUnknownOrExpiredSession() throws {
    var driver = Driver()
    let reply = try driver.apply(requestID(SessionID(12345), 1), put("a", "1"))
    #expect(reply == .failure(Failure(.sessionExpired)))
    let session = try driver.openSession(ttl: 1000)
    driver.time += 1_000_000_000
    let lateReply = try driver.apply(requestID(session, 1), put("a", "1"))
    #expect(lateReply == .failure(Failure(.sessionExpired)))
    #expect(driver.state.revision == .initial)
  }

  @Test func keepAliveExtendsSession() throws {
    var driver = Driver()
    let session = try driver.openSession(ttl: 1000)
    for _ in 0..<5 {
      driver.time += 900_000_000
      #expect(try driver.apply(requestID(session, 0, acked: 0), .keepAlive) == .done)
    }
    driver.time += 1_000_000_000
    let lateReply = try driver.apply(requestID(session, 0, acked: 0), .keepAlive)
    #expect(lateReply == .failure(Failure(.sessionExpired)))
  }

  // Invariants: E8.
  @Test func rejectsRequestsBeyondWindow() throws {
    var driver = Driver()
    let session = try driver.openSession()
    let reply = try driver.apply(requestID(session, 513), put("a", "1"))
    #expect(reply == .failure(Failure(.windowExceeded)))
    let inWindowReply = try driver.apply(requestID(session, 512), put("a", "1"))
    #expect(inWindowReply == .written(WriteReply(revision: Revision(2), version: 1)))
    // Sequence numbers can arrive out of order.
    let outOfOrderReply = try driver.apply(requestID(session, 3), put("a", "2"))
    #expect(outOfOrderReply == .written(WriteReply(revision: Revision(3), version: 2)))
  }
}

@Suite struct OneShotTests {
  private func oneShot(_ id: UInt64, expiry: UInt64) -> RequestIdentity {
    .oneShot(OneShotID(high: 7, low: id), expiry: ClusterTime(expiry))
  }

  // Invariants: E5.
  @Test func delayedDuplicateIsNeverExecuted() throws {
    var driver = Driver()
    let request = oneShot(1, expiry: driver.time + 30_000_000_000)
    let first = try driver.apply(request, put("a", "1"))
    #expect(first == .written(WriteReply(revision: Revision(2), version: 1)))
    // For the next hour, every retry either gets the original reply or is rejected as expired.
    for _ in 0..<360 {
      driver.time += 10_000_000_000
      let retryReply = try driver.apply(request, put("a", "1"))
      switch retryReply {
      case first: #expect(driver.time <= 31_000_000_000)
      case .failure(let failure): #expect(failure.code == .oneShotExpired)
      default: Issue.record("\(retryReply)")
      }
      #expect(driver.state.revision == Revision(2))
    }
  }

  @Test func rejectsOneShotRequestWhenExpiryIsTooFarInFuture() throws {
    var driver = Driver()
    let reply = try driver.apply(oneShot(1, expiry: driver.time + 60_000_000_001), put("a", "1"))
    #expect(reply == .failure(Failure(.oneShotTooFarAhead, detail: driver.time)))
  }

  // Invariants: E15.
  @Test func discardsCachedReplyAfterExpiry() throws {
    var driver = Driver()
    _ = try driver.apply(oneShot(1, expiry: driver.time + 1_000_000_000), put("a", "1"))
    #expect(driver.state.nextDeadline == ClusterTime(driver.time + 1_000_000_001))
    driver.time += 1_000_000_001
    _ = try driver.apply([UInt8]())
    #expect(driver.state.nextDeadline == nil)
  }
}

@Suite struct MalformedRequestTests {
  @Test func repliesToEachMalformedRequest() throws {
    var driver = Driver()
    var payload: [UInt8] = []
    RequestBatch.append(([UInt8](repeating: 0xFF, count: 5)).span, to: &payload)
    RequestBatch.append([UInt8]().span, to: &payload)
    payload += [9, 0, 0, 0, 1]
    let replies = try driver.apply(payload)
    #expect(replies == Array(repeating: .failure(Failure(.malformed)), count: 3))
  }
}

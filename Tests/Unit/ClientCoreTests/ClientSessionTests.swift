import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Tests session management and request sequence numbers in the client.
@Suite struct ClientSessionTests {
  private static let ttl = Duration.seconds(30)
  private static let writeReply = Reply.written(WriteReply(revision: Revision(1), version: 1))

  /// Returns a harness with an open session, its connection, and the pending call that opened it.
  static func makeSession() throws -> (ClientMachineHarness, LinkID, CallID) {
    var harness = ClientMachineHarness(endpoints: 1) { $0.identity = .session(ttl: ttl) }
    let id = harness.put()
    let link = try harness.accept()
    let frames = try harness.takeFrames()
    #expect(frames.count == 1, "the session must be opened before any request is sent")
    let openRequest = try #require(frames.first)
    let reply = OpenSessionReply(session: SessionID(9), ttl: 30_000, time: .zero)
    harness.deliverReply(CallID(openRequest.correlation), .sessionOpened(reply), on: link)
    return (harness, link, id)
  }

  static func identities(
    in frames: [(kind: FrameKind, correlation: UInt64, body: [UInt8])]
  ) throws -> [RequestIdentity] {
    try frames.map { try Request(decodingAll: $0.body).identity }
  }

  @Test func assignsSequenceNumbersAndAcknowledgesReplies() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    let second = harness.put("second")
    let sent = try harness.takeFrames()
    #expect(
      try Self.identities(in: sent) == [
        .session(SessionID(9), SequenceNumber(1), firstIncomplete: SequenceNumber(1)),
        .session(SessionID(9), SequenceNumber(2), firstIncomplete: SequenceNumber(1)),
      ]
    )
    harness.deliverReply(second, Self.writeReply, on: link)
    harness.deliverReply(firstCall, Self.writeReply, on: link)
    _ = harness.put("third")
    let third = try harness.takeFrames()
    #expect(
      try Self.identities(in: third) == [
        .session(SessionID(9), SequenceNumber(3), firstIncomplete: SequenceNumber(3))
      ]
    )
  }

  @Test func sendsSessionKeepAlive() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    harness.deliverReply(firstCall, Self.writeReply, on: link)
    _ = try harness.takeFrames()
    harness.advanceTime(Self.ttl / 3)
    let renewal = try harness.takeFrames()
    #expect(try Self.identities(in: renewal) == [.backgroundRenewal(in: SessionID(9))])
    harness.deliverReply(CallID(try #require(renewal.first).correlation), .done, on: link)
    #expect(harness.effects.results.count == 1, "internal session calls must not produce results")
  }

  // Invariants: E9, L8.
  @Test func doesNotRetryRequestInNewSession() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    _ = try harness.takeFrames()
    harness.deliverReply(firstCall, .failure(Failure(.sessionExpired)), on: link)
    #expect(harness.failure(of: firstCall)?.reason == .sessionEnded)
    let next = harness.put("next")
    let frames = try harness.takeFrames()
    let openRequest = try Request(decodingAll: try #require(frames.first).body)
    guard case .openSession = openRequest.command else {
      Issue.record("expected the next request to open a new session")
      return
    }
    #expect(frames.count == 1 && harness.result(of: next) == nil)
  }

  @Test func queuesRequestsWhenWindowIsFull() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    for index in 0..<600 { _ = harness.put("\(index)") }
    #expect(try harness.takeFrames().count == 512)
    harness.deliverReply(firstCall, Self.writeReply, on: link)
    #expect(try harness.takeFrames().count == 1)
  }

  /// Returns each request's sequence number and first incomplete sequence number.
  private static func sequenceNumbers(
    in frames: [(kind: FrameKind, correlation: UInt64, body: [UInt8])]
  ) throws -> [(number: UInt64, first: UInt64)] {
    try identities(in: frames).map { identity in
      guard case .session(_, let sequence, let firstIncomplete) = identity else { return (0, 0) }
      return (sequence.rawValue, firstIncomplete.rawValue)
    }
  }

  @Test func cancelledRequestDoesNotBlockWindow() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    _ = try harness.takeFrames()
    let cancelledCall = harness.put("patient")
    harness.advanceTime(.milliseconds(500))
    _ = try harness.takeFrames()
    harness.machine.cancel(cancelledCall, now: harness.now, into: &harness.effects)
    #expect(harness.failure(of: cancelledCall)?.reason == .cancelled)
    #expect(harness.failure(of: cancelledCall)?.mayHaveExecuted == true)
    let requestID = Outcome(session: SessionID(9), sequence: SequenceNumber(2))
    #expect(harness.failure(of: cancelledCall)?.request == requestID)
    var highest = (number: UInt64(0), first: UInt64(0))
    for _ in 0..<510 {
      let id = harness.put()
      highest = try #require(try Self.sequenceNumbers(in: harness.takeFrames()).last)
      #expect(highest.number - highest.first < 512, "sequence number exceeds the window")
      harness.deliverReply(id, Self.writeReply, on: link)
    }
    // The first call is still pending, so the window can't advance past it.
    #expect(highest.number == 512 && highest.first == 1)
    _ = harness.put()
    #expect(try harness.takeFrames().isEmpty)
    harness.deliverReply(firstCall, Self.writeReply, on: link)
    let next = try #require(try Self.sequenceNumbers(in: harness.takeFrames()).last)
    #expect(next.number == 513 && next.first == 513)
  }

  // Invariants: E16.
  @Test func defersAckOfCancelledRequestUntilWindowIsHalfFull() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    _ = try harness.takeFrames()
    harness.machine.cancel(firstCall, now: harness.now, into: &harness.effects)
    var windowStarts: [UInt64] = []
    for _ in 0..<600 {
      let id = harness.put()
      windowStarts.append(
        try #require(try Self.sequenceNumbers(in: harness.takeFrames()).last).first
      )
      harness.deliverReply(id, Self.writeReply, on: link)
    }
    #expect(windowStarts[254] == 1, "must not acknowledge while half the window is free")
    #expect(windowStarts[256] > 200, "must acknowledge once the window is half full")
    #expect(windowStarts.last == 601)
  }

  // Invariants: E15.
  @Test func acknowledgesCancelledRequestsAtStoredReplyLimit() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    _ = try harness.takeFrames()
    harness.machine.cancel(firstCall, now: harness.now, into: &harness.effects)
    let id = harness.put("big")
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.storedReplyLimit)), on: link)
    harness.advanceTime(.milliseconds(50))
    let retries = try Self.sequenceNumbers(in: harness.takeFrames())
    #expect(retries.count == 1 && retries.first?.number == 2 && retries.first?.first == 2)
    harness.deliverReply(id, Self.writeReply, on: link)
    #expect(harness.result(of: id) == .replied(Self.writeReply.encoded()))
  }

  @Test(arguments: [ErrorCode.windowExceeded, .overloaded])
  func acknowledgesCancelledRequestsIfClusterHasNoRoom(code: ErrorCode) throws {
    var (harness, link, firstCall) = try Self.makeSession()
    harness.machine.cancel(firstCall, now: harness.now, into: &harness.effects)
    let id = harness.put()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(code)), on: link)
    _ = harness.put()
    #expect(try Self.sequenceNumbers(in: harness.takeFrames()).last?.first == 3)
  }

  @Test func rejectsOversizedRequestWithoutSendingIt() throws {
    var (harness, _, _) = try Self.makeSession()
    _ = try harness.takeFrames()
    let id = harness.put(String(repeating: "k", count: FrameHeader.bodyLimit + 1))
    #expect(try harness.takeFrames().isEmpty)
    let failure = Failure(.tooLarge, detail: UInt64(Request.byteLimit))
    #expect(harness.result(of: id) == .replied(failure.encoded()))
  }

  @Test func propagatesSessionOpenFailureToCaller() throws {
    var harness = ClientMachineHarness(endpoints: 1) { $0.identity = .session(ttl: Self.ttl) }
    let id = harness.put()
    let link = try harness.accept()
    let openRequest = try #require(try harness.takeFrames().first)
    let rejection = Reply.failure(Failure(.tooManySessions, detail: 100_000))
    harness.deliverReply(CallID(openRequest.correlation), rejection, on: link)
    #expect(harness.result(of: id) == .replied(rejection.encoded()))
    #expect(try harness.takeFrames().isEmpty)
  }

  // Invariants: E10.
  @Test func sequenceNumbersContinueInNewSession() throws {
    var (harness, link, firstCall) = try Self.makeSession()
    _ = try harness.takeFrames()
    harness.deliverReply(firstCall, .failure(Failure(.sessionExpired)), on: link)
    #expect(
      harness.failure(of: firstCall)?.mayHaveExecuted == false,
      "the request was sent only once"
    )
    _ = harness.put("next")
    let openRequest = try #require(try harness.takeFrames().first)
    let reply = OpenSessionReply(session: SessionID(11), ttl: 30_000, time: .zero)
    harness.deliverReply(CallID(openRequest.correlation), .sessionOpened(reply), on: link)
    #expect(
      try Self.identities(in: harness.takeFrames()) == [
        .session(SessionID(11), SequenceNumber(2), firstIncomplete: SequenceNumber(2))
      ]
    )
  }
}

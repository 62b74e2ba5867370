import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Drives a `ClientMachine` with a manual clock and scripted server replies.
struct ClientMachineHarness {
  var machine: ClientMachine
  var effects = ClientEffects()
  var now = Instant(nanoseconds: 1_000_000_000)
  /// The requests collected by `takeFrames()` so far.
  var sentRequests: [(correlation: UInt64, body: [UInt8])] = []

  init(endpoints: Int = 3, _ configure: (inout ClientSettings) -> Void = { _ in }) {
    var settings = ClientSettings()
    configure(&settings)
    machine = ClientMachine(
      endpoints: (1...endpoints).map { "n\($0)" },
      settings: settings,
      random: SplitMix64(seed: 1)
    )
  }

  mutating func call(_ kind: CallKind, within timeout: Duration = .seconds(5)) -> CallID {
    machine.call(kind, deadline: now.advanced(by: timeout), now: now, into: &effects)
  }

  mutating func put(_ key: String = "k") -> CallID {
    call(.command(.operation(.put(Put(key: Array(key.utf8), value: [1])))))
  }

  /// Advances the clock by `duration`, ticking the client at each of its deadlines.
  mutating func advanceTime(_ duration: Duration) {
    let end = now.advanced(by: duration)
    var iterations = 0
    while machine.nextDeadline <= end {
      iterations += 1
      guard iterations < 10_000 else {
        Issue.record("busy loop: the client's deadline keeps firing without progress")
        return
      }
      now = max(machine.nextDeadline, now.advanced(byNanoseconds: 1))
      machine.tick(now: now, into: &effects)
    }
    now = max(now, end)
  }

  /// Returns the most recent connection attempt and clears all pending attempts.
  mutating func takeConnect() -> (link: LinkID, endpoint: Int)? {
    defer { effects.connects = [] }
    return effects.connects.last
  }

  /// Accepts the most recent connection attempt and completes the handshake.
  mutating func accept(leader: UInt64 = 1, after delay: Duration = .zero) throws -> LinkID {
    let (link, endpoint) = try #require(takeConnect())
    machine.didConnect(link, now: now, into: &effects)
    effects.sends = effects.sends.filter { $0.bytes.count != Hello.byteCount }
    now = now.advanced(by: delay)
    deliverHello(from: endpoint, leader: leader, on: link)
    // Drop the probe that follows the handshake.
    var probe: [UInt8] = []
    probe.appendFrame(.status, correlationID: 0) { _ in }
    if let index = effects.sends.firstIndex(where: { $0.link == link }) {
      #expect(effects.sends[index].bytes.starts(with: probe))
      effects.sends[index].bytes.trimPrefix(probe)
      effects.sends.removeAll { $0.bytes.isEmpty }
    }
    return link
  }

  mutating func deliverHello(from index: Int, leader: UInt64 = 1, on link: LinkID) {
    let reply = HelloReply(
      result: .accepted,
      cluster: ClusterID(1),
      node: NodeID(UInt64(index + 1)),
      leader: NodeID(leader),
      clusterTime: ClusterTime(0)
    )
    receive(reply.encoded(), on: link)
  }

  /// Delivers the reply to a probe.
  mutating func deliverStatus(canServe: Bool = true, lag: Duration = .zero, on link: LinkID) {
    var status = NodeStatus()
    status.leader = NodeID(canServe ? 1 : 0)
    status.nanosecondsSinceContact = lag.wholeNanoseconds
    var bytes: [UInt8] = []
    bytes.appendFrame(.reply, correlationID: 0) { status.encode(into: &$0) }
    receive(bytes, on: link)
  }

  mutating func refuseConnection() throws {
    let (link, _) = try #require(takeConnect())
    machine.didDisconnect(link, because: "connection refused", now: now, into: &effects)
  }

  mutating func receive(_ bytes: [UInt8], on link: LinkID) {
    machine.didReceive(bytes.span, on: link, now: now, into: &effects)
  }

  mutating func deliverReply(_ id: CallID, _ reply: Reply, on link: LinkID) {
    var bytes: [UInt8] = []
    bytes.appendFrame(.reply, correlationID: id.rawValue) { reply.encode(into: &$0) }
    receive(bytes, on: link)
  }

  /// Delivers an event to the client, using `session` as the correlation ID for lock events.
  mutating func deliverEvent(_ event: Event, forSession session: UInt64 = 0, on link: LinkID) {
    var bytes: [UInt8] = []
    bytes.appendFrame(.event, correlationID: session) { event.encode(into: &$0) }
    receive(bytes, on: link)
  }

  /// Removes and returns the frames sent since the last call.
  mutating func takeFrames() throws -> [(kind: FrameKind, correlation: UInt64, body: [UInt8])] {
    var frames: [(FrameKind, UInt64, [UInt8])] = []
    for send in effects.sends {
      var input = send.bytes.span
      while let header = try FrameHeader.next(in: &input, bodyLimit: 1 << 21) {
        let body = try input.readBytes(header.bodyByteCount)
        frames.append((header.kind, header.correlationID, body))
      }
    }
    effects.sends = []
    sentRequests += frames.filter { $0.0 == .request }.map { ($0.1, $0.2) }
    return frames
  }

  func result(of id: CallID) -> CallResult? {
    effects.results.first { $0.call == id }?.result
  }

  func failure(of id: CallID) -> CallFailure? {
    guard case .failed(let failure) = result(of: id) else { return nil }
    return failure
  }
}

@Suite struct ClientMachineTests {
  private static let writeReply = Reply.written(WriteReply(revision: Revision(1), version: 1))

  // Invariants: E9.
  @Test func resendsIdenticalRequestAfterDisconnect() throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let firstLink = try harness.accept()
    let sent = try harness.takeFrames()
    #expect(sent.count == 1 && sent.first?.kind == .request)
    harness.machine.didDisconnect(
      firstLink,
      because: "reset",
      now: harness.now,
      into: &harness.effects
    )
    let secondLink = try harness.accept()
    let retries = try harness.takeFrames()
    #expect(retries.first?.body == sent.first?.body)
    harness.deliverReply(id, Self.writeReply, on: secondLink)
    #expect(harness.result(of: id) == .replied(Self.writeReply.encoded()))
    #expect(harness.effects.results.count == 1)
  }

  @Test func retrySkipsEndpointThatJustFailed() throws {
    var harness = ClientMachineHarness(endpoints: 2)
    let id = harness.put()
    try harness.refuseConnection()
    let link = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.noQuorum)), on: link)
    harness.advanceTime(ClientSettings().retryDelay)
    #expect(try harness.takeFrames().map(\.correlation) == [id.rawValue])
  }

  // Invariants: C8.
  @Test func readsAreMonotonicAcrossNodes() throws {
    var harness = ClientMachineHarness(endpoints: 2)
    let put = harness.put()
    let firstLink = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(
      put,
      .written(WriteReply(revision: Revision(9), version: 1)),
      on: firstLink
    )
    let query = Query.get(Get(key: [1]))
    let read = harness.call(.query(.serializable, query))
    #expect(try harness.takeFrames().last?.body == Self.encodeBoundedRead(9, query))
    // A lagging node rejects the read, so the client retries on another node with the same bound.
    harness.deliverReply(read, .failure(Failure(.replicaTooStale, detail: 8)), on: firstLink)
    harness.advanceTime(.milliseconds(50))
    let secondLink = try harness.accept()
    #expect(try harness.takeFrames().last?.body == Self.encodeBoundedRead(9, query))
    let reply = Reply.boundedRead(age: 5, .value(revision: Revision(12), nil))
    harness.deliverReply(read, reply, on: secondLink)
    #expect(harness.result(of: read) == .replied(reply.encoded()))
    let recent = harness.call(.recent(query, age: 77))
    #expect(try harness.takeFrames().last?.body == Self.encodeBoundedRead(12, query, age: 77))
    // If every replica is too stale, the call fails before its deadline.
    for _ in 0..<400 where harness.result(of: recent) == nil {
      harness.deliverReply(recent, .failure(Failure(.replicaTooStale, detail: 12)), on: secondLink)
      harness.advanceTime(.milliseconds(25))
    }
    #expect(harness.failure(of: recent)?.reason == .noQuorum)
  }

  private static func encodeBoundedRead(
    _ revision: UInt64,
    _ query: Query,
    age: UInt64 = 0
  ) -> [UInt8] {
    var bytes = [ReadLevel.bounded.rawValue]
    ReadBound(revision: Revision(revision), age: age).encode(into: &bytes)
    query.encode(into: &bytes)
    return bytes
  }

  /// The rejection applies only to the retry, and the first attempt may already be in the log.
  // Invariants: E1.
  @Test(arguments: [ErrorCode.diskFull, .overloaded, .windowExceeded, .connectionQuotaExceeded])
  func rejectedRetryKeepsCallPending(code: ErrorCode) throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let firstLink = try harness.accept()
    _ = try harness.takeFrames()
    harness.machine.didDisconnect(
      firstLink,
      because: "reset",
      now: harness.now,
      into: &harness.effects
    )
    let secondLink = try harness.accept(leader: 2)
    #expect(try harness.takeFrames().contains { $0.kind == .request })
    harness.deliverReply(id, .failure(Failure(code)), on: secondLink)
    #expect(harness.result(of: id) == nil)
    harness.advanceTime(.milliseconds(50))
    #expect(try harness.takeFrames().contains { $0.kind == .request })
    harness.deliverReply(id, Self.writeReply, on: secondLink)
    #expect(harness.result(of: id) == .replied(Self.writeReply.encoded()))
  }

  // Invariants: E1.
  @Test func onlyStoredResultIsDefiniteAfterLostAttempt() throws {
    for code in ErrorCode.allCases {
      var harness = ClientMachineHarness(endpoints: 1)
      let id = harness.put()
      let link = try harness.accept()
      harness.deliverReply(id, .failure(Failure(.leadershipLost)), on: link)
      harness.advanceTime(.milliseconds(25))
      harness.deliverReply(id, .failure(Failure(code)), on: link)
      switch harness.result(of: id) {
      case .replied: #expect(code.scope == .storedResult, "\(code)")
      case .failed(let failure):
        #expect(failure.mayHaveExecuted && code.scope != .storedResult, "\(code)")
      case nil: #expect(code.scope == .transientRejection, "\(code)")
      }
    }
  }

  @Test func retriesWriteOnSameEndpointDuringHalt() throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let link = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.halted)), on: link)
    harness.advanceTime(.milliseconds(200))
    let connect = harness.takeConnect()
    #expect(connect == nil)
    #expect(try harness.takeFrames().contains { $0.kind == .request })
  }

  @Test func leaderHintForUnknownNodeTriesEachRemainingEndpointOnce() throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let hint = Reply.failure(Failure(.notLeader, detail: 9))
    let firstLink = try harness.accept()
    harness.deliverReply(id, hint, on: firstLink)
    #expect(harness.effects.connects.map(\.1) == [1])
    try harness.refuseConnection()
    let thirdLink = try harness.accept()
    harness.advanceTime(.milliseconds(200))
    harness.deliverReply(id, hint, on: thirdLink)
    harness.advanceTime(.milliseconds(200))
    #expect(harness.effects.connects.isEmpty)
  }

  @Test func retriesAfterLeadershipLoss() throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let link = try harness.accept()
    let sent = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.leadershipLost)), on: link)
    harness.advanceTime(.milliseconds(50))
    _ = try harness.accept()
    harness.advanceTime(.milliseconds(50))
    let retries = try harness.takeFrames()
    #expect(retries.first?.body == sent.first?.body && harness.result(of: id) == nil)
  }

  @Test func failsFastAfterTwoRefusedConnectionsPerEndpoint() throws {
    var harness = ClientMachineHarness()
    let startTime = harness.now
    let id = harness.put()
    for _ in 0..<6 {
      if harness.effects.connects.isEmpty { harness.advanceTime(.milliseconds(100)) }
      try harness.refuseConnection()
    }
    let failure = try #require(harness.failure(of: id))
    #expect(failure.reason == .unreachable && !failure.mayHaveExecuted)
    #expect(failure.endpoints.map(\.failure) == Array(repeating: "connection refused", count: 3))
    #expect(harness.now.nanoseconds(since: startTime) < 500_000_000)
  }

  // Invariants: E12.
  @Test func reconnectsUntilDeadlineWithoutRetryLimit() throws {
    var harness = ClientMachineHarness { $0.failsFast = false }
    let id = harness.call(.query(.linearizable, .status), within: .seconds(2))
    for _ in 0..<12 {
      if harness.effects.connects.isEmpty { harness.advanceTime(.milliseconds(100)) }
      try harness.refuseConnection()
    }
    #expect(harness.result(of: id) == nil)
    harness.effects.connects = []
    harness.advanceTime(.seconds(2))
    #expect(harness.failure(of: id)?.reason == .timedOut)
  }

  @Test func reportsNotExecutedWhenAllAttemptsAreRejected() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    let link = try harness.accept()
    for _ in 0..<400 where harness.result(of: id) == nil {
      for frame in try harness.takeFrames() where frame.kind == .request {
        harness.deliverReply(CallID(frame.correlation), .failure(Failure(.noQuorum)), on: link)
      }
      harness.advanceTime(.milliseconds(10))
    }
    let failure = try #require(harness.failure(of: id))
    #expect(failure.reason == .noQuorum && !failure.mayHaveExecuted)
  }

  /// Regression test: the outcome was unknown if a retry happened to be in flight at the timeout.
  @Test func clientsStartAtRandomEndpoints() {
    var settings = ClientSettings()
    settings.prefersFirstEndpoint = false
    let endpoints = (UInt64(1)...30).flatMap { seed in
      var harness = ClientMachineHarness()
      harness.machine = ClientMachine(
        endpoints: ["a", "b", "c"],
        settings: settings,
        random: SplitMix64(seed: seed)
      )
      _ = harness.put()
      return harness.effects.connects.map(\.endpoint)
    }
    #expect(Set(endpoints) == [0, 1, 2])
  }

  @Test func quorumTimeoutWaitsForAttemptInFlight() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    let link = try harness.accept()
    // Each attempt takes 400 ms, so one is in flight almost all the time.
    for _ in 0..<10 where harness.result(of: id) == nil {
      _ = try harness.takeFrames()
      harness.advanceTime(.milliseconds(400))
      harness.deliverReply(id, .failure(Failure(.noQuorum)), on: link)
      harness.advanceTime(ClientSettings().retryDelay)
    }
    let failure = try #require(harness.failure(of: id))
    #expect(failure.reason == .noQuorum && !failure.mayHaveExecuted)
  }

  /// A membership change or a large write can take long after a brief election.
  @Test(arguments: [false, true]) func slowAttemptOutlastsQuorumTimeout(hasLeader: Bool) throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.call(.admin(.transferLeadership(NodeID(2))), within: .seconds(60))
    let link = try harness.accept()
    for _ in 0..<2 {
      harness.deliverReply(id, .failure(Failure(.noQuorum)), on: link)
      for _ in 0..<20 {
        harness.advanceTime(.milliseconds(500))
        harness.deliverStatus(canServe: hasLeader, on: link)
      }
    }
    #expect(harness.failure(of: id)?.reason == (hasLeader ? nil : .noQuorum))
  }

  // Invariants: E12.
  @Test func quorumTimeoutEndsCallWhoseAttemptGetsNoReply() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.call(.command(.grantLease(ttl: 1000)), within: .seconds(60))
    let link = try harness.accept()
    for _ in 0..<6 {
      _ = try harness.takeFrames()
      harness.deliverReply(id, .failure(Failure(.noQuorum)), on: link)
      harness.advanceTime(.milliseconds(490))
    }
    for _ in 0..<20 { harness.advanceTime(.milliseconds(100)) }
    let failure = try #require(harness.failure(of: id))
    #expect(failure.reason == .noQuorum && failure.mayHaveExecuted)
  }

  // Invariants: E1.
  @Test func reportsUnknownOutcomeWithoutReply() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    _ = try harness.accept()
    harness.advanceTime(.seconds(6))
    #expect(harness.failure(of: id)?.mayHaveExecuted == true)
  }

  /// A leader returns this error if its disk fills up after it has accepted the request.
  // Invariants: E1.
  @Test func reportsUnknownOutcomeOnServerTimeout() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    let link = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.timedOut)), on: link)
    let failure = try #require(harness.failure(of: id))
    #expect(failure.reason == .timedOut && failure.mayHaveExecuted)
  }

  // Invariants: E12.
  @Test func pingsUnresponsiveNodeThenFailsOver() throws {
    var harness = ClientMachineHarness()
    let id = harness.call(.query(.linearizable, .status), within: .seconds(10))
    let link = try harness.accept()
    _ = try harness.takeFrames()
    harness.advanceTime(.milliseconds(200))
    let ping = try harness.takeFrames()
    #expect(ping.map(\.kind) == [.status] && ping.first?.correlation == 0)
    harness.advanceTime(.milliseconds(200))
    #expect(harness.effects.closes == [link] && harness.result(of: id) == nil)
    #expect(harness.takeConnect()?.endpoint == 1)
  }

  @Test func followsLeaderHint() throws {
    var harness = ClientMachineHarness()
    let status = harness.call(.status(endpoint: 2))
    let leaderLink = try harness.accept()
    harness.deliverReply(status, .done, on: leaderLink)
    let id = harness.put()
    let firstLink = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(.notLeader, detail: 3)), on: firstLink)
    harness.advanceTime(.milliseconds(50))
    #expect(harness.effects.sends.map(\.link) == [leaderLink])
  }

  // Invariants: E11.
  @Test func ignoresLateReplyToExpiredCall() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let expiredCall = harness.call(.query(.linearizable, .status), within: .milliseconds(100))
    let link = try harness.accept()
    harness.advanceTime(.milliseconds(200))
    #expect(harness.failure(of: expiredCall)?.reason == .timedOut)
    let newCall = harness.put()
    harness.deliverReply(expiredCall, .done, on: link)
    #expect(harness.result(of: newCall) == nil)
  }

  @Test func malformedFrameClosesConnectionWithoutFailingCall() throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let link = try harness.accept()
    harness.receive([UInt8](repeating: 7, count: 64), on: link)
    #expect(harness.effects.closes == [link] && harness.result(of: id) == nil)
    #expect(harness.takeConnect()?.endpoint == 1)
  }

  @Test func reissuesOneShotThatExpiredOnFirstAttempt() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    let link = try harness.accept()
    let sent = try harness.takeFrames()
    let time: UInt64 = 3_600_000_000_000
    harness.deliverReply(id, .failure(Failure(.oneShotExpired, detail: time)), on: link)
    let expiry = try Self.reissuedRequestExpiry(sent.first?.body, in: &harness)
    #expect(expiry.rawValue > time && expiry.rawValue < time + 60_000_000_000)
  }

  /// Checks that a rejected one-shot request is reissued with a new request ID, and returns the new
  /// request's expiry.
  private static func reissuedRequestExpiry(
    _ rejectedBody: [UInt8]?,
    in harness: inout ClientMachineHarness
  ) throws -> ClusterTime {
    harness.advanceTime(.milliseconds(50))
    let retries = try harness.takeFrames()
    #expect(retries.count == 1 && retries.first?.body != rejectedBody)
    let request = try Request(decodingAll: try #require(retries.first?.body))
    guard case .oneShot(_, let expiry) = request.identity else {
      Issue.record("expected the retry to be a one-shot request")
      return .zero
    }
    return expiry
  }

  /// Regression test for a client whose estimate of cluster time is too far ahead.
  ///
  /// Cluster time stopped during a minute without a leader, but the estimate kept advancing. Every
  /// later request on that connection was rejected.
  @Test func reissuesOneShotRequestWhenExpiryIsTooFarInFuture() throws {
    var harness = ClientMachineHarness(endpoints: 1)
    let id = harness.put()
    let link = try harness.accept()
    let sent = try harness.takeFrames()
    let rejection = Reply.failure(Failure(.oneShotTooFarAhead, detail: 5))
    harness.deliverReply(id, rejection, on: link)
    #expect(harness.result(of: id) == nil)
    let expiry = try Self.reissuedRequestExpiry(sent.first?.body, in: &harness)
    #expect(expiry.rawValue < 60_000_000_000)
  }

  // Invariants: E11.
  @Test func preservesCallOrderAcrossReconnect() throws {
    var harness = ClientMachineHarness()
    var ids = (0..<3000).map { harness.put("\($0)") }
    let firstLink = try harness.accept()
    #expect(try harness.takeFrames().map(\.correlation) == ids.map(\.rawValue))
    for id in ids[..<1000] { harness.deliverReply(id, Self.writeReply, on: firstLink) }
    harness.machine.didDisconnect(
      firstLink,
      because: "reset",
      now: harness.now,
      into: &harness.effects
    )
    ids.append(harness.put("later"))
    _ = try harness.accept()
    #expect(try harness.takeFrames().map(\.correlation) == ids[1000...].map(\.rawValue))
    #expect(harness.effects.results.map(\.call) == Array(ids[..<1000]))
  }

  @Test func coalescesFramesIntoSingleWrite() throws {
    var harness = ClientMachineHarness()
    _ = harness.put()
    _ = try harness.accept()
    _ = try harness.takeFrames()
    for _ in 0..<100 { _ = harness.put() }
    #expect(harness.effects.sends.count == 1)
    #expect(try harness.takeFrames().count == 100)
  }

  // Invariants: E12.
  @Test func timesOutOnlyExpiredCalls() throws {
    var harness = ClientMachineHarness()
    let link: LinkID
    let longCall = harness.call(.query(.linearizable, .status), within: .seconds(60))
    link = try harness.accept()
    let shortCalls = (1...300).map { index in
      harness.call(
        .query(.linearizable, .status),
        within: .milliseconds(10 + Int64(index * 7 % 300))
      )
    }
    for id in shortCalls where id.rawValue % 3 == 0 { harness.deliverReply(id, .done, on: link) }
    harness.advanceTime(.milliseconds(400))
    for id in shortCalls {
      #expect(id.rawValue % 3 == 0 || harness.failure(of: id)?.reason == .timedOut)
    }
    #expect(harness.effects.results.count == 300 && harness.result(of: longCall) == nil)
  }
}

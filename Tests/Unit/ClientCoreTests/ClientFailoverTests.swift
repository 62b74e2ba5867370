import RoostBase
import RoostClientCore
import RoostWire
import Testing

/// Tests when a client leaves a node, and where it goes.
@Suite struct ClientFailoverTests {
  private static func put(byteCount: Int) -> CallKind {
    .command(.operation(.put(Put(key: [1], value: Array(repeating: 1, count: byteCount)))))
  }

  private static func millisecondsUntilClose(_ harness: inout ClientMachineHarness) -> Int {
    harness.effects.closes = []
    var elapsed = 0
    while harness.effects.closes.isEmpty, elapsed < 10_000 {
      harness.advanceTime(.milliseconds(10))
      elapsed += 10
    }
    return elapsed
  }

  @Test func silenceLimitFitsCallAndLink() throws {
    let small = Self.put(byteCount: 1)
    let rows: [(call: CallKind, endpoints: Int, roundTrip: Int, limit: Int)] = [
      (small, 3, 0, 350), (small, 3, 300, 1550), (small, 1, 0, 1450),
      (.status(endpoint: 0), 3, 0, 1450), (Self.put(byteCount: 100_000), 3, 0, 2850),
    ]
    for row in rows {
      var harness = ClientMachineHarness(endpoints: row.endpoints)
      _ = harness.call(row.call)
      _ = try harness.accept(after: .milliseconds(row.roundTrip))
      let elapsed = Self.millisecondsUntilClose(&harness)
      #expect(elapsed == row.limit)
    }
  }

  @Test func connectionAttemptsGetLongerButCallsMoveOnAsQuickly() {
    var single = ClientMachineHarness(endpoints: 1) { $0.failsFast = false }
    _ = single.machine.call(
      .query(.linearizable, .status),
      deadline: .distantFuture,
      now: single.now,
      into: &single.effects
    )
    let times = (0..<4).map { _ in Self.millisecondsUntilClose(&single) }
    #expect(times == [500, 1100, 2100, 2100])

    var harness = ClientMachineHarness(endpoints: 3) { $0.failsFast = false }
    _ = harness.put()
    for _ in 0..<250 { harness.advanceTime(.milliseconds(10)) }
    #expect(harness.effects.connects.map(\.endpoint) == [0, 1, 2, 0, 1, 2])
  }

  @Test func waitsLongerForNodesThatTimedOutRecently() throws {
    var harness = ClientMachineHarness(endpoints: 2) { $0.failsFast = false }
    _ = harness.put()
    for limit in [350, 350, 1450, 1450] {
      _ = try harness.accept()
      let elapsed = Self.millisecondsUntilClose(&harness)
      #expect(elapsed == limit)
    }
  }

  @Test(arguments: [0, 200])
  func keepsConnectionAfterOwnProcessWasSuspended(start: Int) throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let link = try harness.accept()
    harness.advanceTime(.milliseconds(start))
    harness.now = harness.now.advanced(by: .seconds(3))
    _ = harness.put()
    harness.advanceTime(.milliseconds(1))
    harness.deliverReply(id, .done, on: link)
    #expect(harness.effects.closes.isEmpty)
  }

  @Test(arguments: [ErrorCode.leadershipLost, .noQuorum])
  func keepsRetryingOnFollowerWhileNextEndpointIsFrozen(code: ErrorCode) throws {
    var harness = ClientMachineHarness()
    let id = harness.put()
    let link = try harness.accept()
    _ = try harness.takeFrames()
    harness.deliverReply(id, .failure(Failure(code)), on: link)
    harness.advanceTime(ClientSettings().retryDelay)
    #expect(harness.effects.sends.map(\.link) == [link])
    // The search continues past the endpoint that fails.
    try harness.refuseConnection()
    let third = try harness.accept()
    harness.deliverStatus(on: third)
    _ = try harness.takeFrames()
    _ = harness.put()
    #expect(harness.effects.sends.map(\.link) == [third])
  }

  @Test func renewsSessionAheadOfLargeRequest() throws {
    var harness = ClientMachineHarness { $0.identity = .session(ttl: .seconds(10)) }
    _ = harness.call(Self.put(byteCount: 100_000))
    let link = try harness.accept()
    let opening = try #require(try harness.takeFrames().first)
    let reply = Reply.sessionOpened(.init(session: SessionID(7), ttl: 10_000, time: .zero))
    harness.deliverReply(CallID(opening.correlation), reply, on: link)
    let renewals = try harness.takeFrames().map {
      try Request(decodingAll: $0.body).command == .keepAlive
    }
    #expect(renewals == [true, false])
  }

  @Test(arguments: [false, true])
  func rollingRestartLeavesClientsSpread(prefersFirstEndpoint: Bool) throws {
    var settings = ClientSettings()
    settings.prefersFirstEndpoint = prefersFirstEndpoint
    var counts = [0, 0, 0]
    for seed in UInt64(1)...60 {
      var harness = ClientMachineHarness()
      let random = SplitMix64(seed: seed)
      harness.machine = .init(endpoints: ["a", "b", "c"], settings: settings, random: random)
      _ = harness.put()
      for node in 0..<3 where harness.effects.connects.last?.endpoint == node {
        harness.advanceTime(.milliseconds(200))
        try harness.refuseConnection()
      }
      counts[try #require(harness.effects.connects.last).endpoint] += 1
    }
    #expect(prefersFirstEndpoint ? counts[0] == 60 : counts.allSatisfy { $0 <= 45 })
  }
}

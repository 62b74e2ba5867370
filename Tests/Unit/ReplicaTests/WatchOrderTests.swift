import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing

/// A single-node cluster that performs effects in the same order as the server.
///
/// Clients can observe this order: events are sent before replies, and nothing is deferred to a
/// later turn.
private struct SingleReplica {
  private(set) var replica: Replica
  private var effects = ReplicaEffects()
  private(set) var now = Instant(nanoseconds: 1_000_000_000)
  private var lastCorrelationID: UInt64 = 0
  /// The frames sent on connection 1, in order.
  private(set) var sentFrames: [SentFrame] = []

  enum SentFrame {
    case reply(UInt64, Reply)
    case event(WatchEvent)
  }

  init() throws {
    let id = NodeID(1)
    replica = Replica(
      id: id,
      settings: RaftConfiguration(),
      initialState: InitialState(metadata: SnapshotMetadata(bootstrap: Membership(voters: [id]))),
      state: ReplicatedState(),
      random: SplitMix64(seed: 1),
      now: now
    )
    for _ in 0..<200 { try turn(after: .milliseconds(10)) }
    try #require(replica.consensus.isEstablished)
  }

  /// Runs one event loop iteration, performing effects until none remain.
  mutating func turn(after delay: Duration = .microseconds(50)) throws {
    now = now.advanced(by: delay)
    replica.tick(now: now)
    var work = 1 << 20
    var isDone = false
    while !isDone {
      replica.finishTurn(now: now, into: &effects)
      isDone = effects.isEmpty
      try performEffects()
      replica.applyAndServe(now: now, work: work, into: &effects)
      work = 0
      isDone = isDone && effects.isEmpty
    }
  }

  private mutating func performEffects() throws {
    for (_, _, range) in effects.events.watches.events {
      guard
        case .watch(let event) = try Event(
          decodingAll: [UInt8](effects.events.watches.bytes[range])
        )
      else { continue }
      sentFrames.append(.event(event))
      replica.didSendEvents(range.count, on: 1)
    }
    for reply in effects.replies where reply.ticket.connection == 1 {
      let decoded = try Reply(decodingAll: [UInt8](effects.replyBytes[reply.range]))
      sentFrames.append(.reply(reply.ticket.correlationID, decoded))
    }
    let ticket = effects.lastWriteTicket
    effects = ReplicaEffects()
    if let ticket { replica.handle(.persisted(ticket), now: now) }
  }

  private mutating func ticket(on connection: UInt64) -> ClientTicket {
    lastCorrelationID += 1
    return ClientTicket(connection: connection, correlationID: lastCorrelationID)
  }

  mutating func put(_ key: String) {
    let ticket = ticket(on: 2)
    let put = Put(key: Array(key.utf8), value: [UInt8](repeating: 1, count: 50))
    let id = OneShotID(high: 1, low: ticket.correlationID)
    let request = Request(
      .oneShot(id, expiry: ClusterTime(50_000_000_000)),
      .operation(.put(put))
    )
    replica.handleRequest(request.encoded().span, from: ticket, now: now, into: &effects)
  }

  /// Watches all keys with watch ID 7 and returns the request's correlation ID.
  mutating func watch(from start: Revision) -> UInt64 {
    let ticket = ticket(on: 1)
    let request = WatchRequest(watch: 7, range: .all, start: start)
    replica.handleWatchRequest(request.encoded().span, from: ticket, into: &effects)
    return ticket.correlationID
  }

  mutating func cancelWatch() -> UInt64 {
    let ticket = ticket(on: 1)
    replica.cancelWatch(UInt64(7).littleEndianBytes.span, from: ticket, into: &effects)
    return ticket.correlationID
  }

  /// Returns the reply to a request and the changes delivered after that reply.
  func response(to correlationID: UInt64) throws -> (reply: Reply, changes: [WatchEvent.Change]) {
    let replyIndex = try #require(
      sentFrames.firstIndex {
        if case .reply(correlationID, _) = $0 { true } else { false }
      },
      "no reply to request \(correlationID)"
    )
    guard case .reply(_, let reply) = sentFrames[replyIndex] else { return (.done, []) }
    let changes = sentFrames[replyIndex...].flatMap { frame in
      if case .event(let event) = frame { event.changes } else { [WatchEvent.Change]() }
    }
    return (reply, changes)
  }
}

/// Tests that a replaced or cancelled watch delivers no events after the reply, as specified in
/// Docs/reference/PROTOCOL.md.
@Suite struct WatchOrderTests {
  /// Replaces the watch after a varying number of turns, to cover both history replay and live
  /// delivery.
  // Invariants: G10.
  @Test(.slow, arguments: [false, true])
  func replacedWatchSendsNoEventsAfterReply(skipsHistory: Bool) throws {
    var node = try SingleReplica()
    for index in 0..<3000 {
      node.put("r/\(index % 50)")
      if index % 60 == 0 { try node.turn() }
    }
    try node.turn()
    for turns in 0..<12 {
      _ = node.watch(from: Revision(1))
      for turn in 0..<turns {
        if turn.isMultiple(of: 4) { node.put("r/1") }
        try node.turn()
      }
      let latestRevision = node.replica.state.revision.rawValue
      let start = Revision(skipsHistory ? 0 : latestRevision - 5)
      let correlationID = node.watch(from: start)
      for _ in 0..<8 {
        try node.turn()
        node.put("r/1")
      }
      try node.turn()
      let (reply, changes) = try node.response(to: correlationID)
      guard case .watching(let first) = reply else {
        Issue.record("unexpected reply: \(reply)")
        return
      }
      #expect(skipsHistory ? first.rawValue > latestRevision : first == start)
      let expected = first.rawValue...node.replica.state.revision.rawValue
      #expect(changes.map(\.entry.modified.rawValue) == Array(expected), "after \(turns) turns")
    }
  }

  // Invariants: G10.
  @Test func sendsNoEventsAfterCancellationIsAcknowledged() throws {
    var node = try SingleReplica()
    for _ in 0..<3000 { node.put("r") }
    try node.turn()
    for turns in 0..<8 {
      _ = node.watch(from: Revision(1))
      for turn in 0..<turns {
        if turn.isMultiple(of: 4) { node.put("r") }
        try node.turn()
      }
      let correlationID = node.cancelWatch()
      for _ in 0..<4 { try node.turn() }
      let (reply, changes) = try node.response(to: correlationID)
      #expect(reply == .done && changes.isEmpty, "after \(turns) turns")
    }
  }
}

extension UInt64 {
  fileprivate var littleEndianBytes: [UInt8] {
    (0..<8).map { UInt8(truncatingIfNeeded: self >> (8 * $0)) }
  }
}

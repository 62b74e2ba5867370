import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// A cluster of one whose effects are performed in the order in which a server performs them.
///
/// That order is part of what a client sees: news leave before replies, and nothing is left for a later turn.
private struct Lone {
  private(set) var replica: Replica
  private var effects = ReplicaEffects()
  private(set) var now = Instant(nanoseconds: 1_000_000_000)
  private var correlation: UInt64 = 0
  /// The frames that connection 1 was sent, in order.
  private(set) var sent: [Sent] = []

  enum Sent {
    case reply(UInt64, Reply)
    case event(WatchEvent)
  }

  init() throws {
    let id = NodeID(1)
    replica = Replica(
      id: id,
      settings: RaftConfiguration(),
      restored: InitialState(mark: SnapshotMetadata(bootstrap: Membership(voters: [id]))),
      state: ReplicatedState(),
      random: SplitMix64(seed: 1),
      now: now
    )
    for _ in 0..<200 { try turn(after: .milliseconds(10)) }
    try #require(replica.consensus.isEstablished)
  }

  /// One turn of the server: effects are performed until there are none.
  mutating func turn(after pause: Duration = .microseconds(50)) throws {
    now = now.advanced(by: pause)
    replica.tick(now: now)
    var byteLimit = Replica.applyByteLimit
    var isDone = false
    while !isDone {
      replica.finishTurn(now: now, into: &effects)
      isDone = effects.isEmpty
      try perform()
      replica.applyCommitted(now: now, byteLimit: byteLimit, into: &effects)
      byteLimit = 0
      isDone = isDone && effects.isEmpty
    }
  }

  private mutating func perform() throws {
    for (_, _, range) in effects.events.watches.events {
      guard
        case .watch(let event) = try Event(
          decodingAll: [UInt8](effects.events.watches.bytes[range])
        )
      else { continue }
      sent.append(.event(event))
      replica.didSendEvents(range.count, on: 1)
    }
    for reply in effects.replies where reply.ticket.connection == 1 {
      let decoded = try Reply(decodingAll: [UInt8](effects.replyBytes[reply.range]))
      sent.append(.reply(reply.ticket.correlationID, decoded))
    }
    let ticket = effects.lastWriteTicket
    effects = ReplicaEffects()
    if let ticket { replica.handle(.persisted(ticket), now: now) }
  }

  private mutating func ticket(on connection: UInt64) -> ClientTicket {
    correlation += 1
    return ClientTicket(connection: connection, correlationID: correlation)
  }

  mutating func put(_ key: String) {
    let ticket = ticket(on: 2)
    let put = Put(key: Array(key.utf8), value: [UInt8](repeating: 1, count: 50))
    let id = OneShotID(high: 1, low: ticket.correlationID)
    let request = Request(
      .oneShot(id, expiry: ClusterTime(50_000_000_000)),
      .operation(.put(put))
    )
    replica.request(request.encoded().span, from: ticket, now: now, into: &effects)
  }

  /// Watches everything as number 7, and answers the correlation of the question.
  mutating func watch(from start: Revision) -> UInt64 {
    let ticket = ticket(on: 1)
    let request = WatchRequest(watch: 7, range: .everything, start: start)
    replica.watch(request.encoded().span, from: ticket, into: &effects)
    return ticket.correlationID
  }

  mutating func cancelWatch() -> UInt64 {
    let ticket = ticket(on: 1)
    replica.cancelWatch(UInt64(7).littleEndianBytes.span, from: ticket, into: &effects)
    return ticket.correlationID
  }

  /// The answer to a question, and the changes that were told after it.
  func answer(to correlation: UInt64) throws -> (reply: Reply, changes: [WatchEvent.Change]) {
    let answer = try #require(
      sent.firstIndex {
        if case .reply(correlation, _) = $0 { true } else { false }
      },
      "the question \(correlation) was answered"
    )
    guard case .reply(_, let reply) = sent[answer] else { return (.done, []) }
    let changes = sent[answer...].flatMap { frame in
      if case .event(let event) = frame { event.changes } else { [WatchEvent.Change]() }
    }
    return (reply, changes)
  }
}

/// Docs/reference/PROTOCOL.md: once a watch that takes another's number is answered, nothing comes of the other one.
@Suite struct WatchOrderTests {
  /// Replaces a watch after each number of turns: in every phase of being told the past and the present.
  // Invariants: G10.
  @Test(arguments: [false, true])
  func nothingOfAReplacedWatchFollowsTheAnswer(fromNowOn: Bool) throws {
    var lone = try Lone()
    for number in 0..<3000 {
      lone.put("r/\(number % 50)")
      if number % 60 == 0 { try lone.turn() }
    }
    try lone.turn()
    for turns in 0..<12 {
      _ = lone.watch(from: Revision(1))
      for turn in 0..<turns {
        if turn.isMultiple(of: 4) { lone.put("r/1") }
        try lone.turn()
      }
      let newest = lone.replica.state.revision.rawValue
      let start = Revision(fromNowOn ? 0 : newest - 5)
      let asked = lone.watch(from: start)
      for _ in 0..<8 {
        try lone.turn()
        lone.put("r/1")
      }
      try lone.turn()
      let (reply, changes) = try lone.answer(to: asked)
      guard case .watching(let first) = reply else {
        Issue.record("\(reply)")
        return
      }
      #expect(fromNowOn ? first.rawValue > newest : first == start)
      let expected = first.rawValue...lone.replica.state.revision.rawValue
      #expect(changes.map(\.entry.modified.rawValue) == Array(expected), "after \(turns) turns")
    }
  }

  // Invariants: G10.
  @Test func nothingOfACancelledWatchFollowsTheAnswer() throws {
    var lone = try Lone()
    for _ in 0..<3000 { lone.put("r") }
    try lone.turn()
    for turns in 0..<8 {
      _ = lone.watch(from: Revision(1))
      for turn in 0..<turns {
        if turn.isMultiple(of: 4) { lone.put("r") }
        try lone.turn()
      }
      let asked = lone.cancelWatch()
      for _ in 0..<4 { try lone.turn() }
      let (reply, changes) = try lone.answer(to: asked)
      #expect(reply == .done && changes.isEmpty, "after \(turns) turns")
    }
  }
}

extension UInt64 {
  fileprivate var littleEndianBytes: [UInt8] {
    (0..<8).map { UInt8(truncatingIfNeeded: self >> (8 * $0)) }
  }
}

import RoostBase
@testable import RoostRaft

/// A single Raft node that tests drive with hand-built messages.
struct NodeHarness {
  var core: Consensus
  var effects = Effects()
  var now = Instant(nanoseconds: 1_000_000_000)

  /// Creates node 1 in a cluster of `count` voters, with one log entry per element of `terms`.
  init(
    voters count: UInt64 = 3,
    term: UInt64 = 0,
    log terms: [UInt64] = [],
    settings: RaftConfiguration = RaftConfiguration()
  ) {
    let membership = Membership(voters: (1...count).map { NodeID($0) })
    let initialState = InitialState(
      hardState: HardState(term: Term(max(term, terms.last ?? 0))),
      metadata: SnapshotMetadata(bootstrap: membership),
      entries: Self.entries(terms, after: 0)
    )
    core = Consensus(
      id: NodeID(1),
      settings: settings,
      initialState: initialState,
      random: SplitMix64(seed: 1),
      now: now
    )
  }

  static func entries(_ terms: [UInt64], after index: UInt64) -> [LogEntry] {
    terms.enumerated().map { offset, term in
      LogEntry(
        term: Term(term),
        index: LogIndex(index + UInt64(offset) + 1),
        time: .zero,
        kind: .requests,
        payload: [UInt8(offset)]
      )
    }
  }

  static func position(_ index: UInt64, _ term: UInt64) -> LogPosition {
    LogPosition(term: Term(term), index: LogIndex(index))
  }

  /// Wins the next term with node 2's vote, leaving the new no-op entry unsynced.
  mutating func becomeLeader() {
    core.expireTimer(now: now, into: &effects)
    respond { body in
      if case .preVoteRequest(let request) = body {
        return .preVoteReply(round: request.round, granted: true)
      }
      return nil
    }
    sync()
    receive(.voteReply(granted: true), from: 2)
  }

  /// Finds the latest sent message for which `reply` returns a response, and delivers that response
  /// from node 2.
  private mutating func respond(_ reply: (Message.Body) -> Message.Body?) {
    for envelope in effects.messages.reversed() {
      guard let body = reply(envelope.message.body) else { continue }
      return receive(body, from: 2)
    }
  }

  /// Delivers a message in `term`, which defaults to the node's current term.
  mutating func receive(_ body: Message.Body, from sender: UInt64, term: UInt64? = nil) {
    effects.removeAllExceptWrite()
    let message = Message(
      term: term.map { Term($0) } ?? core.term,
      incarnation: .zero,
      body: body
    )
    core.step(message, from: NodeID(sender), now: now, into: &effects)
  }

  mutating func append(
    after previous: LogPosition,
    _ terms: [UInt64],
    commit: UInt64 = 0,
    from sender: UInt64 = 2,
    term: UInt64? = nil
  ) {
    let request = AppendRequest(
      previous: previous,
      commit: LogIndex(commit),
      entries: Self.entries(terms, after: previous.index.rawValue)
    )
    receive(.append(request), from: sender, term: term)
  }

  /// Completes the pending write.
  mutating func sync() {
    let ticket = effects.write.ticket
    effects.removeAll()
    if ticket > .zero { core.didPersist(through: ticket, now: now, into: &effects) }
  }

  mutating func wait(_ milliseconds: Int64) {
    now = now.advanced(by: .milliseconds(milliseconds))
  }

  mutating func tick() {
    effects.removeAllExceptWrite()
    core.tick(now: now, into: &effects)
  }

  /// The messages that the node sent in response to the last input.
  var sentMessages: [Message.Body] { effects.messages.map(\.message.body) }

  /// The terms of the log's entries.
  var terms: [UInt64] {
    var terms: [UInt64] = []
    var index = core.firstIndex
    while let entry = core.entry(at: index) {
      terms.append(entry.term.rawValue)
      index = LogIndex(index.rawValue + 1)
    }
    return terms
  }
}

package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// A query that waits until the state is new enough to answer it.
struct PendingQuery: Sendable {
  enum Content: Sendable {
    /// Its place in the bytes of all queries that wait with it.
    case query(Int)
    /// No query but a watch that begins at what is confirmed.
    case watch(WatchRequest)
    /// No query but a copy of the whole state.
    case copy
  }

  let client: ClientTicket
  let content: Content

  var watch: WatchRequest? {
    guard case .watch(let request) = content else { return nil }
    return request
  }
}

/// Queries that share one question for the read index.
struct PendingQueries: Sendable {
  var batch = QueryBatch()
  var queries: [PendingQuery] = []

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    queries.append(PendingQuery(client: client, content: .query(batch.add(query))))
  }
}

/// Queries on their way: those of a turn share one question for the read index.
struct ReadTable: Sendable {
  struct Group: Sendable {
    let id: ReadID
    var waiting: PendingQueries
    /// Known once the question is answered.
    var index: LogIndex?
  }

  /// What has come since the last question.
  private var open = PendingQueries()
  /// Ascending by id.
  var groups: [Group] = []
  private var lastID: UInt64 = 0

  var isEmpty: Bool { open.queries.isEmpty && groups.allSatisfy { $0.waiting.queries.isEmpty } }

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    open.add(query, from: client)
  }

  mutating func add(_ watch: WatchRequest, from client: ClientTicket) {
    open.queries.append(PendingQuery(client: client, content: .watch(watch)))
  }

  mutating func addCopy(for client: ClientTicket) {
    open.queries.append(PendingQuery(client: client, content: .copy))
  }

  /// Closes the open group, if there is anything in it, and answers the name under which to ask for it.
  mutating func closeGroup() -> ReadID? {
    guard !open.queries.isEmpty else { return nil }
    lastID += 1
    groups.append(Group(id: ReadID(lastID), waiting: open))
    open = PendingQueries()
    return ReadID(lastID)
  }

  mutating func didConfirm(_ ready: [ReadyRead]) {
    for read in ready {
      guard let place = groups.firstIndex(where: { $0.id == read.id }) else { continue }
      groups[place].index = read.index
    }
  }

  mutating func take(_ id: ReadID) -> [PendingQuery] {
    guard let place = groups.firstIndex(where: { $0.id == id }) else { return [] }
    return groups.remove(at: place).waiting.queries
  }

  /// Takes out those watches that wait here and are wanted.
  mutating func takeWatches(where isWanted: (PendingQuery) -> Bool) -> [PendingQuery] {
    let isTaken: (PendingQuery) -> Bool = { $0.watch != nil && isWanted($0) }
    var taken = open.queries.filter(isTaken)
    open.queries.removeAll(where: isTaken)
    for place in groups.indices {
      taken += groups[place].waiting.queries.filter(isTaken)
      groups[place].waiting.queries.removeAll(where: isTaken)
    }
    return taken
  }

  /// Takes out all that wait.
  mutating func takeAll() -> [PendingQuery] {
    defer {
      open = PendingQueries()
      groups = []
    }
    return groups.flatMap(\.waiting.queries) + open.queries
  }

  /// The queries that a state which contains `applied` may answer, in the groups in which they came.
  mutating func takeReady(at applied: LogIndex) -> [PendingQueries] {
    guard groups.contains(where: { $0.index.map { $0 <= applied } ?? false }) else { return [] }
    var ready: [PendingQueries] = []
    groups.removeAll { group in
      guard let index = group.index, index <= applied else { return false }
      ready.append(group.waiting)
      return true
    }
    return ready
  }
}

/// Reads: from this node's own state, once it is known to be new enough.
extension Replica {
  /// Takes in a query: a level and the query's bytes.
  package mutating func query(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    guard bytes.count > 0, let level = ReadLevel(rawValue: bytes[0]) else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    if let rejection { return respond(.client(client), Failure(rejection), into: &effects) }
    if level == .bounded { return serveBoundedRead(bytes, for: client, now: now, into: &effects) }
    let query = bytes.extracting(droppingFirst: 1)
    switch level {
    case .bounded: break
    case .serializable: serveQuery(client, query, into: &effects)
    case .linearizable, .lease: reads.add(query, from: client)
    }
  }

  /// Asks for a copy of the state that has all that was acknowledged up to now; ``ReplicaEffects/copies`` has it.
  package mutating func requestCopy(
    for client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    if let rejection { return respond(.client(client), Failure(rejection), into: &effects) }
    reads.addCopy(for: client)
  }

  private func copyState(for client: ClientTicket, into effects: inout ReplicaEffects) {
    if let failure = state.authorizationError(of: .administer, by: client.credential) {
      return effects.reply(failure, to: client)
    }
    guard let mark = consensus.mark(at: applied) else {
      return effects.reply(Failure(.busy), to: client)
    }
    effects.copies.append((client, SnapshotToSave(mark: mark, state: state)))
  }

  /// Answers from this node's own state, if that is as new as the query demands.
  private mutating func serveBoundedRead(
    _ bytes: borrowing Span<UInt8>,
    for client: ClientTicket,
    tries: Int = 0,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    var input = bytes.extracting(droppingFirst: 1)
    guard let asked = try? ReadBound(decoding: &input) else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    let bound = applyInjectedBug(to: asked)
    let age = age(now: now)
    guard state.revision >= bound.revision, bound.age == 0 || age <= bound.age else {
      let failure = Failure(.replicaTooStale, detail: state.revision.rawValue)
      return respond(.client(client), failure, into: &effects)
    }
    serveQuery(client, tries: tries, { .bounded(bytes.copied()) }, into: &effects) {
      state,
      output in
      let start = output.count
      Reply.beginObservation(age: age, in: &output)
      state.read(input, by: client.credential, into: &output)
      Reply.endObservation(at: start, in: &output)
    }
  }

  /// How many nanoseconds ago the state held all that was committed, as far as a leader has said; the greatest number if it never did.
  private mutating func age(now: Instant) -> UInt64 {
    recordOwnCommit(now: now)
    return leaderTracker.staleness(now: now)
  }

  /// As a leader, this node knows by itself what was committed when a quorum last confirmed it.
  mutating func recordOwnCommit(now: Instant) {
    guard consensus.isEstablished, let moment = consensus.lastQuorumContact else { return }
    leaderTracker.recordCommit(consensus.commitIndex, at: min(moment, now), applied: applied)
  }

  mutating func requestReadIndex(now: Instant) {
    guard let id = reads.closeGroup() else { return }
    consensus.read(id, now: now, into: &raftEffects)
  }

  mutating func serveReads(now: Instant, into effects: inout ReplicaEffects) {
    guard !isDiverged else {
      for query in coldQueries.takeAll() {
        respond(.client(query.client), Failure(.diverged), into: &effects)
      }
      return fail(reads.takeAll(), .diverged, into: &effects)
    }
    for query in coldQueries.takeReady() {
      switch query.content {
      case .confirmed(let bytes):
        serveQuery(query.client, tries: query.tries, bytes.span, into: &effects)
      case .bounded(let bytes):
        serveBoundedRead(
          bytes.span,
          for: query.client,
          tries: query.tries,
          now: now,
          into: &effects
        )
      }
    }
    for waiting in reads.takeReady(at: applied) {
      for query in waiting.queries {
        switch query.content {
        case .watch(let request): start(request, of: query.client, into: &effects)
        case .copy: copyState(for: query.client, into: &effects)
        case .query(let place):
          serveQuery(query.client, { .confirmed(waiting.batch.query(at: place)) }, into: &effects) {
            $0.read(waiting.batch, at: place, by: query.client.credential, into: &$1)
          }
        }
      }
    }
  }

  mutating func fail(
    _ queries: [PendingQuery],
    _ code: ErrorCode,
    into effects: inout ReplicaEffects
  ) {
    for query in queries { respond(.client(query.client), Failure(code), into: &effects) }
  }

  private mutating func serveQuery(
    _ client: ClientTicket,
    tries: Int = 0,
    _ query: borrowing Span<UInt8>,
    into effects: inout ReplicaEffects
  ) {
    serveQuery(client, tries: tries, { .confirmed(query.copied()) }, into: &effects) {
      $0.read(query, by: client.credential, into: &$1)
    }
  }

  /// Answers a query, or has the disk read what the answer lacks and asks again: nobody else waits for it.
  private mutating func serveQuery(
    _ client: ClientTicket,
    tries: Int = 0,
    _ again: () -> ColdQueries.Content,
    into effects: inout ReplicaEffects,
    _ read: (borrowing ReplicatedState, inout [UInt8]) -> Void
  ) {
    let start = effects.replyBytes.count
    if tries < Self.maxColdReadAttempts { state.beginNonblockingReads() }
    read(state, &effects.replyBytes)
    if let missing = state.endNonblockingReads() {
      effects.replyBytes.removeSubrange(start...)
      let query = coldQueries.add(
        ColdQueries.ColdQuery(client: client, content: again(), tries: tries + 1)
      )
      return effects.enqueue(.readValues(ValueRead(query: query, values: missing)))
    }
    let range = start..<effects.replyBytes.count
    effects.replies.append(ReplyLocation(ticket: client, range: range))
  }

  /// How often the disk is asked beside the loop for one answer; after that the answer waits for it.
  private static let maxColdReadAttempts = 3
}

package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// A query that is waiting for its read index to be confirmed and applied.
struct PendingQuery: Sendable {
  enum Content: Sendable {
    /// A query, identified by its position in the group's batch.
    case query(Int)
    /// A watch that starts from the current revision.
    case watch(WatchRequest)
    /// A request for a copy of the entire state.
    case copy
  }

  let client: ClientTicket
  let content: Content

  var watch: WatchRequest? {
    guard case .watch(let request) = content else { return nil }
    return request
  }
}

/// Queries that share one ReadIndex request.
struct PendingQueries: Sendable {
  var batch = QueryBatch()
  var queries: [PendingQuery] = []

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    queries.append(PendingQuery(client: client, content: .query(batch.add(query))))
  }
}

/// The pending linearizable reads, grouped into one ReadIndex request per turn.
struct ReadTable: Sendable {
  struct Group: Sendable {
    let id: ReadID
    var pending: PendingQueries
    /// The read index, or `nil` if it hasn't been confirmed yet.
    var index: LogIndex?
  }

  /// The queries received since the last ReadIndex request.
  private var openGroup = PendingQueries()
  /// The closed groups, sorted by ID.
  var groups: [Group] = []
  private var lastID: UInt64 = 0

  var isEmpty: Bool {
    openGroup.queries.isEmpty && groups.allSatisfy { $0.pending.queries.isEmpty }
  }

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    openGroup.add(query, from: client)
  }

  mutating func add(_ watch: WatchRequest, from client: ClientTicket) {
    openGroup.queries.append(PendingQuery(client: client, content: .watch(watch)))
  }

  mutating func addCopy(for client: ClientTicket) {
    openGroup.queries.append(PendingQuery(client: client, content: .copy))
  }

  /// Closes the open group and returns its read ID, or `nil` if the group is empty.
  mutating func closeGroup() -> ReadID? {
    guard !openGroup.queries.isEmpty else { return nil }
    lastID += 1
    groups.append(Group(id: ReadID(lastID), pending: openGroup))
    openGroup = PendingQueries()
    return ReadID(lastID)
  }

  mutating func didConfirm(_ ready: [ReadyRead]) {
    for read in ready {
      guard let groupIndex = groups.firstIndex(where: { $0.id == read.id }) else { continue }
      groups[groupIndex].index = read.index
    }
  }

  mutating func take(_ id: ReadID) -> [PendingQuery] {
    guard let groupIndex = groups.firstIndex(where: { $0.id == id }) else { return [] }
    return groups.remove(at: groupIndex).pending.queries
  }

  /// Removes and returns the pending watches that satisfy the predicate.
  mutating func takeWatches(where predicate: (PendingQuery) -> Bool) -> [PendingQuery] {
    let shouldRemove: (PendingQuery) -> Bool = { $0.watch != nil && predicate($0) }
    var removed = openGroup.queries.filter(shouldRemove)
    openGroup.queries.removeAll(where: shouldRemove)
    for groupIndex in groups.indices {
      removed += groups[groupIndex].pending.queries.filter(shouldRemove)
      groups[groupIndex].pending.queries.removeAll(where: shouldRemove)
    }
    return removed
  }

  /// Removes and returns all pending queries.
  mutating func takeAll() -> [PendingQuery] {
    defer {
      openGroup = PendingQueries()
      groups = []
    }
    return groups.flatMap(\.pending.queries) + openGroup.queries
  }

  /// Removes and returns the groups whose read index is at most `applied`.
  mutating func takeReady(at applied: LogIndex) -> [PendingQueries] {
    guard groups.contains(where: { $0.index.map { $0 <= applied } ?? false }) else { return [] }
    var ready: [PendingQueries] = []
    groups.removeAll { group in
      guard let index = group.index, index <= applied else { return false }
      ready.append(group.pending)
      return true
    }
    return ready
  }
}

/// Reads, which are served from the local state once it meets their consistency level.
extension Replica {
  /// Handles a query, whose first byte is its consistency level.
  package mutating func handleQuery(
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

  /// Requests a linearizable copy of the state, which is delivered in ``ReplicaEffects/copies``.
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
    guard let mark = consensus.snapshotMetadata(at: applied) else {
      return effects.reply(Failure(.busy), to: client)
    }
    effects.copies.append((client, SnapshotToSave(mark: mark, state: state)))
  }

  /// Serves a query from the local state, or fails it if the state exceeds its staleness bound.
  private mutating func serveBoundedRead(
    _ bytes: borrowing Span<UInt8>,
    for client: ClientTicket,
    attempts: Int = 0,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    var input = bytes.extracting(droppingFirst: 1)
    guard let requestedBound = try? ReadBound(decoding: &input) else {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    let bound = applyInjectedBug(to: requestedBound)
    let age = age(now: now)
    guard state.revision >= bound.revision, bound.age == 0 || age <= bound.age else {
      let failure = Failure(.replicaTooStale, detail: state.revision.rawValue)
      return respond(.client(client), failure, into: &effects)
    }
    serveQuery(client, attempts: attempts, { .bounded(bytes.copied()) }, into: &effects) {
      state,
      output in
      let start = output.count
      Reply.beginBoundedRead(age: age, in: &output)
      state.read(input, by: client.credential, into: &output)
      Reply.endBoundedRead(at: start, in: &output)
    }
  }

  /// Returns the nanoseconds since the state was last known to be current, or `.max` if never.
  private mutating func age(now: Instant) -> UInt64 {
    recordOwnCommit(now: now)
    return leaderTracker.staleness(now: now)
  }

  /// Records the commit index as of the last quorum contact, if this node is the leader.
  mutating func recordOwnCommit(now: Instant) {
    guard consensus.isEstablished, let contactTime = consensus.lastQuorumContact else { return }
    leaderTracker.recordCommit(consensus.commitIndex, at: min(contactTime, now), applied: applied)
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
        serveQuery(query.client, attempts: query.attempts, bytes.span, into: &effects)
      case .bounded(let bytes):
        serveBoundedRead(
          bytes.span,
          for: query.client,
          attempts: query.attempts,
          now: now,
          into: &effects
        )
      }
    }
    for pending in reads.takeReady(at: applied) {
      for query in pending.queries {
        switch query.content {
        case .watch(let request): startWatch(request, of: query.client, into: &effects)
        case .copy: copyState(for: query.client, into: &effects)
        case .query(let position):
          serveQuery(
            query.client,
            { .confirmed(pending.batch.query(at: position)) },
            into: &effects
          ) {
            $0.read(pending.batch, at: position, by: query.client.credential, into: &$1)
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
    attempts: Int = 0,
    _ query: borrowing Span<UInt8>,
    into effects: inout ReplicaEffects
  ) {
    serveQuery(client, attempts: attempts, { .confirmed(query.copied()) }, into: &effects) {
      $0.read(query, by: client.credential, into: &$1)
    }
  }

  /// Serves a query, or defers it if it needs evicted values from disk.
  ///
  /// A deferred query doesn't block other queries.
  private mutating func serveQuery(
    _ client: ClientTicket,
    attempts: Int = 0,
    _ makeRetryContent: () -> ColdQueries.Content,
    into effects: inout ReplicaEffects,
    _ read: (borrowing ReplicatedState, inout [UInt8]) -> Void
  ) {
    let start = effects.replyBytes.count
    if attempts < Self.maxColdReadAttempts { state.beginNonblockingReads() }
    read(state, &effects.replyBytes)
    if let missing = state.endNonblockingReads() {
      effects.replyBytes.removeSubrange(start...)
      let query = coldQueries.add(
        ColdQueries.ColdQuery(client: client, content: makeRetryContent(), attempts: attempts + 1)
      )
      return effects.enqueue(.readValues(ValueRead(query: query, values: missing)))
    }
    let range = start..<effects.replyBytes.count
    effects.replies.append(ReplyLocation(ticket: client, range: range))
  }

  /// The maximum number of background reads per query before falling back to a blocking read.
  private static let maxColdReadAttempts = 3
}

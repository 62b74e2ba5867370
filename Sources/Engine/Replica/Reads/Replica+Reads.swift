package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// A query that is waiting for its read index to be confirmed and applied.
struct PendingQuery: Sendable {
  enum Content: Sendable {
    /// The next query in the group's batch.
    case query
    /// A watch that starts from the current revision.
    case watch(WatchRequest, serial: UInt64)
    /// A request for a copy of the entire state.
    case copy
  }

  let client: ClientTicket
  let content: Content
}

/// Queries that share one ReadIndex request.
struct PendingQueries: Sendable {
  var batch = QueryBatch()
  var queries: [PendingQuery] = []

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    _ = batch.add(query)
    queries.append(PendingQuery(client: client, content: .query))
  }
}

/// Linearizable queries that can be served from the local state.
package struct ReadyQueries: Sendable {
  fileprivate let batch: QueryBatch
  /// The client of each query in the batch.
  package let clients: [ClientTicket]

  /// Returns a copy of a query that can be served later.
  package func deferred(at index: Int) -> DeferredQuery {
    DeferredQuery([ReadLevel.serializable.rawValue] + batch.query(at: index), from: clients[index])
  }
}

/// A query that needs no read index and is waiting for its client to read.
package struct DeferredQuery: Sendable {
  /// The consistency level, followed by the query.
  package let bytes: [UInt8]
  package let client: ClientTicket

  package init(_ bytes: [UInt8], from client: ClientTicket) {
    self.bytes = bytes
    self.client = client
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
  /// The confirmed requests for a copy of the state, which wait for the current entry to finish.
  var pendingCopies: [ClientTicket] = []

  /// The pending watches that haven't been canceled, by connection and watch ID.
  private var watches: [UInt64: [UInt64: [(serial: UInt64, client: ClientTicket)]]] = [:]
  private var lastWatchSerial: UInt64 = 0

  var hasOpenGroup: Bool { !openGroup.queries.isEmpty }

  var isEmpty: Bool {
    pendingCopies.isEmpty && !hasOpenGroup && groups.allSatisfy { $0.pending.queries.isEmpty }
  }

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    openGroup.add(query, from: client)
  }

  mutating func add(_ watch: WatchRequest, from client: ClientTicket) {
    lastWatchSerial += 1
    watches[client.connection, default: [:]][watch.watch, default: []].append(
      (lastWatchSerial, client)
    )
    openGroup.queries.append(
      PendingQuery(client: client, content: .watch(watch, serial: lastWatchSerial))
    )
  }

  mutating func addCopy(for client: ClientTicket) {
    openGroup.queries.append(PendingQuery(client: client, content: .copy))
  }

  /// Closes the open group and returns its read ID, or `nil` if the group is empty.
  mutating func closeGroup() -> ReadID? {
    guard hasOpenGroup else { return nil }
    let id = makeID()
    groups.append(Group(id: id, pending: openGroup))
    openGroup = PendingQueries()
    return id
  }

  /// Returns an unused read ID.
  mutating func makeID() -> ReadID {
    lastID += 1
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
    return groups.remove(at: groupIndex).pending.queries.filter { claim($0) }
  }

  /// Cancels the pending watches with an ID, and returns their clients.
  mutating func cancelWatch(_ watch: UInt64, on connection: UInt64) -> [ClientTicket] {
    defer { if watches[connection]?.isEmpty == true { watches[connection] = nil } }
    return watches[connection]?.removeValue(forKey: watch)?.map(\.client) ?? []
  }

  mutating func cancelWatches(on connection: UInt64) { watches[connection] = nil }

  /// Stops tracking a query that has left its group, and returns `false` if it was canceled.
  mutating func claim(_ query: PendingQuery) -> Bool {
    guard case .watch(let request, let serial) = query.content else { return true }
    let (connection, watch) = (query.client.connection, request.watch)
    guard let index = watches[connection]?[watch]?.firstIndex(where: { $0.serial == serial }) else {
      return false
    }
    watches[connection]?[watch]?.remove(at: index)
    if watches[connection]?[watch]?.isEmpty == true { _ = cancelWatch(watch, on: connection) }
    return true
  }

  /// Removes and returns all pending queries.
  mutating func takeAll() -> [PendingQuery] {
    defer {
      openGroup = PendingQueries()
      groups = []
      pendingCopies = []
    }
    let copies = pendingCopies.map { PendingQuery(client: $0, content: .copy) }
    return (copies + groups.flatMap(\.pending.queries) + openGroup.queries).filter { claim($0) }
  }

  /// Removes and returns the confirmed queries whose read index is after `index`.
  mutating func take(after index: LogIndex) -> [PendingQuery] {
    let queries = groups.filter { $0.index ?? .zero > index }.flatMap(\.pending.queries)
    groups.removeAll { $0.index ?? .zero > index }
    return queries.filter { claim($0) }
  }

  /// Removes and returns the first group whose read index is at most `applied`, if any.
  mutating func takeReady(at applied: LogIndex) -> PendingQueries? {
    let position = groups.firstIndex { $0.index.map { $0 <= applied } ?? false }
    return position.map { groups.remove(at: $0).pending }
  }
}

/// Reads, which are served from the local state once it meets their consistency level.
extension Replica {
  /// The lag in both time and entries beyond which a follower doesn't hold linearizable reads.
  private static let maxReadLag: (nanoseconds: UInt64, entries: UInt64) = (1_000_000_000, 16)

  /// Returns whether a query is served immediately instead of waiting for a read index.
  package static func isLocal(query: borrowing Span<UInt8>) -> Bool {
    query.count > 0
      && (query[0] == ReadLevel.serializable.rawValue || query[0] == ReadLevel.bounded.rawValue)
  }

  /// Handles a query, whose first byte is its consistency level.
  ///
  /// - Returns: The number of keys visited.
  @discardableResult
  package mutating func handleQuery(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) -> Int {
    if bytes.count == 0 || ReadLevel(rawValue: bytes[0]) == nil {
      effects.reply(Failure(.malformed), to: client)
    } else if let rejection {
      effects.reply(Failure(rejection), to: client)
    } else if divergenceDetector.knowsOfSplit, Self.needsAgreedState(query: bytes) {
      effects.reply(Failure(.diverged), to: client)
    } else if Self.isLocal(query: bytes) {
      return serveLocal(bytes, for: client, now: now, into: &effects)
    } else {
      reads.add(bytes.extracting(droppingFirst: 1), from: client)
    }
    return 0
  }

  /// Serves a query that was deferred, and returns the number of keys visited.
  @discardableResult
  package mutating func serve(
    _ query: DeferredQuery,
    now: Instant,
    into effects: inout ReplicaEffects
  ) -> Int {
    if let code = stateError {
      effects.reply(Failure(code), to: query.client)
      return 0
    }
    return serveLocal(query.bytes.span, for: query.client, now: now, into: &effects)
  }

  /// Serves one of the ready queries, and returns the number of keys visited.
  @discardableResult
  package mutating func serve(
    _ ready: ReadyQueries,
    at index: Int,
    into effects: inout ReplicaEffects
  ) -> Int {
    let client = ready.clients[index]
    // A snapshot may have arrived since the query became ready.
    guard !isLoadingState else {
      effects.reply(Failure(.busy), to: client)
      return 0
    }
    return serveQuery(client, into: &effects) {
      $0.read(ready.batch, at: index, by: client.credential, into: &$1)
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

  /// Requests a copy of the state as of the last applied entry, which needs no quorum.
  package mutating func requestLocalCopy(
    for client: ClientTicket,
    into effects: inout ReplicaEffects
  ) {
    if let rejection { return effects.reply(Failure(rejection), to: client) }
    // A node that restarts with a short log and no snapshot applies nothing until it has a leader.
    guard applied > .zero else {
      let reason = "it has had no leader since it started; stop it and copy its data directory"
      return effects.reply(Failure(.unsupported, bytes: Array(reason.utf8)), to: client)
    }
    if let failure = stalePermissionsError(for: client.credential) {
      return effects.reply(failure, to: client)
    }
    guard applier.isBetweenEntries else { return reads.pendingCopies.append(client) }
    copyState(for: client, into: &effects)
  }

  private func copyState(for client: ClientTicket, into effects: inout ReplicaEffects) {
    if let failure = state.authorizationError(of: .backup, by: client.credential) {
      return effects.reply(failure, to: client)
    }
    guard let mark = consensus.snapshotMetadata(at: applied) else {
      return effects.reply(Failure(.busy), to: client)
    }
    effects.copies.append((client, SnapshotToSave(mark: mark, state: state)))
  }

  /// Serves a query from the local state, or fails it if the state exceeds its staleness bound.
  private mutating func serveLocal(
    _ bytes: borrowing Span<UInt8>,
    for client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) -> Int {
    guard !hasStalePermissions(for: client.credential) else {
      effects.reply(Failure(.noQuorum, detail: nanosecondsSinceLeaderContact(now: now)), to: client)
      return 0
    }
    var input = bytes.extracting(droppingFirst: 1)
    guard bytes[0] == ReadLevel.bounded.rawValue else {
      return serveQuery(client, into: &effects) {
        $0.read(input, by: client.credential, into: &$1)
      }
    }
    guard let requestedBound = try? ReadBound(decoding: &input) else {
      effects.reply(Failure(.malformed), to: client)
      return 0
    }
    let bound = applyInjectedBug(to: requestedBound)
    let age = age(now: now)
    guard state.revision >= bound.revision, bound.age == 0 || age <= bound.age else {
      effects.reply(Failure(.replicaTooStale, detail: state.revision.rawValue), to: client)
      return 0
    }
    return serveQuery(client, into: &effects) {
      state,
      output in
      let start = output.count
      Reply.beginBoundedRead(age: age, in: &output)
      let keyCount = state.read(input, by: client.credential, into: &output)
      Reply.endBoundedRead(at: start, in: &output)
      return keyCount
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
    if leaderTracker.needsProbe, leader != .zero, !consensus.isLeader {
      let id = reads.makeID()
      leaderTracker.didStartProbe(id, now: now)
      consensus.read(id, now: now, into: &raftEffects)
    }
    guard electionHold.deadline == nil, let id = reads.closeGroup() else { return }
    consensus.read(id, now: now, into: &raftEffects)
  }

  /// Starts the watches and copies whose read index is applied, and emits the queries.
  mutating func releaseReads(now: Instant, into effects: inout ReplicaEffects) {
    guard !isDiverged, !isLoadingState else {
      return fail(reads.takeAll(), isDiverged ? .diverged : .busy, into: &effects)
    }
    while let pending = reads.takeReady(at: applied) {
      var clients: [ClientTicket] = []
      clients.reserveCapacity(pending.batch.count)
      for query in pending.queries {
        switch query.content {
        case .watch(let request, _):
          if reads.claim(query) { startWatch(request, of: query.client, into: &effects) }
        case .copy: reads.pendingCopies.append(query.client)
        case .query: clients.append(query.client)
        }
      }
      effects.readyQueries.append(ReadyQueries(batch: pending.batch, clients: clients))
    }
    // A member that is short of disk space may never get these entries, so send clients elsewhere.
    if !admitsRequests { fail(reads.take(after: consensus.lastIndex), .busy, into: &effects) }
    if isHalted { fail(reads.takeAll(), .halted, into: &effects) }
    // Another member can answer sooner than a follower that is still catching up.
    if !reads.groups.isEmpty, !consensus.isLeader,
      leaderTracker.staleness(now: now) > Self.maxReadLag.nanoseconds
    {
      let reach = LogIndex(applied.rawValue + Self.maxReadLag.entries)
      fail(reads.take(after: reach), .busy, into: &effects)
    }
    guard !reads.pendingCopies.isEmpty, applier.isBetweenEntries else { return }
    for client in reads.pendingCopies { copyState(for: client, into: &effects) }
    reads.pendingCopies = []
  }

  mutating func fail(
    _ queries: [PendingQuery],
    _ code: ErrorCode,
    into effects: inout ReplicaEffects
  ) {
    for query in queries { respond(.client(query.client), Failure(code), into: &effects) }
  }

  /// Appends the reply that `read` produces, and returns the number of keys visited.
  private func serveQuery(
    _ client: ClientTicket,
    into effects: inout ReplicaEffects,
    _ read: (borrowing ReplicatedState, inout [UInt8]) -> Int
  ) -> Int {
    let start = effects.replyBytes.count
    let keyCount = read(state, &effects.replyBytes)
    effects.replies.append(ReplyLocation(ticket: client, range: start..<effects.replyBytes.count))
    return keyCount
  }
}

package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Queries that share one ReadIndex request.
struct PendingQueries: Sendable {
  var batch = QueryBatch()
  /// The client of each query in the batch.
  var queries: [ClientTicket] = []
  /// The requests for a copy of the entire state.
  var copies: [ClientTicket] = []
  /// The serial numbers of the watches, which are stored elsewhere so that canceling one frees it.
  var watches: Range<UInt64> = 0..<0

  var count: Int { queries.count + copies.count + watches.count }
  var isEmpty: Bool { queries.isEmpty && copies.isEmpty && watches.isEmpty }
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

/// A query that needs no read index and is waiting until there is room for its reply.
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

  /// The maximum size of a group, which is answered in one step.
  private static let maxGroupSize = 2048

  /// The queries received since the last group was closed.
  private var openGroup = PendingQueries()
  /// The groups that filled up before their ReadIndex request, such as during an election.
  private var fullGroups = ReleasingQueue<PendingQueries>()
  /// The closed groups, sorted by ID and also by read index, with the unconfirmed ones last.
  var groups: [Group] = []
  /// The groups that have failed but haven't been answered.
  var failedGroups = ReleasingQueue<(pending: PendingQueries, code: ErrorCode)>()
  private var lastID: UInt64 = 0
  /// The confirmed requests for a copy of the state, which wait for the current entry to finish.
  var pendingCopies = ReleasingQueue<ClientTicket>()

  /// The watches that are waiting for a read index, by serial number.
  private var watches: [UInt64: (request: WatchRequest, client: ClientTicket)] = [:]
  /// The serial numbers of those watches, by connection and watch ID.
  private var watchSerials: [UInt64: [UInt64: [UInt64]]] = [:]
  private var lastWatchSerial: UInt64 = 0

  var hasOpenGroup: Bool { !openGroup.isEmpty || !fullGroups.isEmpty }

  var isEmpty: Bool {
    pendingCopies.isEmpty && !hasOpenGroup && groups.isEmpty && failedGroups.isEmpty
  }

  mutating func add(_ query: borrowing Span<UInt8>, from client: ClientTicket) {
    _ = openGroup.batch.add(query)
    openGroup.queries.append(client)
    setGroupAsideIfFull()
  }

  mutating func add(_ watch: WatchRequest, from client: ClientTicket) {
    lastWatchSerial += 1
    watches[lastWatchSerial] = (watch, client)
    watchSerials[client.connection, default: [:]][watch.watch, default: []].append(lastWatchSerial)
    openGroup.watches = (openGroup.watches.first ?? lastWatchSerial)..<lastWatchSerial + 1
    setGroupAsideIfFull()
  }

  mutating func addCopy(for client: ClientTicket) {
    openGroup.copies.append(client)
    setGroupAsideIfFull()
  }

  private mutating func setGroupAsideIfFull() {
    if openGroup.count == Self.maxGroupSize { fullGroups.append(takeOpenGroup()) }
  }

  private mutating func takeOpenGroup() -> PendingQueries {
    defer { openGroup = PendingQueries() }
    return openGroup
  }

  /// Closes the oldest group that has no read ID and returns that ID, or `nil` if there is none.
  mutating func closeGroup() -> ReadID? {
    guard hasOpenGroup else { return nil }
    let id = makeID()
    groups.append(Group(id: id, pending: fullGroups.popFirst() ?? takeOpenGroup()))
    return id
  }

  /// Returns an unused read ID.
  mutating func makeID() -> ReadID {
    lastID += 1
    return ReadID(lastID)
  }

  /// Records read indexes, each of which is also valid for all the reads that arrived earlier.
  mutating func didConfirm(_ ready: [ReadyRead]) {
    for read in ready {
      let end = groups.partitionPoint { $0.id <= read.id }
      for position in min(readyCount(at: read.index), end)..<end {
        groups[position].index = read.index
      }
    }
  }

  /// Fails the groups that Raft couldn't confirm, including any between them.
  mutating func didFail(_ ids: [ReadID]) {
    guard let first = ids.min(), let last = ids.max() else { return }
    let start = groups.partitionPoint { $0.id < first }
    fail(start..<groups.partitionPoint { $0.id <= last }, with: .noQuorum)
  }

  /// Cancels the pending watches with an ID, and returns their clients.
  mutating func cancelWatch(_ watch: UInt64, on connection: UInt64) -> [ClientTicket] {
    let serials = watchSerials[connection]?.removeValue(forKey: watch) ?? []
    return serials.compactMap { takeWatch($0)?.client }
  }

  /// Cancels a connection's pending watches, and returns their clients.
  mutating func cancelWatches(on connection: UInt64) -> [ClientTicket] {
    let serials = watchSerials.removeValue(forKey: connection)?.values.joined().sorted() ?? []
    return serials.compactMap { takeWatch($0)?.client }
  }

  /// Removes and returns a pending watch, or returns `nil` if it was canceled.
  mutating func takeWatch(_ serial: UInt64) -> (request: WatchRequest, client: ClientTicket)? {
    guard let watch = watches.removeValue(forKey: serial) else { return nil }
    let connection = watch.client.connection
    let id = watch.request.watch
    if let index = watchSerials[connection]?[id]?.firstIndex(of: serial) {
      watchSerials[connection]?[id]?.remove(at: index)
    }
    if watchSerials[connection]?[id]?.isEmpty == true { watchSerials[connection]?[id] = nil }
    if watchSerials[connection]?.isEmpty == true { watchSerials[connection] = nil }
    // Release the dictionary's capacity, which no client's memory accounting covers.
    if watches.isEmpty { watches = [:] }
    return watch
  }

  mutating func failAll(with code: ErrorCode) {
    while hasOpenGroup { _ = closeGroup() }
    fail(groups.indices, with: code)
  }

  /// Fails the confirmed groups whose read index is after `index` with `busy`.
  mutating func fail(after index: LogIndex) {
    fail(readyCount(at: index)..<groups.partitionPoint { $0.index != nil }, with: .busy)
  }

  private mutating func fail(_ range: Range<Int>, with code: ErrorCode) {
    for position in range { failedGroups.append((groups[position].pending, code)) }
    groups.removeSubrange(range)
  }

  /// Returns the number of groups whose read index is at most `applied`.
  func readyCount(at applied: LogIndex) -> Int {
    groups.partitionPoint { $0.index.map { $0 <= applied } ?? false }
  }
}

/// Reads, which are served from the local state once it meets their consistency level.
extension Replica {
  /// The lag beyond which a follower fails linearizable reads instead of making them wait.
  ///
  /// A read fails only if both the state's staleness and the distance from the applied index to the
  /// read index exceed their limits.
  private static let maxReadLag: (nanoseconds: UInt64, entries: UInt64) = (1_000_000_000, 16)

  /// Returns whether a query is served immediately instead of waiting for a read index.
  package static func isLocal(query: borrowing Span<UInt8>) -> Bool {
    query.count > 0
      && (query[0] == ReadLevel.serializable.rawValue || query[0] == ReadLevel.bounded.rawValue)
  }

  /// Decodes a query that starts with its level, or returns `nil` if it is malformed.
  static func decodeQuery(_ bytes: borrowing Span<UInt8>) -> Query? {
    var input = bytes.extracting(droppingFirst: 1)
    if bytes[0] == ReadLevel.bounded.rawValue { _ = try? ReadBound(decoding: &input) }
    return try? Query(decoding: &input)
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
    // A node whose log records no commit applies nothing until it has a leader.
    guard applied > .zero else {
      let reason = "it has had no leader since it started; stop it and copy its data directory"
      return effects.reply(Failure(.unsupported, bytes: Array(reason.utf8)), to: client)
    }
    if let failure = stalePermissionsError(for: client.credential, isStatus: false) {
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
    effects.copies.append((client, makeSnapshot(at: mark)))
  }

  /// Serves a query from the local state, or fails it if the state exceeds its staleness bound.
  private mutating func serveLocal(
    _ bytes: borrowing Span<UInt8>,
    for client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) -> Int {
    // Until a restarted node applies its log, all keys appear to be missing, so reject the query.
    // Status queries are exempt, so that health checks pass.
    let lacksState =
      applied == .zero && consensus.lastIndex > .zero && Self.decodeQuery(bytes) != .status
    guard !lacksState, !hasStalePermissions(for: client.credential) else {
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
    while electionHold.deadline == nil, let id = reads.closeGroup() {
      consensus.read(id, now: now, into: &raftEffects)
    }
  }

  /// Releases the reads whose read index is applied, and answers those that can't be served.
  mutating func releaseReads(now: Instant, into effects: inout ReplicaEffects) {
    guard !reads.isEmpty else { return }
    if !isDiverged, !isLoadingState { releaseReadyGroups(into: &effects) }
    let error: ErrorCode? =
      isDiverged ? .diverged : isLoadingState ? .busy : isHalted ? .halted : serviceError
    if let error { reads.failAll(with: error) }
    // A member that is short of disk space may never get these entries, so send clients elsewhere.
    if !admitsRequests { reads.fail(after: consensus.lastIndex) }
    // Another member can answer sooner than a follower that is still catching up.
    if !reads.groups.isEmpty, !consensus.isLeader,
      leaderTracker.staleness(now: now) > Self.maxReadLag.nanoseconds
    {
      reads.fail(after: LogIndex(applied.rawValue + Self.maxReadLag.entries))
    }
    while !waiterBudget.isExhausted, let (pending, code) = reads.failedGroups.popFirst() {
      waiterBudget.charge(requests: pending.count)
      let watchers = pending.watches.compactMap { reads.takeWatch($0)?.client }
      for client in pending.queries + pending.copies + watchers {
        effects.reply(Failure(code), to: client)
      }
    }
    guard !reads.pendingCopies.isEmpty, error != nil || applier.isBetweenEntries else { return }
    while !waiterBudget.isExhausted, let client = reads.pendingCopies.popFirst() {
      waiterBudget.charge(requests: 4)
      if let error {
        effects.reply(Failure(error), to: client)
      } else {
        copyState(for: client, into: &effects)
      }
    }
  }

  /// Starts the watches of the groups whose read index is applied, and emits their queries.
  private mutating func releaseReadyGroups(into effects: inout ReplicaEffects) {
    let readyCount = reads.readyCount(at: applied)
    var releasedCount = 0
    while releasedCount < readyCount, !waiterBudget.isExhausted {
      assertInvariant(
        reads.groups[releasedCount].index ?? LogIndex(.max) <= applied || hasInjectedBug,
        "a read must wait until its read index is applied"
      )
      let pending = reads.groups[releasedCount].pending
      releasedCount += 1
      for serial in pending.watches {
        guard let (request, client) = reads.takeWatch(serial) else { continue }
        waiterBudget.charge(requests: 4)
        startWatch(request, of: client, into: &effects)
      }
      for client in pending.copies { reads.pendingCopies.append(client) }
      waiterBudget.charge(requests: pending.count)
      effects.readyQueries.append(ReadyQueries(batch: pending.batch, clients: pending.queries))
    }
    if releasedCount > 0 { reads.groups.removeFirst(releasedCount) }
  }

  /// Appends the reply that `read` produces, and returns the number of keys visited.
  private func serveQuery(
    _ client: ClientTicket,
    into effects: inout ReplicaEffects,
    _ read: (borrowing ReplicatedState, inout [UInt8]) -> Int
  ) -> Int {
    assertInvariant(!isLoadingState, "cannot read a released state")
    let start = effects.replyBytes.count
    let keyCount = read(state, &effects.replyBytes)
    effects.replies.append(ReplyLocation(ticket: client, range: start..<effects.replyBytes.count))
    return keyCount
  }
}

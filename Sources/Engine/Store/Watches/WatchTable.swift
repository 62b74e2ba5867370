import RoostBase
package import RoostWire

/// A node-local watch identifier, consisting of a connection ID and a client-assigned watch ID.
package struct WatcherID: Hashable, Sendable {
  package let connection: UInt64
  package let watch: UInt64

  package init(connection: UInt64, watch: UInt64) {
    self.connection = connection
    self.watch = watch
  }
}

/// Encoded watch events, stored in a buffer that is reused every turn.
package struct WatchOutput: Sendable {
  package internal(set) var bytes: [UInt8] = []
  /// The destination connection, number of watches, and range in ``bytes`` of each encoded `Event`.
  package internal(set) var events: [(connection: UInt64, watchCount: Int, bytes: Range<Int>)] = []

  package init() {}

  package mutating func removeAll() {
    bytes.removeAll(keepingCapacity: true)
    events.removeAll(keepingCapacity: true)
  }
}

/// The watches that clients have started on this node.
///
/// The table observes the replicated state but isn't part of it.
///
/// A watcher is synced if it has caught up with the history and only needs new changes. Synced
/// watchers are indexed by key range, so a write doesn't pay for watches on other keys. Identical
/// watches on a connection are grouped and notified together.
///
/// When a connection exceeds its budget of unsent bytes, its watchers become unsynced. Nothing is
/// buffered for them, and they catch up later from the retained history. Either way, a watcher
/// receives every change in its range exactly once and in order, as complete revisions or marked
/// fragments. A fragment contains changes from only one revision.
///
/// Each call does a bounded amount of work, even if many watches match one key or are canceled at
/// once. Keep calling ``advance(on:steps:syncedSteps:into:)`` while ``hasWork`` is `true`.
package struct WatchTable: Sendable {
  struct Watcher: Sendable {
    let id: WatcherID
    let request: WatchRequest
    /// The connection's credential, which belonged to `user` when the watch started.
    let credential: Credential
    let user: UserID
    /// The first revision that hasn't been fully delivered.
    ///
    /// While the watcher is synced, its group holds the current value.
    var nextRevision: Revision
    /// The change log position at which replay resumes while the watcher is unsynced.
    var position: UInt64
    /// The ID of the watcher's group, or `nil` if it is unsynced.
    var group: Int?
    /// Whether only some fragments of `nextRevision` have been sent.
    var hasPartialRevision = false

    /// Whether the watcher is notified through the range index instead of by history replay.
    var isSynced: Bool { group != nil }

    var byteCount: Int {
      let size = request.range.start.count + (request.range.end?.count ?? 0)
      return WatchTable.byteCount(ofWatchWithBounds: size)
    }
  }

  /// The memory and flow control state of one connection.
  struct ConnectionState: Sendable {
    /// The memory that the connection's watches take.
    var byteCount = 0
    var unsentBytes = 0
    /// The slots of unsynced watchers in round-robin order, possibly including canceled ones.
    var unsyncedSlots = ReleasingQueue<Int>()
    /// Whether the connection is in `replayQueue`.
    var isQueued = false
  }

  /// The number of unsent bytes at which a connection's watchers become unsynced.
  package var byteBudget: Int
  /// Whether the node is short of memory for clients.
  ///
  /// If so, only small events are sent, and replay is suspended. The other events stay in the
  /// history, where all watchers share one copy.
  package var isMemoryLow = false
  /// The size in bytes at which an event is split into fragments.
  package var fragmentByteCount: Int
  /// The maximum number of (group, change) matches collected at the start of a round.
  ///
  /// A revision with more matches is processed over several calls.
  package var matchLimit: Int
  /// The size of the largest revision that a round delivers directly, in changes.
  ///
  /// Larger revisions are delivered by history replay, which can pause at any change.
  package var maxChangesPerRevision = 4096
  /// The number of nonmatching changes after which a watcher's replay yields to the next watcher,
  /// if many are catching up.
  package var maxMissesPerReplay = 64
  /// The number of lagging watchers below which separate passes are as cheap as a shared one.
  package var minSharedScanCount = 8
  var watchers = ChunkedArray<Watcher?>()
  private var freeSlots: [Int] = []
  /// An index from big-endian connection and watch IDs to watcher slots.
  private var slots = RecordTree()
  /// The groups of synced watchers.
  var groups = WatchGroupTable()
  /// The number of watches, keyed by user ID.
  private(set) var watchCountsByUser: [UserID: Int] = [:]
  /// The state of each connection that has started a watch, keyed by connection ID.
  var connections: [UInt64: ConnectionState] = [:]
  /// A round-robin queue of the connections that are ready for replay.
  ///
  /// It may include connections that have since closed.
  var replayQueue = FIFOQueue<UInt64>()
  /// The pass over the history that lets unsynced watchers skip the changes to other keys.
  var scan = HistoryScan()
  /// The most recently encoded changes, which the next group in the round can often reuse.
  var cachedBody = CachedEventBody()
  /// The closed connections whose watches are being removed incrementally.
  private var closingConnections: [UInt64] = []
  /// The next group to receive a progress notification, or `nil` if none are being sent.
  private var progressCursor: Int?
  /// The group that was last unsynced because of a gap in the change log.
  private var gapCursor = 0
  private let addressOnlyMarker = AddressOnlyMarker()
  /// The next group to reauthorize after a user change or token expiration.
  private var permissionCheckCursor: Int?
  /// The version of the user table and the time of the next token expiration, both as of
  /// the last permission check.
  private var lastPermissionCheck = (users: UserVersion(), until: ClusterTime(.max))
  /// The position of the first change that hasn't been delivered to synced watchers.
  var nextPosition: UInt64
  /// The latest revision that has been delivered to all synced watchers.
  var revision: Revision
  /// The round in progress, if it didn't finish in one call.
  var round: Round?
  /// Whether the last call left changes undelivered to synced watchers.
  private var hasPendingChanges = false

  /// Creates an empty table at the current revision of `state`.
  package init(
    state: ReplicatedState,
    byteBudget: Int = 1 << 20,
    fragmentByteCount: Int = 1 << 18,
    matchLimit: Int = 512
  ) {
    self.byteBudget = byteBudget
    self.fragmentByteCount = fragmentByteCount
    self.matchLimit = matchLimit
    nextPosition = state.keyspace.changes.nextPosition
    revision = state.keyspace.revision
  }

  package var count: Int { slots.count }

  /// Returns the memory of a watch whose range bounds have the given total size.
  ///
  /// The bounds count twice, because a client chooses their sizes and can fragment the heap.
  package static func byteCount(ofWatchWithBounds size: Int) -> Int { 768 + 2 * size }

  /// Returns the memory that a connection's watches take.
  package func byteCount(of connection: UInt64) -> Int {
    connections[connection].map { $0.byteCount + 16 * $0.unsyncedSlots.count } ?? 0
  }

  /// Fast-forwards an empty table to the current revision of `state`.
  package mutating func skip(to state: ReplicatedState) {
    precondition(count == 0, "cannot skip changes while watches are active")
    round = nil
    nextPosition = state.keyspace.changes.nextPosition
    revision = state.keyspace.revision
  }

  /// Whether a watch is waiting for events from the history.
  package var needsReplay: Bool { !replayQueue.isEmpty }

  /// Whether ``advance(on:steps:syncedSteps:into:)`` has work to do even without new changes.
  package var hasWork: Bool {
    count > 0
      && (hasPendingChanges || needsReplay && !isMemoryLow || !closingConnections.isEmpty
        || progressCursor != nil
        || permissionCheckCursor != nil)
  }

  /// Starts a watch and returns the first revision that it covers.
  ///
  /// This replaces any existing watch with the same ID. Past changes are delivered by later calls
  /// to ``advance(on:steps:syncedSteps:into:)``.
  @discardableResult
  package mutating func start(
    _ request: WatchRequest,
    as id: WatcherID,
    by credential: Credential,
    on state: ReplicatedState
  ) throws(Failure) -> Revision {
    if let failure = state.authorizationError(of: .read(request.range), by: credential) {
      throw failure
    }
    // By default, start after the state's revision, which may be ahead of the delivered revision.
    let defaultStart = max(revision, state.keyspace.revision).next
    let start = request.start == .zero ? defaultStart : request.start
    guard start >= state.keyspace.minWatchableRevision else {
      throw Failure(.compacted, detail: state.keyspace.minWatchableRevision)
    }
    guard !request.startsTooFarAhead(of: state) else {
      throw Failure(.futureRevision, detail: state.keyspace.revision)
    }
    cancel(id)
    let user = state.userID(of: credential)
    try state.requireWatchQuota(for: credential, count: watchCountsByUser[user] ?? 0)
    if user != .zero { watchCountsByUser[user, default: 0] += 1 }
    // A watcher that joined in the middle of a round could miss some of that round's changes.
    let isSynced = start > max(revision, round?.revision ?? .zero) && !hasGap(state)
    let watcher = Watcher(
      id: id,
      request: request,
      credential: credential,
      user: user,
      nextRevision: start,
      position: state.keyspace.changes.position(ofRevision: start)
    )
    let slot = freeSlots.popLast() ?? watchers.count
    if slot == watchers.count { watchers.append(watcher) } else { watchers[slot] = watcher }
    slots.setSlot(UInt32(slot), forKey: id.key)
    connections[id.connection, default: ConnectionState()].byteCount += watcher.byteCount
    if isSynced {
      markSynced(slot)
    } else {
      scheduleReplay(slot, of: id.connection)
      joinScan(slot, state)
    }
    return start
  }

  /// Cancels a watch so that it produces no more events.
  package mutating func cancel(_ id: WatcherID) { _ = removeWatcher(id) }

  /// Removes a watcher and returns the cost in steps.
  private mutating func removeWatcher(_ id: WatcherID) -> Int {
    let key = id.key
    guard let slot = slots.slot(forKey: key).map({ Int($0) }), let watcher = watchers[slot] else {
      return 1
    }
    slots.remove(key.span)
    if let group = watcher.group { groups.remove(slot, from: group) }
    connections[id.connection]?.byteCount -= watcher.byteCount
    if let count = watchCountsByUser[watcher.user] {
      watchCountsByUser[watcher.user] = count > 1 ? count - 1 : nil
    }
    watchers[slot] = nil
    freeSlots.append(slot)
    return scan.remove(slot) || watcher.isSynced ? 10 : 3
  }

  /// Cancels all watches on a closed connection.
  ///
  /// Events stop immediately. A bounded number of watchers are removed now, and the rest by later
  /// calls to ``advance(on:steps:syncedSteps:into:)``.
  package mutating func cancelAll(of connection: UInt64) {
    guard connections.removeValue(forKey: connection) != nil else { return }
    closingConnections.append(connection)
    var steps = 256
    closeConnections(&steps)
  }

  private mutating func closeConnections(_ steps: inout Int) {
    while steps > 0, let connection = closingConnections.first {
      var ids: [WatcherID] = []
      let start = connection.bigEndianBytes
      slots.visit(from: start.span, to: KeyRange(prefix: start).end) { record in
        guard ids.count < max(steps / 10, 1), let id = watchers[Int(record.payload)]?.id else {
          return false
        }
        ids.append(id)
        return true
      }
      for id in ids { steps -= removeWatcher(id) }
      guard ids.isEmpty else { continue }
      closingConnections.removeFirst()
      steps -= 2
    }
  }

  /// Records that event bytes were sent on a connection, which may allow replay to resume.
  package mutating func didSend(_ byteCount: Int, on connection: UInt64) {
    connections[connection]?.unsentBytes -= byteCount
    scheduleReplay(connection)
  }

  /// Queues an unsynced watcher for replay.
  mutating func scheduleReplay(_ slot: Int, of connection: UInt64) {
    connections[connection]?.unsyncedSlots.append(slot)
    scheduleReplay(connection)
  }

  /// Queues a connection for replay if it has unsynced watchers and is under half its byte budget.
  mutating func scheduleReplay(_ connection: UInt64) {
    guard let connectionState = connections[connection], !connectionState.isQueued,
      !connectionState.unsyncedSlots.isEmpty,
      connectionState.unsentBytes < byteBudget / 2
    else { return }
    connections[connection]?.isQueued = true
    replayQueue.append(connection)
  }

  /// Mutates the watcher in `slot` in place.
  mutating func updateWatcher(_ slot: Int, _ body: (inout Watcher) -> Void) {
    watchers.update(slot) { watcher in
      guard var updated = watcher.take() else { return }
      body(&updated)
      watcher = updated
    }
  }

  /// Delivers pending changes to watchers, within the given step budgets.
  ///
  /// - Parameters:
  ///   - state: The current state.
  ///   - steps: The budget for replaying history to unsynced watchers. Larger events cost more
  ///     steps.
  ///   - syncedSteps: The budget for synced watchers, progress notifications, and connection
  ///     cleanup.
  ///   - output: The buffer to append events to.
  package mutating func advance(
    on state: ReplicatedState,
    steps: Int = 1000,
    syncedSteps: Int = 1000,
    into output: inout WatchOutput
  ) {
    let changes = state.keyspace.changes
    var remainingSteps = syncedSteps
    defer { hasPendingChanges = nextPosition < changes.nextPosition }
    if hasGap(state), !markAllUnsynced(state, &remainingSteps) { return }
    closeConnections(&remainingSteps)
    recheckPermissions(state, &remainingSteps, into: &output)
    notifySyncedWatchers(state, &remainingSteps, into: &output)
    notifyProgress(&remainingSteps, into: &output)
    // Reduce the replay budget after heavy work to bound the total time, but keep a minimum so that
    // unsynced watchers aren't starved.
    var replaySteps = max(steps - (syncedSteps - remainingSteps) / 2, steps / 4)
    if !isMemoryLow, needsReplay {
      scan.advance(on: changes, steps: replaySteps, minWatcherCount: minSharedScanCount)
      catchUp(state, &replaySteps, into: &output)
    }
  }

  /// Cancels synced watches that have lost read permission, even if their range is idle.
  ///
  /// Unsynced watchers are checked during replay.
  private mutating func recheckPermissions(
    _ state: ReplicatedState,
    _ steps: inout Int,
    into output: inout WatchOutput
  ) {
    if state.userVersion != lastPermissionCheck.users
      || state.time >= lastPermissionCheck.until
    {
      lastPermissionCheck = (state.userVersion, state.nextTokenExpiry)
      permissionCheckCursor = 0
    }
    while let groupID = permissionCheckCursor, steps > 0 {
      guard groupID < groups.idUpperBound else {
        permissionCheckCursor = nil
        return
      }
      permissionCheckCursor = groupID + 1
      steps -= 1
      guard let group = groups[groupID],
        !canReceive(group.request.range, group.credential, state)
      else { continue }
      steps -= 10 * group.members.count
      cancelUnauthorized(group, &output)
    }
  }

  /// Returns the latest revision delivered to all of a connection's watches, or `nil` if any of
  /// them is still catching up.
  package func deliveredRevision(of connection: UInt64, on state: ReplicatedState) -> Revision? {
    guard connections[connection]?.byteCount ?? 0 > 0 else { return state.revision }
    guard round == nil, nextPosition == state.keyspace.changes.nextPosition,
      connections[connection]?.unsyncedSlots.isEmpty == true
    else { return nil }
    return revision
  }

  /// Starts sending progress notifications to the synced watchers that requested them.
  package mutating func notifyProgress(into output: inout WatchOutput) {
    guard progressCursor == nil else { return }
    progressCursor = 0
    var steps = 1000
    notifyProgress(&steps, into: &output)
  }

  private mutating func notifyProgress(_ steps: inout Int, into output: inout WatchOutput) {
    while let groupID = progressCursor, steps > 0 {
      guard groupID < groups.idUpperBound else {
        progressCursor = nil
        return
      }
      progressCursor = groupID + 1
      steps -= 1
      guard let group = groups[groupID], group.request.wantsProgress, hasCapacity(group.connection)
      else { continue }
      let watches = group.members.filter { $0.nextRevision <= revision.next }.map(\.watch)
      guard !watches.isEmpty else { continue }
      steps -= 2 + watches.count / 64
      send(.progress(lastRevision: revision), to: Recipients(watches, of: group), &output)
    }
  }

  /// Returns whether a snapshot has replaced the state or undelivered changes were compacted.
  private func hasGap(_ state: ReplicatedState) -> Bool {
    nextPosition < state.keyspace.changes.firstPosition
  }

  /// Continues to mark all watchers as unsynced after a gap, and returns whether it has finished.
  private mutating func markAllUnsynced(_ state: ReplicatedState, _ steps: inout Int) -> Bool {
    round = nil
    while groups.count > 0 {
      guard steps > 0 else { return false }
      gapCursor = (gapCursor + 1) % groups.idUpperBound
      steps -= groups[gapCursor].map { 6 + $0.members.count } ?? 1
      unsyncGroup(gapCursor)
    }
    nextPosition = state.keyspace.changes.nextPosition
    revision = max(revision, state.keyspace.revision)
    return true
  }

  /// Marks a watcher as synced by adding it to a group.
  mutating func markSynced(_ slot: Int) {
    guard let watcher = watchers[slot] else { return }
    scan.remove(slot)
    let group = groups.add(watcher, in: slot)
    updateWatcher(slot) { $0.group = group }
  }

  /// Removes a group and queues its members for history replay.
  mutating func unsyncGroup(_ groupID: Int) {
    guard let group = groups.remove(groupID) else { return }
    let revision = revision
    for member in group.members {
      updateWatcher(member.slot) { watcher in
        watcher.group = nil
        watcher.nextRevision = max(member.nextRevision, revision.next)
        watcher.position = .max
      }
      scheduleReplay(member.slot, of: group.connection)
    }
  }

  /// Returns whether the connection is open and can queue `byteCount` more bytes within its budget.
  func hasCapacity(_ connection: UInt64, for byteCount: Int = 0) -> Bool {
    guard let connectionState = connections[connection] else { return false }
    return connectionState.unsentBytes + byteCount < (isMemoryLow ? byteBudget / 32 : byteBudget)
  }
}

extension WatcherID {
  /// The big-endian index key, which sorts by connection and then by watch ID.
  fileprivate var key: [UInt8] { connection.bigEndianBytes + watch.bigEndianBytes }
}

extension WatchRequest {
  /// Returns whether the watch starts after the state's next revision without allowing that.
  package func startsTooFarAhead(of state: ReplicatedState) -> Bool {
    !allowsFutureStart && start > state.keyspace.pendingRevision
  }
}

import RoostBase
package import RoostWire

/// Names a watch on this node: the connection and the client's number on it.
package struct WatcherID: Hashable, Sendable {
  package let connection: UInt64
  package let watch: UInt64

  package init(connection: UInt64, watch: UInt64) {
    self.connection = connection
    self.watch = watch
  }
}

/// Events for watchers, in one buffer that is used again turn after turn.
package struct WatchOutput: Sendable {
  package internal(set) var bytes: [UInt8] = []
  /// For which connection each `Event` in ``bytes`` is, how many of its watches it names, and where it lies.
  package internal(set) var events: [(connection: UInt64, watchCount: Int, bytes: Range<Int>)] = []

  package init() {}

  package mutating func removeAll() {
    bytes.removeAll(keepingCapacity: true)
    events.removeAll(keepingCapacity: true)
  }
}

/// The watches of one node's clients: not part of the replicated state, but moved on along its changes.
///
/// A watcher that keeps up is found through an index by the key that changed, so what a write costs does
/// not grow with watches elsewhere. Those of one connection that want the same are found and told together. When a connection has more than its budget of bytes unsent, its watchers are left
/// behind, and later told what they missed from the retained history; nothing is buffered for them. Either way each
/// is told every change of its range once, in order, whole revisions at a time or in marked fragments.
///
/// No call does more than a bounded number of steps, however many watch one key or end at once; while
/// ``hasWork`` is true, another call goes on where the last one stopped.
package struct WatchTable: Sendable {
  struct Watcher: Sendable {
    let id: WatcherID
    let request: WatchRequest
    /// What its connection has shown, and the number of the user whose that was then.
    let credential: Credential
    let user: UInt64
    /// The first revision that it has not been told wholly; while it keeps up, its group knows better.
    var next: UInt64
    /// While it is behind: the position to go on at.
    var position: UInt64
    /// While it keeps up: with whom it is told.
    var group: Int?
    /// Whether a fragment of revision `next` was sent that announced more.
    var owesRest = false

    /// Whether it is told by the keys that change, from the index; else from history, as its turn comes.
    var keepsUp: Bool { group != nil }
  }

  /// What one connection's watchers have in common.
  struct Account: Sendable {
    var count = 0
    var unsentBytes = 0
    /// Slots of those that are behind, in turn; some have ended meanwhile.
    var behind = FIFOQueue<Int>()
    /// Whether the connection waits for its turn to catch up.
    var isQueued = false
  }

  /// Bytes that a connection may have unsent before its watchers are left behind.
  let byteBudget: Int
  /// An event is cut here, and goes on in the next.
  let fragmentByteCount: Int
  /// Parties of one round that are found in one go; a revision that concerns more is told over several calls.
  let pairLimit: Int
  var watchers = ChunkedArray<Watcher?>()
  private var free: [Int] = []
  /// Slots by connection and number, most significant byte first.
  private var slots = RecordTree()
  /// Those who keep up, in groups, and the ranges of these.
  var groups = WatchGroupTable()
  /// How many watches users have, by their numbers.
  private var userCounts: [UInt64: Int] = [:]
  /// Connections that have watches, by number.
  var accounts: [UInt64: Account] = [:]
  /// Connections with watchers that are behind and can be told, in turn; some are gone meanwhile.
  var waiting = FIFOQueue<UInt64>()
  /// The changes of the last event in a round that concerns many, which the next one often tells too.
  var lastBody = LastBody()
  /// Connections whose watches end, in steps.
  private var closing: [UInt64] = []
  /// The next group to get a note of progress, while notes are given.
  private var progressCursor: Int?
  /// The next group to be asked whether it may still read its range, after users have changed.
  private var permissionCheckCursor: Int?
  /// The entry up to whose users all were asked, and when the next token expires.
  private var lastPermissionCheck = (entry: LogIndex.zero, until: ClusterTime(.max))
  /// The position of the first change that the table has not told those who keep up.
  var seen: UInt64
  /// The revision up to which all who keep up have been told.
  var revision: UInt64
  /// Changes that are being told, if that took more than one call.
  var round: Round?
  /// Whether the last call left something for another.
  private var isUnfinished = false

  /// An empty table beside `state`.
  package init(
    beside state: ReplicatedState,
    byteBudget: Int = 4 << 20,
    fragmentByteCount: Int = 1 << 18,
    pairLimit: Int = 512
  ) {
    self.byteBudget = byteBudget
    self.fragmentByteCount = fragmentByteCount
    self.pairLimit = pairLimit
    seen = state.keyspace.changes.next
    revision = state.keyspace.revision
  }

  package var count: Int { slots.count }

  /// How many watches a connection has.
  package func count(of connection: UInt64) -> Int { accounts[connection]?.count ?? 0 }

  /// Takes all that `state` holds for told: a table without watches need not be moved on.
  package mutating func skip(to state: ReplicatedState) {
    precondition(count == 0, "nobody misses anything")
    round = nil
    seen = state.keyspace.changes.next
    revision = state.keyspace.revision
  }

  /// Whether a call of ``advance(on:steps:into:)`` would find something to do without a new change.
  package var hasWork: Bool {
    count > 0
      && (isUnfinished || !waiting.isEmpty || !closing.isEmpty || progressCursor != nil
        || permissionCheckCursor != nil)
  }

  /// Starts a watch; one of the same id ends.
  ///
  /// What it wants of the past is told by the calls of ``advance(on:steps:into:)`` that follow.
  ///
  /// - Returns: The first revision that it will be told of.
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
    // "From now on" is what comes after `state`, of which the others may not have been told everything.
    let now = max(revision, state.keyspace.revision) + 1
    let start = request.start == .zero ? now : request.start.rawValue
    guard start >= state.keyspace.lowestWatchable else {
      throw Failure(.compacted, detail: state.keyspace.lowestWatchable)
    }
    cancel(id)
    let user = state.userNumber(of: credential)
    if let limit = state.watchLimit(of: credential), UInt64(userCounts[user] ?? 0) >= limit {
      throw Failure(.quotaExceeded, detail: limit)
    }
    if user != 0 { userCounts[user, default: 0] += 1 }
    // Who comes while a round is under way would miss what of it was told already.
    let keepsUp = start > max(revision, round?.revision ?? 0)
    let watcher = Watcher(
      id: id,
      request: request,
      credential: credential,
      user: user,
      next: start,
      position: state.keyspace.changes.position(ofRevision: start)
    )
    let slot = free.popLast() ?? watchers.count
    if slot == watchers.count { watchers.append(watcher) } else { watchers[slot] = watcher }
    slots.setSlot(UInt32(slot), under: id.key)
    accounts[id.connection, default: Account()].count += 1
    if keepsUp { join(slot) } else { queue(slot, of: id.connection) }
    return Revision(start)
  }

  /// Ends a watch; nothing more comes of it.
  package mutating func cancel(_ id: WatcherID) { _ = end(id) }

  /// Ends a watch; answers in how many steps.
  private mutating func end(_ id: WatcherID) -> Int {
    let key = id.key
    guard let slot = slots.slot(under: key).map({ Int($0) }), let watcher = watchers[slot] else {
      return 1
    }
    slots.remove(key.span)
    if let group = watcher.group { groups.remove(slot, from: group) }
    accounts[id.connection]?.count -= 1
    if let count = userCounts[watcher.user] {
      userCounts[watcher.user] = count > 1 ? count - 1 : nil
    }
    watchers[slot] = nil
    free.append(slot)
    return watcher.keepsUp ? 10 : 3
  }

  /// Ends all watches of a connection that is gone: nothing more comes of them.
  ///
  /// A bounded number is cleared away at once, and the rest in the next calls of ``advance(on:steps:into:)``.
  package mutating func cancelAll(of connection: UInt64) {
    guard accounts.removeValue(forKey: connection) != nil else { return }
    closing.append(connection)
    var steps = 256
    closeConnections(&steps)
  }

  private mutating func closeConnections(_ steps: inout Int) {
    while steps > 0, let connection = closing.first {
      var ids: [WatcherID] = []
      let start = connection.bigEndianBytes
      slots.visit(from: start.span, to: KeyRange(prefix: start).end) { record in
        guard ids.count < max(steps / 10, 1), let id = watchers[Int(record.created)]?.id else {
          return false
        }
        ids.append(id)
        return true
      }
      for id in ids { steps -= end(id) }
      guard ids.isEmpty else { continue }
      closing.removeFirst()
      steps -= 2
    }
  }

  /// Notes that so many bytes of events have left the node on a connection.
  package mutating func didSend(_ byteCount: Int, on connection: UInt64) {
    accounts[connection]?.unsentBytes -= byteCount
    queue(connection)
  }

  /// Lets a watcher that is behind wait for its turn.
  mutating func queue(_ slot: Int, of connection: UInt64) {
    accounts[connection]?.behind.append(slot)
    queue(connection)
  }

  /// Lets a connection wait for its turn, if any of its watchers is behind and may be told more.
  mutating func queue(_ connection: UInt64) {
    guard let account = accounts[connection], !account.isQueued, !account.behind.isEmpty,
      account.unsentBytes < byteBudget / 2
    else { return }
    accounts[connection]?.isQueued = true
    waiting.append(connection)
  }

  /// Changes the watcher in a slot where it lies.
  mutating func change(_ slot: Int, _ body: (inout Watcher) -> Void) {
    watchers.update(slot) { watcher in
      guard var changed = watcher.take() else { return }
      body(&changed)
      watcher = changed
    }
  }

  /// Tells watchers what has changed since the last call, as far as the steps suffice.
  ///
  /// - Parameters:
  ///   - state: The state after the entries that were applied meanwhile.
  ///   - steps: What may be looked at and told for those who are behind; an event takes more the longer it is.
  ///   - tellingSteps: The same for those who keep up, for notes, and for connections that are gone.
  ///   - output: Where events are appended.
  package mutating func advance(
    on state: ReplicatedState,
    steps: Int = 1000,
    tellingSteps: Int = 1000,
    into output: inout WatchOutput
  ) {
    let changes = state.keyspace.changes
    if seen < changes.first { markAllUnsynced(state) }
    var telling = tellingSteps
    closeConnections(&telling)
    recheckPermissions(state, &telling, into: &output)
    notifySyncedWatchers(state, &telling, into: &output)
    notifyProgress(&telling, into: &output)
    // Whoever is behind gets on in any case, but less if much was told: both together must not take long.
    var catchingUp = max(steps - (tellingSteps - telling) / 2, steps / 4)
    catchUp(state, &catchingUp, into: &output)
    isUnfinished = seen < changes.next
  }

  /// Ends watches of those who may not read their range any more, though nothing in it changes.
  ///
  /// Who is behind is asked when its turn comes.
  private mutating func recheckPermissions(
    _ state: ReplicatedState,
    _ steps: inout Int,
    into output: inout WatchOutput
  ) {
    if state.usersChangedAt != lastPermissionCheck.entry || state.time >= lastPermissionCheck.until
    {
      lastPermissionCheck = (state.usersChangedAt, state.nextTokenExpiry)
      permissionCheckCursor = 0
    }
    while let number = permissionCheckCursor, steps > 0 {
      guard number < groups.limit else { return permissionCheckCursor = nil }
      permissionCheckCursor = number + 1
      steps -= 1
      guard let group = groups[number],
        !canReceive(group.request.range, group.credential, state)
      else { continue }
      steps -= 10 * group.members.count
      end(group, &output)
    }
  }

  /// The revision up to which all watches of a connection have been told everything; nil while one of them is behind.
  package func deliveredRevision(of connection: UInt64, on state: ReplicatedState) -> Revision? {
    guard count(of: connection) > 0 else { return state.revision }
    guard round == nil, seen == state.keyspace.changes.next,
      accounts[connection]?.behind.isEmpty == true
    else { return nil }
    return Revision(revision)
  }

  /// Begins to give a note to every watcher that wants notes and has been told everything.
  package mutating func notifyProgress(into output: inout WatchOutput) {
    guard progressCursor == nil else { return }
    progressCursor = 0
    var steps = 1000
    notifyProgress(&steps, into: &output)
  }

  private mutating func notifyProgress(_ steps: inout Int, into output: inout WatchOutput) {
    while let number = progressCursor, steps > 0 {
      guard number < groups.limit else { return progressCursor = nil }
      progressCursor = number + 1
      steps -= 1
      guard let group = groups[number], group.request.wantsProgress, hasCapacity(group.connection)
      else { continue }
      let watches = group.members.filter { $0.next <= revision + 1 }.map(\.watch)
      guard !watches.isEmpty else { continue }
      steps -= 2 + watches.count / 64
      send(.note(through: revision), to: Recipients(watches, of: group), &output)
    }
  }

  /// What came between can only be found in history: a snapshot took the place of the state, or what was still
  /// to be told was forgotten.
  private mutating func markAllUnsynced(_ state: ReplicatedState) {
    round = nil
    for group in groups.removeAll() { markUnsynced(group) }
    seen = state.keyspace.changes.next
    revision = max(revision, state.keyspace.revision)
  }

  /// Lets a watcher be told with those who keep up from now on.
  mutating func join(_ slot: Int) {
    guard let watcher = watchers[slot] else { return }
    let group = groups.add(watcher, in: slot)
    change(slot) { $0.group = group }
  }

  /// Lets those of a group be told from history from now on.
  mutating func unsyncGroup(_ number: Int) {
    if let group = groups.remove(number) { markUnsynced(group) }
  }

  private mutating func markUnsynced(_ group: WatchGroup) {
    let revision = revision
    for member in group.members {
      change(member.slot) { watcher in
        watcher.group = nil
        watcher.next = max(member.next, revision + 1)
        watcher.position = .max
      }
      queue(member.slot, of: group.connection)
    }
  }

  /// Whether a connection lives and has less than its budget unsent, with so many bytes more.
  func hasCapacity(_ connection: UInt64, for byteCount: Int = 0) -> Bool {
    guard let account = accounts[connection] else { return false }
    return account.unsentBytes + byteCount < byteBudget
  }
}

extension WatcherID {
  /// Connection and number as bytes that sort as they do.
  fileprivate var key: [UInt8] { connection.bigEndianBytes + watch.bigEndianBytes }
}

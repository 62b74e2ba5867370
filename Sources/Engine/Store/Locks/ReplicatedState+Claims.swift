import RoostBase
import RoostWire

/// The building blocks of queues: enqueuing a key, claiming one, and unlocking at commit.
///
/// A *claim* is a request to lock the first available key under a prefix. It waits in the queue of
/// the lock that is named after that prefix. When a key becomes available, the request moves to the
/// lock that is named after that key. A claim stores no keys, so it works while the store is full,
/// and it ends with its session like any other lock.
extension ReplicatedState {
  /// The longest time for which a timer waits for a key to become due, in nanoseconds.
  ///
  /// A timer can't be removed when an earlier key supersedes it, so this bounds their number.
  private static let maxDueTimerDelay: UInt64 = 60_000_000_000

  // MARK: Operations

  /// Returns the put that creates the key for `enqueue`.
  func put(for enqueue: Enqueue) throws(Failure) -> Put {
    guard enqueue.delay <= StateLimits.maxTTL else {
      throw Failure(.invalidTTL, detail: enqueue.delay)
    }
    guard let index = UInt16(exactly: keyspace.transactionChanges.count) else {
      throw Failure(.tooManyOperations)
    }
    let stamp = KeyStamp.bytes(
      dueTime: time.adding(nanoseconds: enqueue.delay * 1_000_000).rawValue,
      revision: keyspace.pendingRevision.rawValue,
      index: index
    )
    return Put(
      key: enqueue.prefix + stamp + enqueue.suffix,
      value: enqueue.value,
      options: WriteOptions(fence: enqueue.fence, condition: .absent)
    )
  }

  /// Validates an `unlock` operation and defers it, because locks can't be rolled back.
  func prepareToUnlock(
    _ fence: Fence,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    guard isFenceValid(fence), let slot = locks.findRequest(of: fence) else {
      throw Failure(.fenced, bytes: fence.lock)
    }
    try context.charge(locks.entrySlots(slot).count)
    context.unlocks.append(fence)
    Reply.released.encode(into: &output)
  }

  /// Throws unless the caller's session holds every fence's grant.
  func requireOwnership(of fences: [Fence], by caller: Caller) throws(Failure) {
    for fence in fences {
      let session = locks.findRequest(of: fence)
        .flatMap { locks.requests[$0]?.session }
      guard session == caller.session else {
        throw Failure(.lockNotHeld, bytes: fence.lock)
      }
    }
  }

  /// Releases the grants of a command that has committed.
  mutating func unlock(_ fences: [Fence], into output: inout AppliedOutput) {
    for fence in fences {
      guard let slot = locks.findRequest(of: fence) else { continue }
      removeLockRequest(slot, appliesDelay: false, into: &output)
    }
  }

  // MARK: Claims

  /// Returns the lock to grant to a new claim, or `nil` if the claim has to wait.
  mutating func immediateTarget(forClaim target: Acquire.Target) -> Acquire.Target? {
    guard locks.isFree([target], at: time) else { return nil }
    return firstAvailableKey(under: target.name).map { Acquire.Target($0, .claim) }
  }

  /// Sets the timer for a claim that is the first to wait, if a key under `prefix` isn't due yet.
  mutating func scheduleFirstClaim(under prefix: [UInt8]) { _ = firstAvailableKey(under: prefix) }

  /// Grants the keys that a command has created to waiting claims.
  mutating func offerKeys(createdFrom firstChange: UInt64, into output: inout AppliedOutput) {
    guard firstChange < keyspace.changes.nextPosition else { return }
    var queues: Set<UInt32> = []
    for position in firstChange..<keyspace.changes.nextPosition {
      let record = keyspace.changes[position].record
      guard !record.isTombstone, record.version == 1 else { continue }
      commandWork.charge(keys: 1)
      if let queue = locks.claimQueue(for: record.key) { queues.insert(queue) }
    }
    stepsLeft = limits.cleanupSteps
    grantClaims(in: queues, into: &output)
    commandWork.charge(keys: 4 * (limits.cleanupSteps - stepsLeft))
  }

  /// Returns the locks whose waiting claims may proceed after a change to the given locks.
  func claimQueues(affectedBy changedLocks: [UInt32]) -> Set<UInt32> {
    guard locks.claimWaiterCount > 0 else { return [] }
    return Set(
      changedLocks.compactMap { locks.records[$0].flatMap { locks.claimQueue(for: $0.name) } }
    )
  }

  /// Grants available keys to the claims that wait for the given locks, within the step budget.
  mutating func grantClaims(in queues: Set<UInt32>, into output: inout AppliedOutput) {
    for queue in queues.sorted() {
      var lastKey: [UInt8]?
      while let (requestSlot, prefix) = nextClaim(in: queue) {
        guard stepsLeft > 0, locks.records.hasCapacityForBatch else {
          scheduleAdvance(for: queue)
          break
        }
        stepsLeft -= LockTable.stepsPerLock
        guard let key = firstAvailableKey(under: prefix, after: lastKey) else { break }
        lastKey = key
        let token = locks.grantClaim(requestSlot, on: key, at: time)
        resolve(requestSlot, .lock(.claimed(token: token.rawValue, key: key)), into: &output)
        // The lock may now be unused, or an ordinary request may be first in its queue.
        grantWaiters(of: [queue], into: &output)
      }
    }
  }

  /// Returns the first waiter of a lock and the lock's name, if it is a claim that may proceed.
  private func nextClaim(in queue: UInt32) -> (requestSlot: UInt32, prefix: [UInt8])? {
    guard let lock = locks.records[queue],
      let entry = locks.entries[lock.waiters.first, orNone: LockTable.none], entry.mode == .claim,
      LockTable.admits(lock, .claim, at: time),
      let session = locks.requests[entry.requestSlot]?.session,
      liveSession(session) != nil
    else { return nil }
    return (entry.requestSlot, lock.name)
  }

  /// Returns the first key under `prefix` that can be claimed.
  ///
  /// The search stops at a key that isn't due, and sets a timer if any claims are waiting.
  private mutating func firstAvailableKey(
    under prefix: [UInt8],
    after lastKey: [UInt8]? = nil
  ) -> [UInt8]? {
    let start = (lastKey ?? prefix) + [0]
    let end = KeyRange(prefix: prefix).end
    var cursor = locks.claimCursors.take(for: prefix, after: keyspace.changes)
    if cursor.position.lexicographicallyPrecedes(start) { cursor = .init(position: start) }
    let candidate = advance(&cursor, under: prefix, to: end)
    let skippedCount = keyspace.tree.liveCount(from: prefix.span, to: cursor.position)
    if skippedCount >= ClaimCursors.minSkippedCount {
      locks.claimCursors.store(cursor, for: prefix)
    }
    // Cursors differ between members, so they must not affect the result. Apply the key limit and
    // charge steps for the keys that a search without a cursor would have visited.
    let count = keyspace.tree.liveCount(from: start.span, to: candidate.map { $0 + [0] } ?? end)
    stepsLeft -= min(count, limits.claimKeys) / 4
    guard count <= limits.claimKeys else { return nil }
    guard let candidate,
      let dueTime = KeyStamp.dueTime(of: candidate[prefix.count...]).map(ClusterTime.init),
      dueTime > time,
      // Treat a key as due if its due time is further away than the longest allowed delay. That can
      // happen after a salvage that lost the cluster time and so set the clock back.
      dueTime.nanoseconds(since: time) <= StateLimits.maxTTL * 1_000_000
    else { return candidate }
    if let queue = locks.lock(named: prefix) {
      scheduleClaims(in: queue, at: dueTime)
    }
    return nil
  }

  /// Moves a cursor past the keys that can't be claimed, and returns the first one that can.
  ///
  /// Returns `nil` if there is none among the next ``StateLimits/claimKeys`` keys. The caller must
  /// check whether the key is due.
  private func advance(
    _ cursor: inout ClaimCursors.Cursor,
    under prefix: [UInt8],
    to end: [UInt8]?
  ) -> [UInt8]? {
    while let key = cursor.gaps.first {
      if locks.lock(named: key) == nil, keyspace.find(key.span) != nil { return key }
      cursor.gaps.removeFirst()
    }
    var visitedCount = 0
    var last: KeyRecord?
    var candidate: [UInt8]?
    keyspace.tree.visit(from: cursor.position.span, to: end, liveOnly: true) { record in
      visitedCount += 1
      last = record
      if record.keyByteCount <= CommandLimits.lockNameByteCount, case let key = record.key,
        locks.lock(named: key) == nil, !key[prefix.count...].contains(UInt8(ascii: "/"))
      {
        candidate = key
      }
      return candidate == nil && visitedCount < limits.claimKeys
    }
    if let last { cursor.position = last.key }
    return candidate
  }

  private mutating func scheduleClaims(in queue: UInt32, at dueTime: ClusterTime) {
    let scheduledTime = locks.records.withElement(queue) { $0.claimTimer }
    guard scheduledTime <= time || dueTime < scheduledTime else { return }
    let fireTime = min(dueTime, time.adding(nanoseconds: Self.maxDueTimerDelay))
    locks.records.update(queue) { $0.claimTimer = fireTime }
    schedule(Timer(time: fireTime, kind: .lockAdvance, id: locks.records.id(ofSlot: queue)))
  }
}

extension LockTable {
  /// Returns the lock at which claims for a key would wait, or `nil` if it isn't in use.
  ///
  /// If `name` ends with a slash, the result is the lock with that name.
  fileprivate func claimQueue(for name: [UInt8]) -> UInt32? {
    name.lastIndex(of: UInt8(ascii: "/")).flatMap { lock(named: Array(name[...$0])) }
  }

  /// Returns the state to report for a request that has been granted.
  func grantState(of requestSlot: UInt32) -> LockState {
    let (token, first) = requests.withElement(requestSlot) { ($0.token, $0.firstEntry) }
    guard let entry = entries[first, orNone: Self.none], entry.mode == .claim,
      let key = records[entry.lock]?.name
    else { return .granted(token: token.rawValue) }
    return .claimed(token: token.rawValue, key: key)
  }
}

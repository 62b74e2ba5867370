import RoostBase
import RoostWire

/// A lock that has holders, waiters, or an active lock delay.
///
/// Unused locks aren't stored.
struct LockRecord: SlotElement {
  let name: [UInt8]
  /// The number of permits if this is a semaphore, or 0 for an exclusive or shared lock.
  let totalPermits: UInt32
  /// The number of permits in use, counting each shared holder as one.
  var usedPermits: UInt64 = 0
  var isExclusive = false
  var holders = LockEntryList()
  var waiters = LockEntryList()
  /// The number of waiters that are also waiting for other locks.
  var multiLockWaiters = 0
  /// The earliest time the lock can be granted again, set when a holder loses its grant.
  var delayDeadline = ClusterTime.zero
  /// The ID of the former holder's user, whose lock quota is charged for this record until the lock
  /// delay's timer fires, or `nil` if no user is charged.
  var delayUser: UserID?
  /// The highest fencing token revoked by a forced release.
  ///
  /// Revoked grants stay at the front of `holders` until they are incrementally removed.
  var revokedThrough = LockToken.zero
  /// The time of the latest timer that was set for the waiting claims, or 0 if there was none.
  var claimTimer = ClusterTime.zero
  /// Whether a timer that will advance the lock's queue is already due.
  var isAdvanceDue = false
}

/// The head and tail of an intrusive doubly linked list of lock queue entries.
struct LockEntryList: Sendable {
  var first = UInt32.max
  var last = UInt32.max
  var count = 0
}

/// A waiting or granted request for one or more locks.
struct LockRequest: SlotElement {
  let session: SessionID
  let sessionSlot: UInt32
  /// Whether the session exists only for this request.
  let hasDedicatedSession: Bool
  let sequence: UInt64
  let owner: UInt64
  /// The token of the enclosing grant, which belongs to the same session, or 0 if there is none.
  let parent: LockToken
  /// The lock delay to apply if the grant ends without being released, in nanoseconds.
  let lockDelay: UInt64
  /// The fencing token, or 0 while the request is waiting.
  var token = LockToken.zero
  /// The time at which the request was granted, or enqueued if it is still waiting.
  var startTime: ClusterTime
  /// The time at which waiting times out, or 0 if the request was granted immediately.
  let deadline: ClusterTime
  var firstEntry = UInt32.max
  var entryCount = 0
  var nextInSession = UInt32.max
  var previousInSession = UInt32.max

  var isWaiting: Bool { token == .zero }
}

/// A lock request's entry in the holder or waiter list of one lock.
struct LockQueueEntry: SlotElement {
  let requestSlot: UInt32
  var lock: UInt32
  let mode: Acquire.Mode
  var next = UInt32.max
  var previous = UInt32.max
  var nextInRequest = UInt32.max
}

/// The active locks, with their holders and wait queues.
///
/// A request acquires one or more locks atomically. It joins all of their queues in the same log
/// entry, so any two requests have the same relative order in every queue. A request is granted
/// when it is at the head of every queue and every lock admits it.
struct LockTable: Sendable {
  static var none: UInt32 { .max }
  /// The number of budget steps charged for granting or releasing one lock.
  ///
  /// For comparison, deleting a key costs one step.
  static var stepsPerLock: Int { 2 }

  var records: SlotTable<LockRecord>
  var requests: SlotTable<LockRequest>
  var entries: SlotTable<LockQueueEntry>
  /// An index from lock names to lock slots.
  var names = RecordTree()
  /// An index from big-endian fencing tokens to the slots of granted requests.
  var grants = RecordTree()
  /// An index of all requests, keyed by session and sequence number.
  var requestIndex = RecordTree()
  /// An index of the currently waiting requests, keyed by session, owner, and slot.
  var waiterIndex = RecordTree()
  /// An index of the granted requests, keyed by session, owner, and slot.
  var holderIndex = RecordTree()
  /// An index of the requests that have a parent, keyed by the parent's token and slot.
  var childIndex = RecordTree()
  /// A map from key prefixes to the names of the locks that guard them.
  var bindings = RecordTree()
  /// The latest fencing token, which increases monotonically across locks, restarts, and restores.
  var lastToken: LockToken
  /// The number of claims that are waiting for a key, which isn't stored in snapshots.
  var claimWaiterCount = 0
  var claimCursors = ClaimCursors()

  init(lastToken: LockToken = .zero) {
    records = SlotTable(kind: 0)
    requests = SlotTable(kind: 1)
    entries = SlotTable(kind: 0)
    self.lastToken = lastToken
  }

  func lock(named name: [UInt8]) -> UInt32? { names.slot(forKey: name) }

  /// Returns the slot of the request granted with `token`, or `nil` if it has been removed.
  func findRequest(withToken token: LockToken) -> UInt32? {
    grants.slot(forKey: token.bigEndianBytes)
  }

  /// Returns the slot of the request granted with a fence's token, or `nil` if it has been removed.
  func findRequest(of fence: Fence) -> UInt32? { findRequest(withToken: LockToken(fence.token)) }

  /// Returns the slot of the request's entry for `lock`, or `nil` if it has none.
  func findEntry(of requestSlot: UInt32, in lock: UInt32) -> UInt32? {
    var entrySlot = requests[requestSlot]?.firstEntry ?? Self.none
    while let current = entries[entrySlot, orNone: Self.none] {
      if current.lock == lock { return entrySlot }
      entrySlot = current.nextInRequest
    }
    return nil
  }

  /// Returns the slots of a request's entries, in the order the locks were requested.
  func entrySlots(_ requestSlot: UInt32) -> [UInt32] {
    var result: [UInt32] = []
    var entrySlot = requests[requestSlot]?.firstEntry ?? Self.none
    while let current = entries[entrySlot, orNone: Self.none] {
      result.append(entrySlot)
      entrySlot = current.nextInRequest
    }
    return result
  }

  /// Returns whether the lock can accept a holder in the given mode, ignoring any waiters.
  static func admits(
    _ lock: borrowing LockRecord,
    _ mode: Acquire.Mode,
    at time: ClusterTime
  ) -> Bool {
    guard lock.delayDeadline <= time else { return false }
    switch mode {
    case .exclusive, .claim: return lock.holders.count == 0
    case .shared: return !lock.isExclusive
    case .permits(let count, let totalPermits):
      return lock.usedPermits + UInt64(count) <= UInt64(totalPermits)
    }
  }

  /// Returns whether the mode matches the lock's kind and total number of permits.
  static func isCompatible(_ lock: borrowing LockRecord, _ mode: Acquire.Mode) -> Bool {
    switch mode {
    case .exclusive, .shared, .claim: lock.totalPermits == 0
    case .permits(_, let totalPermits): lock.totalPermits == totalPermits
    }
  }

  /// Returns whether all targets can be granted immediately without overtaking a waiter.
  func isFree(_ targets: [Acquire.Target], at time: ClusterTime) -> Bool {
    for target in targets {
      guard let slot = lock(named: target.name) else { continue }
      let isFree = records.withElement(slot) { lock in
        lock.waiters.count == 0 && Self.admits(lock, target.mode, at: time)
      }
      guard isFree else { return false }
    }
    return true
  }

  /// Adds a request and returns its slot, enqueuing it on every target unless `isGranted` is
  /// `true`.
  mutating func add(_ request: LockRequest, _ targets: [Acquire.Target], isGranted: Bool) -> UInt32
  {
    let slot = requests.insert { _ in request }
    var previous = Self.none
    for target in targets {
      let lock = lock(named: target.name) ?? createLock(target)
      let entrySlot = entries.insert { _ in
        LockQueueEntry(requestSlot: slot, lock: lock, mode: target.mode)
      }
      if previous == Self.none {
        requests.update(slot) { $0.firstEntry = entrySlot }
      } else {
        entries.update(previous) { $0.nextInRequest = entrySlot }
      }
      previous = entrySlot
      if !isGranted { enqueue(entrySlot, in: lock, isMultiLock: targets.count > 1) }
    }
    requests.update(slot) { $0.entryCount = targets.count }
    indexRequest(request, in: slot)
    if !isGranted { indexWaiter(of: slot) }
    indexChild(request, in: slot)
    return slot
  }

  private mutating func createLock(_ target: Acquire.Target) -> UInt32 {
    var totalPermits: UInt32 = 0
    if case .permits(_, let permits) = target.mode { totalPermits = permits }
    let slot = records.insert { _ in LockRecord(name: target.name, totalPermits: totalPermits) }
    names.setSlot(slot, forKey: target.name)
    return slot
  }

  private mutating func enqueue(_ entrySlot: UInt32, in lock: UInt32, isMultiLock: Bool) {
    if entries[entrySlot]?.mode == .claim { claimWaiterCount += 1 }
    var list =
      records.update(lock) { lock in
        if isMultiLock { lock.multiLockWaiters += 1 }
        return lock.waiters
      } ?? LockEntryList()
    append(entrySlot, to: &list)
    records.update(lock) { $0.waiters = list }
  }

  /// Grants all of a request's locks and returns the new fencing token.
  mutating func grant(_ requestSlot: UInt32, wasWaiting: Bool, at time: ClusterTime) -> LockToken {
    lastToken = lastToken.next
    let token = lastToken
    let isMultiLock = requests.update(requestSlot) { request in
      request.token = token
      request.startTime = time
      return request.entryCount > 1
    }
    for entrySlot in entrySlots(requestSlot) {
      guard let (lock, mode) = entries[entrySlot].map({ ($0.lock, $0.mode) }) else { continue }
      if wasWaiting { removeFromQueue(entrySlot, of: lock, isMultiLock: isMultiLock == true) }
      var holders =
        records.update(lock) { lock in
          lock.addHolder(mode)
          return lock.holders
        } ?? LockEntryList()
      append(entrySlot, to: &holders)
      records.update(lock) { $0.holders = holders }
    }
    grants.setSlot(requestSlot, forKey: token.bigEndianBytes)
    indexHolder(of: requestSlot)
    if wasWaiting { unindexWaiter(of: requestSlot) }
    return token
  }

  /// Moves a waiting claim to a new lock named `key`, grants it, and returns the fencing token.
  mutating func grantClaim(
    _ requestSlot: UInt32,
    on key: [UInt8],
    at time: ClusterTime
  ) -> LockToken {
    let entrySlot = requests.withElement(requestSlot) { $0.firstEntry }
    let queue = entries.withElement(entrySlot) { $0.lock }
    removeFromQueue(entrySlot, of: queue, isMultiLock: false)
    unindexWaiter(of: requestSlot)
    let lock = createLock(Acquire.Target(key))
    entries.update(entrySlot) { $0.lock = lock }
    return grant(requestSlot, wasWaiting: false, at: time)
  }

  private mutating func removeFromQueue(_ entrySlot: UInt32, of lock: UInt32, isMultiLock: Bool) {
    if entries[entrySlot]?.mode == .claim { claimWaiterCount -= 1 }
    var waiters =
      records.update(lock) { lock in
        if isMultiLock { lock.multiLockWaiters -= 1 }
        return lock.waiters
      } ?? LockEntryList()
    unlink(entrySlot, from: &waiters)
    records.update(lock) { $0.waiters = waiters }
  }

  /// Removes an entry from its request and its lock, and returns whether the request is now empty.
  mutating func remove(_ entrySlot: UInt32) -> Bool {
    guard let removed = entries[entrySlot], let request = requests[removed.requestSlot] else {
      return true
    }
    if request.isWaiting {
      removeFromQueue(entrySlot, of: removed.lock, isMultiLock: request.entryCount > 1)
    } else {
      var holders =
        records.update(removed.lock) { lock in
          lock.removeHolder(removed.mode)
          return lock.holders
        } ?? LockEntryList()
      unlink(entrySlot, from: &holders)
      records.update(removed.lock) { $0.holders = holders }
    }
    detach(entrySlot, removed)
    entries.remove(entrySlot)
    return requests[removed.requestSlot]?.firstEntry == Self.none
  }

  /// Unlinks an entry from its request's entry list.
  private mutating func detach(_ entrySlot: UInt32, _ removed: LockQueueEntry) {
    guard let first = requests[removed.requestSlot]?.firstEntry else { return }
    guard first != entrySlot else {
      requests.update(removed.requestSlot) { $0.firstEntry = removed.nextInRequest }
      return
    }
    var current = first
    while let next = entries[current]?.nextInRequest, next != entrySlot, next != Self.none {
      current = next
    }
    entries.update(current) { $0.nextInRequest = removed.nextInRequest }
  }

  /// Removes a request that has no entries left.
  mutating func removeEmptyRequest(_ requestSlot: UInt32) {
    if requests[requestSlot]?.isWaiting == true { unindexWaiter(of: requestSlot) }
    guard let removed = requests.remove(requestSlot) else { return }
    if !removed.isWaiting {
      grants.remove(removed.token.bigEndianBytes.span)
      unindexHolder(removed, in: requestSlot)
    }
    unindexChild(removed, in: requestSlot)
    unindexRequest(removed)
  }

  /// Returns whether a waiting request is at the head of every queue and every lock admits it.
  func canGrant(_ requestSlot: UInt32, at time: ClusterTime) -> Bool {
    var entrySlot = requests[requestSlot]?.firstEntry ?? Self.none
    while let current = entries[entrySlot, orNone: Self.none] {
      let isAdmitted = records.withElement(current.lock) { lock in
        lock.waiters.first == entrySlot && Self.admits(lock, current.mode, at: time)
      }
      // A claim also needs a key, so `grantClaims` handles it.
      guard isAdmitted, current.mode != .claim else { return false }
      entrySlot = current.nextInRequest
    }
    return true
  }

  /// Grants the waiting requests that can now proceed and removes unused locks.
  ///
  /// - Parameters:
  ///   - pendingLocks: The locks that may have become available. Any that remain need another call.
  ///   - steps: The remaining step budget, which each grant reduces.
  ///   - time: The cluster time.
  ///   - sessions: The session table. A closed or expired session's request is never granted, and
  ///     blocks its queues until the session is cleaned up.
  ///   - keyspace: The keys, which can be claimed once their locks are removed.
  /// - Returns: The slots of the granted requests, in order.
  mutating func grantWaiters(
    _ pendingLocks: inout [UInt32],
    steps: inout Int,
    at time: ClusterTime,
    sessions: borrowing SlotTable<Session>,
    keyspace: borrowing MVCCStore
  ) -> [UInt32] {
    var granted: [UInt32] = []
    while let lock = pendingLocks.last {
      guard let first = records[lock]?.waiters.first else {
        pendingLocks.removeLast()
        continue
      }
      if let requestSlot = entries[first, orNone: Self.none]?.requestSlot,
        canGrant(requestSlot, at: time),
        sessions.liveSlot(of: requests[requestSlot]?.session ?? .zero, at: time) != nil
      {
        guard steps > 0 else { return granted }
        let entryCount = requests[requestSlot]?.entryCount ?? 1
        steps -= Self.stepsPerLock * entryCount
        let isMultiLock = entryCount > 1
        _ = grant(requestSlot, wasWaiting: true, at: time)
        granted.append(requestSlot)
        // The request also left its other queues, so their next waiters may now be eligible.
        if isMultiLock {
          pendingLocks.insert(
            contentsOf: entrySlots(requestSlot).compactMap { entries[$0]?.lock },
            at: 0
          )
        }
      } else {
        pendingLocks.removeLast()
        removeIfUnused(lock, at: time, keyspace)
      }
    }
    return granted
  }

  private mutating func removeIfUnused(
    _ slot: UInt32,
    at time: ClusterTime,
    _ keyspace: borrowing MVCCStore
  ) {
    guard let lock = records[slot], lock.holders.count == 0, lock.waiters.count == 0,
      lock.delayDeadline <= time, lock.delayUser == nil
    else { return }
    names.remove(lock.name.span)
    claimCursors.didRemoveLock(named: lock.name, in: keyspace)
    records.remove(slot)
  }

  private mutating func append(_ entrySlot: UInt32, to list: inout LockEntryList) {
    let last = list.last
    entries.update(entrySlot) { entry in
      entry.previous = last
      entry.next = Self.none
    }
    if last == Self.none {
      list.first = entrySlot
    } else {
      entries.update(last) { $0.next = entrySlot }
    }
    list.last = entrySlot
    list.count += 1
  }

  private mutating func unlink(_ entrySlot: UInt32, from list: inout LockEntryList) {
    guard let (previous, next) = entries[entrySlot].map({ ($0.previous, $0.next) }) else { return }
    if previous == Self.none {
      list.first = next
    } else {
      entries.update(previous) { $0.next = next }
    }
    if next == Self.none {
      list.last = previous
    } else {
      entries.update(next) { $0.previous = previous }
    }
    list.count -= 1
  }
}

extension LockRecord {
  mutating func addHolder(_ mode: Acquire.Mode) {
    switch mode {
    case .exclusive, .claim: isExclusive = true
    case .shared: usedPermits += 1
    case .permits(let count, _): usedPermits += UInt64(count)
    }
  }

  mutating func removeHolder(_ mode: Acquire.Mode) {
    switch mode {
    case .exclusive, .claim: isExclusive = false
    case .shared: usedPermits -= 1
    case .permits(let count, _): usedPermits -= UInt64(count)
    }
  }
}

extension SlotTable {
  /// The element in `slot`, or `nil` if `slot` is the end-of-list sentinel.
  subscript(slot: UInt32, orNone none: UInt32) -> Element? { slot == none ? nil : self[slot] }
}

extension RecordTree {
  /// Returns the slot stored for `key`, or `nil` if there is none.
  func slot(forKey key: [UInt8]) -> UInt32? {
    find(key.span).map { UInt32($0.payload) }
  }

  /// Stores a slot for `key`.
  mutating func setSlot(_ slot: UInt32, forKey key: [UInt8]) {
    let emptyValue: [UInt8] = []
    set(key.span, emptyValue.span, KeyRecord.Metadata(payload: UInt64(slot)))
  }
}

extension UInt64 {
  /// The big-endian encoding, whose lexicographic order matches numeric order.
  var bigEndianBytes: [UInt8] {
    var bytes: [UInt8] = []
    bytes.reserveCapacity(8)
    bytes.append(littleEndian: byteSwapped)
    return bytes
  }
}

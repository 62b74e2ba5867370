import RoostBase
import RoostWire

/// The keys, locks, and counters that a restore doesn't carry over unchanged.
package struct RestoreSummary: Equatable, Sendable {
  /// The number of keys that were dropped because they were attached to a session.
  package internal(set) var sessionKeyCount = 0
  /// The number of keys that were dropped because their lease had already expired or been revoked.
  package internal(set) var expiredKeyCount = 0
  /// The number of leases, including those of keys with a TTL, that restart with their full TTL.
  package internal(set) var leaseCount = 0
  /// The number of locks that can't be granted until their holders' sessions would have expired.
  package internal(set) var delayedLockCount = 0
  /// The wall clock in microseconds if it was unusable, so that another restore may repeat the
  /// revisions or fencing tokens of this one.
  package internal(set) var unusableClock: UInt64?
  /// The amount by which the operator raised the revision in place of the wall clock, or 0.
  package internal(set) var revisionBump: UInt64 = 0

  package init() {}

  /// Returns the value from which a revision or fencing token continues after a restore.
  ///
  /// If clusters issue less than one per tick on average, the clock exceeds the values of every
  /// earlier cluster, including those that the backup can't know about.
  fileprivate mutating func raise<Counter: WireNumber>(
    _ counter: Counter,
    to wallClock: UInt64
  ) -> Counter {
    let ticks = ReplicatedState.counter(at: wallClock)
    if counter.rawValue < ticks, ticks <= ReplicatedState.maxInitialCounter {
      return Counter(ticks)
    }
    unusableClock = wallClock
    return Counter(counter.rawValue.addingSaturating(ReplicatedState.counterJump))
  }
}

/// Seeding a new cluster from a backup or from a surviving member of an old cluster.
extension ReplicatedState {
  /// The limit for the first revision and fencing token of a new cluster.
  ///
  /// Lua scripts print only 14 digits of a number, so they would round a larger value. The value
  /// that ``counter(at:)`` derives from the wall clock reaches this limit in 2057.
  package static let maxInitialCounter: UInt64 = 99_999_999_999_999
  /// The amount that a restore adds to the revision and the fencing token if the clock is unusable.
  package static let counterJump: UInt64 = 1_000_000_000
  /// The largest epoch that fits in the 8 bits reserved for it in IDs.
  private static let maxEpoch: UInt64 = 255

  /// Whether an unused epoch remains for another restore.
  package var canBeRestored: Bool { epoch < Self.maxEpoch }

  /// Converts microseconds since 1970 to ticks of 10 microseconds since the start of 2026.
  package static func counter(at wallClock: UInt64) -> UInt64 {
    let start: UInt64 = 1_767_225_600_000_000
    return (max(wallClock, start) - start) / 10
  }

  /// Converts the state into the initial state of a new cluster, without reading any values.
  ///
  /// - Sessions end, and their attached keys are dropped.
  /// - Leases keep their IDs and restart with their full TTL, because they may have been renewed.
  /// - Held locks become available after their holders' session TTL plus lock delay.
  /// - The epoch is incremented, and new IDs start at random generations.
  /// - Cluster time continues, so the reply cache still deduplicates one-shot requests.
  /// - The revision and the fencing token jump to the ``counter(at:)`` of `wallClock`. If
  ///   `revisionBump` isn't 0, the revision rises by that amount instead.
  /// - History is discarded, which forces old watches to restart.
  @discardableResult
  package mutating func beginNewEpoch(
    at wallClock: UInt64,
    revisionBump: UInt64 = 0
  ) -> RestoreSummary {
    precondition(canBeRestored, "cannot restore: maximum epoch reached")
    applyInjectedBugBeforeRestore()
    var summary = RestoreSummary()
    summary.revisionBump = revisionBump
    let revision =
      revisionBump > 0
      ? keyspace.revision.advanced(by: revisionBump)
      : summary.raise(keyspace.revision, to: wallClock)
    locks.lastToken = summary.raise(locks.lastToken, to: wallClock)
    removeOrphanedKeys(&summary)
    // Removing the keys took revisions too.
    keyspace.skip(to: max(revision, keyspace.pendingRevision))
    peakUsage = PeakUsage()
    epoch += 1
    timers = TimerHeap()
    restartLeases(at: time)
    restartLocks(at: time)
    sessions = SlotTable(kind: 0, epoch: epoch)
    storedReplyBytes = 0
    outputHash = StateHash.mix(outputHash)
    rebuildQuotas()
    scheduleLeaseSweep()
    summary.leaseCount = leases.count
    summary.delayedLockCount = locks.records.count
    return summary
  }

  /// Converts a state that was imported from etcd into the initial state of a new cluster.
  ///
  /// The revision only rises by `revisionBump`, which makes the earlier ones unreadable. The data
  /// may have come to etcd from a Roost cluster, so the fencing token jumps as in a restore.
  package mutating func finishImport(at wallClock: UInt64, revisionBump: UInt64) -> RestoreSummary {
    var summary = RestoreSummary()
    summary.revisionBump = revisionBump
    if revisionBump > 0 { keyspace.skip(to: keyspace.revision.advanced(by: revisionBump)) }
    locks.lastToken = summary.raise(LockToken(keyspace.revision.rawValue), to: wallClock)
    return summary
  }

  /// Replaces an epoch that was lost, along with the revision and the fencing token.
  ///
  /// `estimate` may be too high, but not too low. The revision and the fencing token matter only if
  /// the restore's wall clock is unusable, because the restore otherwise derives them from it.
  package mutating func replaceLostEpoch(with estimate: UInt64) {
    epoch = min(estimate, Self.maxEpoch)
    keyspace.restartHistory(at: max(keyspace.revision, Revision(epoch * Self.counterJump)))
    locks.lastToken = max(locks.lastToken, LockToken(keyspace.revision.rawValue))
    sessions.advance(toEpoch: epoch)
    leases.advance(toEpoch: epoch)
  }

  /// Returns the IDs that have keys attached to them but don't belong to a live lease.
  func ownersWithoutLiveLease() -> [LeaseNumber] {
    var owners: [LeaseNumber] = []
    let start: [UInt8] = []
    keyspace.attachments.visit(from: start.span, to: nil) { record in
      let owner = LeaseNumber(record.withKey { $0.load(at: 0, as: UInt64.self) }.byteSwapped)
      if owner != owners.last, liveLease(owner) == nil { owners.append(owner) }
      return true
    }
    return owners
  }

  private mutating func removeOrphanedKeys(_ summary: inout RestoreSummary) {
    for owner in ownersWithoutLiveLease() {
      let keyCount = keyspace.tree.liveCount
      let isLease = leases.slot(of: owner) != nil
      var isFinished = false
      while !isFinished {
        // Discarding the history between batches bounds the memory that the deletions use.
        keyspace.restartHistory(at: keyspace.revision)
        stepsLeft = 1024
        isFinished = removeKeys(of: owner)
      }
      let removedCount = keyCount - keyspace.tree.liveCount
      if isLease {
        summary.expiredKeyCount += removedCount
      } else {
        summary.sessionKeyCount += removedCount
      }
    }
  }

  private mutating func restartLeases(at now: ClusterTime) {
    leases.advance(toEpoch: epoch)
    leases.resetGenerations()
    for slot in 0..<UInt32(leases.slots.slotCount) {
      guard let lease = leases[slot] else { continue }
      guard liveLease(lease.id) != nil else {
        _ = leases.remove(slot)
        continue
      }
      let deadline = now.adding(nanoseconds: lease.ttl)
      leases.update(slot) { $0.deadline = deadline }
      timers.insert(Timer(time: deadline, kind: .leaseExpiry, id: leases.slots.id(ofSlot: slot)))
    }
  }

  private mutating func restartLocks(at now: ClusterTime) {
    var table = LockTable(lastToken: locks.lastToken)
    table.bindings = locks.bindings
    for oldSlot in 0..<UInt32(locks.records.slotCount) {
      guard let lock = locks.records[oldSlot], case let delay = delay(of: lock), delay > 0 else {
        continue
      }
      var delayedLock = LockRecord(name: lock.name, totalPermits: lock.totalPermits)
      delayedLock.delayDeadline = now.adding(nanoseconds: delay)
      let slot = table.records.insert { _ in delayedLock }
      table.names.setSlot(slot, forKey: lock.name)
      let id = table.records.id(ofSlot: slot)
      timers.insert(Timer(time: delayedLock.delayDeadline, kind: .lockDelay, id: id))
    }
    locks = table
  }

  /// Returns the nanoseconds until the lock would be available if its holders had just renewed
  /// their sessions for the last time.
  private func delay(of lock: LockRecord) -> UInt64 {
    var maxDelay = lock.delayDeadline.nanoseconds(since: time)
    var entrySlot = lock.holders.first
    while let holder = locks.entries[entrySlot, orNone: LockTable.none] {
      if let request = locks.requests[holder.requestSlot], request.token > lock.revokedThrough {
        let ttl = sessions.withElement(request.sessionSlot) { $0.isTerminating ? 0 : $0.ttl }
        maxDelay = max(maxDelay, ttl.addingSaturating(request.lockDelay))
      }
      entrySlot = holder.next
    }
    return maxDelay
  }
}

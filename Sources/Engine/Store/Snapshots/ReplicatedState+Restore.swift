import RoostBase
import RoostWire

/// Seeding a new cluster from a backup or from a surviving member of an old cluster.
extension ReplicatedState {
  /// The number of nanoseconds that a restore adds to cluster time.
  ///
  /// The jump passes every expiration time that the old cluster granted.
  private static let timeJump: UInt64 = 400 * 86_400 * 1_000_000_000
  /// The amount that a restore adds to the revision.
  ///
  /// It exceeds the number of revisions that the old cluster could have created since the backup.
  private static let revisionJump: UInt64 = 1 << 32
  /// The largest epoch that fits in the 8 bits reserved for it in IDs and fencing tokens.
  private static let maxEpoch: UInt64 = 255

  /// Whether an unused epoch remains for another restore.
  package var canBeRestored: Bool { epoch < Self.maxEpoch }

  /// Returns the initial state for a new cluster restored from this state.
  ///
  /// The new state invalidates everything that clients of the old cluster may still hold:
  ///
  /// - Sessions, locks, and leases are dropped, along with their attached keys.
  /// - The epoch is incremented, so new IDs and fencing tokens differ from all old ones.
  /// - Cluster time advances past every expiration that the old cluster could have granted.
  /// - The revision jumps ahead and history is discarded, which forces old watches to restart.
  ///
  /// Locks that were held enter their lock delay, as if their holders' sessions had expired.
  package func restoredInNewEpoch() -> ReplicatedState {
    precondition(canBeRestored, "cannot restore: maximum epoch reached")
    var restored = ReplicatedState(limits: limits, epoch: epoch + 1)
    restored.time = ClusterTime(time.rawValue.addingSaturating(Self.timeJump))
    restored.appliedIndex = appliedIndex
    restored.outputHash = StateHash.mix(outputHash)
    let revision = keyspace.revision.addingSaturating(Self.revisionJump)
    restored.keyspace = MVCCStore(
      revision: revision,
      oldestRevision: revision,
      firstChange: keyspace.changes.nextPosition
    )
    let start: [UInt8] = []
    keyspace.tree.visit(from: start.span, to: nil) { record in
      if !record.isTombstone, record.lease == 0 {
        restored.keyspace.restore(copyOf: record, from: keyspace.evictedValues)
      }
      return true
    }
    restored.locks.bindings = locks.bindings
    for slot in 0..<UInt32(locks.locks.slotCount) {
      guard let lock = locks.locks[slot] else { continue }
      restored.restoreLockDelay(lock, for: delay(of: lock))
    }
    restored.settings = settings
    restored.users = users
    restored.users.shiftExpirations(by: Self.timeJump)
    restored.rebuildQuotas()
    restored.applyLevelChange(LevelChange(level, isHeld: isLevelHeld))
    restored.features = features
    restored.machine = machine
    return restored
  }

  /// Returns the lock delay, in nanoseconds, that would apply if all of the lock's holders expired
  /// now.
  private func delay(of lock: LockRecord) -> UInt64 {
    var maxDelay = lock.lockDelayDeadline - min(lock.lockDelayDeadline, time.rawValue)
    var entrySlot = lock.holders.first
    while let holder = locks.entries[entrySlot, orNone: LockTable.none] {
      if let request = locks.lockRequests[holder.requestSlot], request.token > lock.revokedThrough {
        maxDelay = max(maxDelay, request.lockDelay)
      }
      entrySlot = holder.next
    }
    return maxDelay
  }

  private mutating func restoreLockDelay(_ lock: LockRecord, for delay: UInt64) {
    guard delay > 0 else { return }
    let deadline = time.rawValue.addingSaturating(delay)
    let slot = locks.locks.insert { _ in
      var delayedLock = LockRecord(name: lock.name, totalPermits: lock.totalPermits)
      delayedLock.lockDelayDeadline = deadline
      return delayedLock
    }
    locks.names.setSlot(slot, forKey: lock.name)
    timers.insert(Timer(time: deadline, kind: .lockDelay, id: locks.locks.id(ofSlot: slot)))
  }
}

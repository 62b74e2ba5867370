import RoostBase
import RoostWire

/// A cluster that takes over the data of another, from a backup or from a member that has survived.
extension ReplicatedState {
  /// How far cluster time jumps: past every expiry that the old cluster can have allowed.
  private static let timeJump: UInt64 = 400 * 86_400 * 1_000_000_000
  /// How far the revision jumps: further than the old cluster can have come since the backup.
  private static let revisionJump: UInt64 = 1 << 32
  /// Ids and tokens have 8 bits for the epoch.
  private static let maxEpoch: UInt64 = 255

  /// Whether ids and tokens have room for one more restore.
  package var canBeRestored: Bool { epoch < Self.maxEpoch }

  /// The state for a cluster that starts anew with the data of this one.
  ///
  /// Whoever lived on with the old cluster must not be taken for a client of the new one: sessions, locks
  /// and leases end, with the keys that lived as long as they did; ids and tokens of the new epoch are none of
  /// the old; cluster time jumps past every expiry that the old cluster can have allowed; and the revision
  /// jumps, with history gone before it, so that a watch of the old cluster is told to start over.
  ///
  /// Locks that were held rest as long as their holders had asked for, as when a session ends without a word.
  package func restoredInNewEpoch() -> ReplicatedState {
    precondition(canBeRestored, "ids never begin again")
    var restored = ReplicatedState(limits: limits, epoch: epoch + 1)
    restored.time = ClusterTime(time.rawValue.addingCapped(Self.timeJump))
    restored.appliedIndex = appliedIndex
    restored.transcript = StateHash.mix(transcript)
    let revision = keyspace.revision.addingCapped(Self.revisionJump)
    restored.keyspace = MVCCStore(
      revision: revision,
      oldest: revision,
      firstChange: keyspace.changes.next
    )
    let start: [UInt8] = []
    keyspace.map.visit(from: start.span, to: nil) { record in
      if !record.isTombstone, record.lease == 0 {
        restored.keyspace.restore(copyOf: record, from: keyspace.values)
      }
      return true
    }
    restored.locks.bindings = locks.bindings
    for slot in 0..<UInt32(locks.locks.slotCount) {
      guard let lock = locks.locks[slot] else { continue }
      restored.restoreLockDelay(lock, for: delay(of: lock))
    }
    restored.users = users
    restored.users.shiftExpirations(by: Self.timeJump)
    restored.applyLevelChange(LevelChange(level, isHeld: isLevelHeld))
    restored.features = features
    restored.machine = machine
    return restored
  }

  /// How long nobody may get a lock if its holders end now, nanoseconds.
  private func delay(of lock: LockRecord) -> UInt64 {
    var longest = lock.lockDelayDeadline - min(lock.lockDelayDeadline, time.rawValue)
    var part = lock.holders.first
    while let holder = locks.entries[part, orNone: LockTable.none] {
      if let claim = locks.lockRequests[holder.claim], claim.token > lock.revokedThrough {
        longest = max(longest, claim.delay)
      }
      part = holder.next
    }
    return longest
  }

  private mutating func restoreLockDelay(_ lock: LockRecord, for delay: UInt64) {
    guard delay > 0 else { return }
    let until = time.rawValue.addingCapped(delay)
    let slot = locks.locks.insert { _ in
      var resting = LockRecord(name: lock.name, total: lock.total)
      resting.lockDelayDeadline = until
      return resting
    }
    locks.names.setSlot(slot, under: lock.name)
    timers.insert(Timer(time: until, kind: .lockDelay, id: locks.locks.id(ofSlot: slot)))
  }
}

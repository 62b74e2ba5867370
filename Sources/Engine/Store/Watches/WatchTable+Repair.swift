import RoostBase
import RoostWire

/// The state of a value's repair, as seen by a watch that is waiting for the value.
package enum ValueRepairStatus: Sendable {
  case pending
  /// The value was repaired or is no longer needed.
  case resolved
  /// No member could provide the value in time.
  case lost
}

/// Suspension of watchers whose next event needs a corrupt evicted value.
extension WatchTable {
  struct BlockedWatcher: Sendable {
    let slot: Int
    let id: WatcherID
    /// The watcher's first undelivered revision when it was suspended.
    let nextRevision: UInt64
    let value: ValueID
    /// The revision of the event that needs the value.
    let revision: UInt64
  }

  /// Removes and returns the corrupt values that watchers have started waiting for.
  package mutating func takeCorruptValues() -> [ValueID] {
    guard !corruptValues.isEmpty else { return [] }
    defer { corruptValues = [] }
    return corruptValues
  }

  /// Resumes the watchers whose value was repaired, and cancels those whose value is lost.
  ///
  /// A canceled watch reports the first revision after the lost event, as if the history before it
  /// had been compacted.
  package mutating func reviewBlockedWatchers(
    into output: inout WatchOutput,
    status: (ValueID) -> ValueRepairStatus
  ) {
    let candidates = blockedWatchers
    blockedWatchers = []
    for blocked in candidates {
      let watcher = watchers[blocked.slot].flatMap {
        $0.id == blocked.id && !$0.isSynced && connections[$0.id.connection] != nil ? $0 : nil
      }
      // The watch may have been replaced by one that doesn't need the value.
      let isWaiting = watcher?.nextRevision == blocked.nextRevision
      let outcome = isWaiting ? status(blocked.value) : .resolved
      guard outcome != .pending else {
        blockedWatchers.append(blocked)
        continue
      }
      connections[blocked.id.connection]?.blockedCount -= 1
      guard let watcher else { continue }
      if outcome == .lost {
        let restart = Revision(blocked.revision + 1)
        let notice = Notice.cancelled(watcher.nextRevision - 1, compactedBelow: restart)
        send(notice, to: Recipients(watcher), &output)
        cancel(watcher.id)
      } else {
        scheduleReplay(blocked.slot, of: watcher.id.connection)
      }
    }
  }

  /// Returns a copy of the state from which the changes can be encoded without a failed read.
  ///
  /// Suspends the watcher and returns `nil` if one of the values is corrupt.
  mutating func cacheValues(
    at positions: [UInt64],
    for watcher: Watcher,
    in slot: Int,
    _ state: ReplicatedState
  ) -> ReplicatedState? {
    guard !state.keyspace.evictedValues.isEmpty else { return state }
    var state = state
    state.keyspace.evictedValues.cache = InsertOnlyMap()
    state.keyspace.evictedValues.corruptValues = CorruptValueSet()
    var blocked: BlockedWatcher?
    for position in positions {
      let change = state.keyspace.changes[position]
      for record in change.evictedRecords(withPrevious: watcher.request.wantsPrevious)
      where state.keyspace.evictedValues.verifiedValue(of: record) == nil && blocked == nil {
        blocked = BlockedWatcher(
          slot: slot,
          id: watcher.id,
          nextRevision: watcher.nextRevision,
          value: ValueID(record),
          revision: change.revision
        )
      }
    }
    guard let blocked else { return state }
    corruptValues += state.takeCorruptValues()
    blockedWatchers.append(blocked)
    connections[watcher.id.connection]?.blockedCount += 1
    return nil
  }
}

extension KeyChange {
  /// Returns the records in the change's event whose values are stored only on disk.
  func evictedRecords(withPrevious: Bool) -> [KeyRecord] {
    var records = record.isEvicted ? [record] : []
    if withPrevious, let previous, previous.isEvicted { records.append(previous) }
    return records
  }
}

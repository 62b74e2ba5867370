import RoostBase
import RoostWire

/// Round-robin replay of retained history to unsynced watchers.
extension WatchTable {
  mutating func catchUp(
    _ state: ReplicatedState,
    _ steps: inout Int,
    into output: inout WatchOutput
  ) {
    while steps > 0, let connection = replayQueue.popFirst() {
      connections[connection]?.isQueued = false
      steps -= 1
      guard let slot = connections[connection]?.unsyncedSlots.popFirst() else { continue }
      // The slot may have been freed or reused since it was queued.
      if let watcher = watchers[slot], watcher.id.connection == connection, !watcher.isSynced {
        let blockedCount = blockedWatchers.count
        replay(slot, watcher, state, &steps, into: &output)
        if watchers[slot]?.isSynced == false, blockedWatchers.count == blockedCount {
          connections[connection]?.unsyncedSlots.append(slot)
        }
      }
      scheduleReplay(connection)
    }
  }

  private mutating func replay(
    _ slot: Int,
    _ watcher: Watcher,
    _ state: ReplicatedState,
    _ steps: inout Int,
    into output: inout WatchOutput
  ) {
    let changes = state.keyspace.changes
    guard watcher.nextRevision > state.keyspace.oldestRevision else {
      let oldestRevision = Revision(state.keyspace.oldestRevision + 1)
      send(
        .cancelled(watcher.nextRevision - 1, compactedBelow: oldestRevision),
        to: Recipients(watcher),
        &output
      )
      return cancel(watcher.id)
    }
    guard canReceive(watcher.request.range, watcher.credential, state) else {
      send(
        .cancelled(watcher.nextRevision - 1, compactedBelow: .zero),
        to: Recipients(watcher),
        &output
      )
      return cancel(watcher.id)
    }
    var position = watcher.position
    if position == .max || position < changes.firstPosition {
      position = changes.position(ofRevision: watcher.nextRevision)
    }
    guard position <= changes.nextPosition else { return }
    var matchingPositions: [UInt64] = []
    var byteCount = 0
    while position < changes.nextPosition, byteCount < fragmentByteCount, steps > 0 {
      steps -= 1
      if watcher.matches(position, state) {
        matchingPositions.append(position)
        byteCount += changes[position].eventByteCount(withPrevious: watcher.request.wantsPrevious)
      }
      position += 1
    }
    steps -= byteCount / 512
    guard let state = cacheValues(at: matchingPositions, for: watcher, in: slot, state) else {
      return
    }
    finishReplay(slot, watcher, matchingPositions, position, state, &output)
  }

  /// Sends the matching changes found before `position` and records where to resume.
  private mutating func finishReplay(
    _ slot: Int,
    _ watcher: Watcher,
    _ matchingPositions: [UInt64],
    _ position: UInt64,
    _ state: ReplicatedState,
    _ output: inout WatchOutput
  ) {
    let changes = state.keyspace.changes
    let isDone = position == changes.nextPosition
    // Check whether the scan stopped partway through a revision, which must be completed later.
    let isMidRevision =
      !isDone && position > changes.firstPosition
      && changes[position].revision == changes[position - 1].revision
    let completeRevision = isDone ? state.keyspace.revision : changes[position].revision - 1
    var hasPartialRevision =
      isMidRevision && watcher.hasPartialRevision
      && changes[position].revision == watcher.nextRevision
    if let last = matchingPositions.last, isMidRevision,
      changes[last].revision == changes[position].revision
    {
      hasPartialRevision = true
      let batch = ChangeBatch(
        positions: matchingPositions[...],
        lastRevision: completeRevision + 1,
        hasMore: true
      )
      send(batch, to: Recipients(watcher), state, &output)
    } else if !matchingPositions.isEmpty {
      let batch = ChangeBatch(
        positions: matchingPositions[...],
        lastRevision: completeRevision,
        hasMore: false
      )
      send(batch, to: Recipients(watcher), state, &output)
    } else if watcher.hasPartialRevision, !hasPartialRevision {
      // The previous fragment set `hasMore`, but no further changes matched. Send a progress event
      // to complete the revision.
      send(.progress(lastRevision: completeRevision), to: Recipients(watcher), &output)
    }
    updateWatcher(slot) { watcher in
      watcher.nextRevision = max(watcher.nextRevision, completeRevision + 1)
      watcher.position = position
      watcher.hasPartialRevision = hasPartialRevision
    }
    guard isDone, hasCapacity(watcher.id.connection) else { return }
    markSynced(slot)
  }
}

extension WatchTable.Watcher {
  /// Returns whether the change at `position` should be delivered to this watcher.
  func matches(_ position: UInt64, _ state: ReplicatedState) -> Bool {
    state.keyspace.changes[position].revision >= nextRevision && request.matches(position, state)
  }
}

extension WatchRequest {
  /// Returns whether the change at `position` matches the range and filters, ignoring its revision.
  func matches(_ position: UInt64, _ state: ReplicatedState) -> Bool {
    let change = state.keyspace.changes[position]
    let isRemoval = change.record.isTombstone
    if isRemoval {
      // Skip keys that were created and deleted in one transaction, because they were never
      // visible.
      guard !excludesDeletes, change.previous?.isTombstone == false else { return false }
    } else if excludesPuts {
      return false
    }
    return change.record.withKey { key in
      guard KeyRecord.compare(key, range.start.span) >= 0 else { return false }
      if let end = range.end, KeyRecord.compare(key, end.span) >= 0 { return false }
      guard newestOnly else { return true }
      return state.keyspace.tree.find(key)?.isSameVersion(as: change.record) ?? isRemoval
    }
  }
}

extension ChangeLog {
  /// Returns the position of the first retained change at or after `revision`.
  func position(ofRevision revision: UInt64) -> UInt64 {
    var (low, high) = (firstPosition, nextPosition)
    while low < high {
      let middle = low + (high - low) / 2
      if self[middle].revision < revision { low = middle + 1 } else { high = middle }
    }
    return low
  }
}

import RoostBase
import RoostWire

/// Round-robin replay of retained history to unsynced watchers.
extension WatchTable {
  /// Adds an unsynced watcher to the shared scan if it is far behind, and returns the steps taken.
  @discardableResult
  mutating func joinScan(_ slot: Int, _ state: ReplicatedState) -> Int {
    guard let watcher = watchers[slot], !watcher.isSynced,
      watcher.position + UInt64(maxMissesPerReplay) < state.keyspace.changes.nextPosition
    else { return 0 }
    return scan.add(slot, range: watcher.request.range, from: watcher.position) ? 6 : 0
  }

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
        replay(slot, watcher, state, &steps, into: &output)
        if watchers[slot]?.isSynced == false { connections[connection]?.unsyncedSlots.append(slot) }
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
      let oldestRevision = state.keyspace.oldestRevision.next
      send(
        .cancelled(watcher.nextRevision.previous, compactedBelow: oldestRevision),
        to: Recipients(watcher),
        &output
      )
      return cancel(watcher.id)
    }
    guard canReceive(watcher.request.range, watcher.credential, state) else {
      send(
        .cancelled(watcher.nextRevision.previous, compactedBelow: .zero),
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
    let (matchingPositions, isSparse) = findMatches(slot, watcher, &position, state, &steps)
    finishReplay(slot, watcher, matchingPositions, position, state, &output)
    scan.didReplay(slot, upTo: position)
    if isSparse { steps -= joinScan(slot, state) }
    // Becoming synced moves a watcher from the history scan's range index to that of the groups,
    // which costs more than visiting it.
    if watchers[slot]?.isSynced == true { steps -= 6 }
  }

  /// Returns the changes for a watcher's next event, and advances `position` past them.
  ///
  /// The changes are either complete revisions or part of one revision. `isSparse` indicates that
  /// the search visited many changes that didn't match.
  private func findMatches(
    _ slot: Int,
    _ watcher: Watcher,
    _ position: inout UInt64,
    _ state: ReplicatedState,
    _ steps: inout Int
  ) -> (positions: [UInt64], isSparse: Bool) {
    let changes = state.keyspace.changes
    let waitingCount =
      replayQueue.count + (connections[watcher.id.connection]?.unsyncedSlots.count ?? 0)
    let maxMisses = waitingCount < minSharedScanCount ? .max : maxMissesPerReplay
    let end =
      watcher.hasPartialRevision
      ? changes.position(ofRevision: watcher.nextRevision.next) : changes.nextPosition
    var lookahead = scan.lookahead(of: slot)
    var positions: [UInt64] = []
    var byteCount = 0
    var missCount = 0
    while byteCount < fragmentByteCount, missCount < maxMisses, steps > 0 {
      position = min(lookahead.nextCandidate(from: position), end)
      guard position < end else { break }
      steps -= 1
      if watcher.matches(position, state) {
        positions.append(position)
        byteCount += changes[position].eventByteCount(withPrevious: watcher.request.wantsPrevious)
      } else {
        missCount += 1
      }
      position += 1
    }
    steps -= byteCount / 512
    // Leave an incomplete revision for the next event, unless it is the only one.
    if position < end, case let revision = changes[position].revision,
      let index = positions.firstIndex(where: { changes[$0].revision == revision }), index > 0
    {
      position = positions[index]
      positions.removeSubrange(index...)
    }
    return (positions, missCount >= maxMissesPerReplay)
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
    let completeRevision = isDone ? state.keyspace.revision : changes[position].revision.previous
    var hasPartialRevision =
      isMidRevision && watcher.hasPartialRevision
      && changes[position].revision == watcher.nextRevision
    if let last = matchingPositions.last, isMidRevision,
      changes[last].revision == changes[position].revision
    {
      hasPartialRevision = true
      let batch = ChangeBatch(
        positions: matchingPositions[...],
        lastRevision: completeRevision.next,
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
      watcher.nextRevision = max(watcher.nextRevision, completeRevision.next)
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
  func position(ofRevision revision: Revision) -> UInt64 {
    var low = firstPosition
    var high = nextPosition
    while low < high {
      let middle = low + (high - low) / 2
      if self[middle].revision < revision { low = middle + 1 } else { high = middle }
    }
    return low
  }
}

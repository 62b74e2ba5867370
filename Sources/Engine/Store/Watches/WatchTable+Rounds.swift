import RoostBase
import RoostWire

/// Notification of synced watchers, in rounds of complete revisions.
///
/// Each round first looks up the groups that watch the changed keys, then notifies them. This
/// usually takes one call. If a revision matches many groups, the round saves its progress and
/// continues over several calls. Later changes wait until it finishes, which preserves ordering.
extension WatchTable {
  /// The progress of delivering a range of changes to synced watchers.
  struct Round: Sendable {
    let positions: Range<UInt64>
    /// The revision of the last change in ``positions``.
    let revision: Revision
    /// The groups to notify.
    ///
    /// `range` locates the group's matching changes in ``matchedPositions``. It is `nil` if the
    /// revision had too many changes or matches to record them.
    var matches: [(group: Int, range: Range<Int>?)] = []
    var matchedPositions: [UInt64] = []
    /// The number of ``matches`` that have been processed.
    var notifiedCount = 0
    /// The number of groups processed for each user ID, counted only while several users have
    /// watches and many later changes are waiting for the round.
    var notifiedCountsByUser: [UserID: Int] = [:]
    /// The position of the change at which matching resumes.
    var scanPosition: UInt64
    var indexCursor: RangeIndex.Position?
  }

  mutating func notifySyncedWatchers(
    _ state: ReplicatedState,
    _ steps: inout Int,
    into output: inout WatchOutput
  ) {
    let changes = state.keyspace.changes
    while steps > 0, nextPosition < changes.nextPosition {
      if groups.count == 0, round == nil {
        nextPosition = changes.nextPosition
        revision = max(revision, state.keyspace.revision)
        return
      }
      if round == nil { beginRound(state, &steps) }
      guard resumeMatching(state, &steps), resumeNotifying(state, &steps, into: &output),
        let finishedRound = round
      else { return }
      nextPosition = finishedRound.positions.upperBound
      revision = finishedRound.revision
      round = nil
    }
    if nextPosition == changes.nextPosition { revision = max(revision, state.keyspace.revision) }
  }

  // MARK: Matching

  /// Starts a round with as many complete revisions as fit within `matchLimit`, but at least one.
  private mutating func beginRound(_ state: ReplicatedState, _ steps: inout Int) {
    let changes = state.keyspace.changes
    var pairs: [(group: Int, position: UInt64)] = []
    var end = nextPosition
    while end < changes.nextPosition, steps > 0 {
      let revision = changes[end].revision
      var position = end
      var isComplete = true
      let previousCount = pairs.count
      while isComplete, position < changes.nextPosition, changes[position].revision == revision {
        steps -= 1
        isComplete = groups.forEach(watching: changes[position].record.key) { group in
          pairs.append((group, position))
          return pairs.count < matchLimit
        }
        position += 1
        if position - end > maxChangesPerRevision { isComplete = false }
      }
      guard isComplete else {
        pairs.removeSubrange(previousCount...)
        guard end == nextPosition else { break }
        end = changes.position(ofRevision: revision.next)
        round = Round(positions: nextPosition..<end, revision: revision, scanPosition: nextPosition)
        return
      }
      end = position
    }
    steps -= pairs.count
    pairs.sort { ($0.group, $0.position) < ($1.group, $1.position) }
    var round = Round(
      positions: nextPosition..<end,
      revision: changes[end - 1].revision,
      scanPosition: end
    )
    round.matchedPositions = pairs.map(\.position)
    var groupStart = 0
    for index in pairs.indices
    where index + 1 == pairs.count || pairs[index + 1].group != pairs[index].group {
      round.matches.append((pairs[index].group, groupStart..<(index + 1)))
      _ = groups.markPending(pairs[index].group)
      groupStart = index + 1
    }
    self.round = round
  }

  /// Continues matching groups against the round's changes and returns whether it has finished.
  private mutating func resumeMatching(_ state: ReplicatedState, _ steps: inout Int) -> Bool {
    guard var current = round else { return true }
    round = nil
    let changes = state.keyspace.changes
    while current.scanPosition < current.positions.upperBound, steps > 0 {
      steps -= 1
      var newMatches: [Int] = []
      let limit = steps
      let isComplete = groups.forEach(
        watching: changes[current.scanPosition].record.key,
        after: current.indexCursor
      ) { group in
        newMatches.append(group)
        return newMatches.count < limit
      }
      steps -= newMatches.count
      current.indexCursor = newMatches.last.flatMap { groups.position(of: $0) }
      for group in newMatches where groups.markPending(group) {
        current.matches.append((group, nil))
      }
      if isComplete {
        current.scanPosition += 1
        current.indexCursor = nil
      }
    }
    round = current
    return current.scanPosition == current.positions.upperBound
  }

  // MARK: Notifying

  /// Continues notifying the round's groups and returns whether all of them have been notified.
  private mutating func resumeNotifying(
    _ state: ReplicatedState,
    _ steps: inout Int,
    into output: inout WatchOutput
  ) -> Bool {
    guard var current = round else { return true }
    round = nil
    while current.notifiedCount < current.matches.count, steps > 0 {
      let (groupID, matchRange) = current.matches[current.notifiedCount]
      current.notifiedCount += 1
      steps -= 1
      // Skip groups that were removed after matching, even if their ID has been reused.
      guard var group = groups.takePending(groupID) else { continue }
      let isTooLarge = matchRange == nil && current.positions.count > maxChangesPerRevision
      if isTooLarge || !charge(group, to: &current, state) {
        steps -= 6 + group.members.count
        groups.putBack(group, as: groupID)
        unsyncGroup(groupID)
        continue
      }
      let positions =
        matchRange.map { current.matchedPositions[$0] } ?? Array(current.positions)[...]
      if matchRange == nil { steps -= positions.count }
      let filteredPositions = positions.filter { group.request.matches($0, state) }
      let batch = ChangeBatch(
        positions: filteredPositions[...],
        lastRevision: current.revision,
        isShared: current.matches.count > 1
      )
      let outcome = notify(batch, to: &group, state, &steps, &output)
      groups.putBack(group, as: groupID)
      switch outcome {
      case .delivered: break
      case .needsReplay:
        // Removing a group from the index costs more than visiting it.
        steps -= 6 + group.members.count
        unsyncGroup(groupID)
      case .permissionDenied:
        steps -= 10 * group.members.count
        cancelUnauthorized(group, &output)
      }
    }
    cachedBody = CachedEventBody()
    round = current
    return current.notifiedCount == current.matches.count
  }

  /// Counts a group toward its user's share of a round, and returns whether it is within it.
  ///
  /// Later changes wait for the round, so the share shrinks as more of them wait. The other groups
  /// move to replay, which sends many revisions in one event and holds up no synced watcher.
  private func charge(_ group: WatchGroup, to round: inout Round, _ state: ReplicatedState) -> Bool
  {
    guard watchCountsByUser.count > 1 else { return true }
    let waitingCount = Int(state.keyspace.changes.nextPosition - round.positions.upperBound)
    let waitingRounds = waitingCount / round.positions.count
    // Moving a group to replay costs about as much as notifying it eight times, so it pays off only
    // if more rounds than that are waiting.
    guard waitingRounds > 8, let user = watchers[group.members[0].slot]?.user else { return true }
    let count = round.notifiedCountsByUser[user, default: 0]
    round.notifiedCountsByUser[user] = count + 1
    return count * waitingRounds < 32 * matchLimit
  }

  private enum Outcome {
    case delivered
    /// History replay must deliver the event, because it is too large or the client is reading too
    /// slowly.
    case needsReplay
    case permissionDenied
  }

  private mutating func notify(
    _ batch: ChangeBatch,
    to group: inout WatchGroup,
    _ state: ReplicatedState,
    _ steps: inout Int,
    _ output: inout WatchOutput
  ) -> Outcome {
    guard let first = batch.positions.first else { return .delivered }
    let changes = state.keyspace.changes
    var byteCount = 8 * group.members.count
    for position in batch.positions {
      byteCount += changes[position].eventByteCount(withPrevious: group.request.wantsPrevious)
    }
    guard byteCount <= fragmentByteCount, hasCapacity(group.connection, for: byteCount) else {
      return .needsReplay
    }
    guard canReceive(group.request.range, group.credential, state) else { return .permissionDenied }
    let oldest = changes[first].revision
    let (watches, lateMembers) = group.advance(from: oldest, through: batch.lastRevision)
    if !watches.isEmpty {
      steps -= 2 + send(batch, to: Recipients(watches, of: group), state, &output) / 512
    }
    // Members whose watches start partway through the batch receive only the later changes.
    for member in lateMembers {
      let remaining = batch.positions.drop { changes[$0].revision < member.nextRevision }
      let memberBatch = ChangeBatch(positions: remaining, lastRevision: batch.lastRevision)
      steps -=
        3 + send(memberBatch, to: Recipients([member.watch], of: group), state, &output) / 512
    }
    return .delivered
  }

  /// Cancels the watches of a group that has lost permission to read its range.
  mutating func cancelUnauthorized(_ group: WatchGroup, _ output: inout WatchOutput) {
    for member in group.members {
      let recipients = Recipients([member.watch], of: group)
      send(.cancelled(member.nextRevision.previous, compactedBelow: .zero), to: recipients, &output)
      cancel(WatcherID(connection: group.connection, watch: member.watch))
    }
  }
}

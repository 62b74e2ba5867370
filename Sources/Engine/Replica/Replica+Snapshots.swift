package import RoostBase
package import RoostRaft
package import RoostStore

/// A state to be written as a snapshot, and where in the log it stands.
package struct SnapshotToSave: Sendable {
  package let mark: SnapshotMark
  /// A copy that stays as it was while the node goes on.
  package let state: ReplicatedState
  /// Whether its file must be of use alone: for others, or since those that it could lean on are mostly of no use.
  package var isWhole = true
}

/// When this node writes snapshots, and what it keeps in memory behind them.
struct SnapshotPlan: Sendable {
  /// Bytes of entries that were applied since the newest snapshot was begun.
  var byteCount = 0
  var isSaving = false
  /// After a snapshot that could not be saved none is tried until so much more has been applied.
  var nextTry = 0
  /// The newest snapshot.
  var newest = LogIndex.zero
  /// How long the newest snapshot is, and whether it leans on none before it.
  var newestByteCount = 0
  var isNewestWhole = true
  /// The snapshot to whose file values are being left, whether memory gives them up for that, and whether the disk looks for them.
  var leavesTo: LogIndex?
  var leavesValues = false
  /// After that, how far history was moved together.
  var gatheredTo: UInt64?
  var isSearching = false
  /// After a start: the snapshots from whose files values still have to come into memory.
  var comeBackFrom: [LogIndex] = []
  /// How much memory was taken when values had last left it.
  var leftByteCount = 0
  /// As a leader: until when nothing is proposed, since memory is full.
  var restsUntil: Instant?
  /// A follower needs a newer one than there is.
  var isWanted = false
  /// When one that is wanted is tried again after it could not be saved.
  var retryAt = Instant(nanoseconds: 0)
  /// Whether the last could not be saved, and nobody has looked at the clock since.
  var hasFailed = false
  /// As a leader: the follower that had the last turn, and since when.
  var writer = NodeID.zero
  var writerSince = Instant(nanoseconds: 0)
  /// Since when nobody but this leader waits for a turn.
  var waitsAloneSince: Instant?
  /// When turns are looked at again.
  var nextReview = Instant(nanoseconds: 0)

  /// How many bytes of entries make the next snapshot due: no fewer than asked for, and in step with what a snapshot costs.
  ///
  /// A small state is written for every four times its size, and none waits for more than half its size and 256 MiB: a restart applies
  /// that log again, which takes longer than to read the keys.
  func interval(atLeast byteCount: Int) -> Int {
    max(byteCount, min(4 * newestByteCount, newestByteCount / 2 + (256 << 20)))
  }
}

/// When a snapshot from the leader is taken in again after one was of no use: this disk may have no room for it.
struct SnapshotPatience: Sendable {
  private static let shortest = Duration.milliseconds(250)
  private static let longest = Duration.seconds(8)

  private(set) var until = Instant(nanoseconds: 0)
  private var delay = Duration.zero

  var hasFailed: Bool { delay != .zero }

  /// Starts a delay that doubles with each consecutive failure.
  mutating func didFail(now: Instant) {
    delay = hasFailed ? min(delay * 2, Self.longest) : Self.shortest
    until = now.advanced(by: delay)
  }
}

/// Snapshots: written when enough has been applied, loaded when a leader sends one.
extension Replica {
  /// Asks for a snapshot of the state as it is now, if enough has been applied since the last.
  ///
  /// One that a follower needs is also asked for when nothing is applied any more: the follower may be what is missing for that.
  mutating func planSnapshot(now: Instant, into effects: inout ReplicaEffects) {
    if plan.hasFailed {
      plan.hasFailed = false
      plan.retryAt = now.advanced(by: .seconds(1))
    }
    gatherHistory(into: &effects)
    if let snapshot = plan.leavesTo, !plan.isSearching {
      plan.isSearching = true
      effects.enqueue(.findValues(SoughtValues(snapshot: snapshot, comeBack: false)))
    }
    takeValuesBack(into: &effects)
    guard !plan.isSaving, plan.leavesTo == nil, loading == nil, !isDiverged,
      isSnapshotDue && maySaveSnapshot || plan.isWanted && now >= plan.retryAt,
      applied > plan.newest || replacesNewest, let mark = consensus.mark(at: applied)
    else { return }
    let isWhole = plan.isWanted || state.fileFactor >= memory.fileFactor
    if isMemoryFull { state.prepareToLeaveValues() }
    plan.isSaving = true
    plan.isWanted = false
    plan.byteCount = 0
    plan.nextTry = 0
    effects.enqueue(.save(SnapshotToSave(mark: mark, state: state, isWhole: isWhole)))
  }

  /// Whether keys and values take more memory than they may.
  private var isMemoryFull: Bool { state.memoryByteCount > memory.byteCount }

  /// Whether a follower waits for a snapshot that can be sent, and there is one of this very state that can't.
  ///
  /// No entry may ever follow: the follower may be what is missing for that.
  private var replacesNewest: Bool {
    plan.isWanted && !plan.isNewestWhole && applied == plan.newest && applied > .zero
  }

  /// Whether enough has been applied since the last snapshot.
  ///
  /// While memory is full less is enough, since all that is written stays there until then.
  private var isSnapshotDue: Bool {
    var interval = plan.interval(atLeast: snapshotByteCount)
    if isMemoryFull {
      interval = max(min(snapshotByteCount / 4, memory.byteCount / 2), plan.newestByteCount / 4)
    }
    return plan.byteCount >= interval && plan.byteCount >= plan.nextTry
  }

  /// Moves history out of memory that values have left, some of it each turn.
  private mutating func gatherHistory(into effects: inout ReplicaEffects) {
    guard var position = plan.gatheredTo else { return }
    let isDone = state.gatherHistory(from: &position, steps: Self.gatheringSteps)
    plan.gatheredTo = isDone ? nil : position
    effects.hasFreedMemory = isDone
    if isDone { plan.leftByteCount = state.memoryByteCount }
  }

  /// Changes of history that one turn looks at: a fraction of a millisecond.
  private static let gatheringSteps = 500

  /// Whether no other member writes its snapshot now, as far as the leader knows.
  ///
  /// The turn may never come: the leader may be gone, or another's disk stand still. So nobody waits until the log is three times as
  /// long as it should be, or memory half as full again as it may be.
  private var maySaveSnapshot: Bool {
    consensus.membership.members.count == 1 || consensus.snapshotWriter == id
      || state.memoryByteCount - memory.byteCount / 2 > memory.byteCount
      || plan.byteCount >= 3 * plan.interval(atLeast: snapshotByteCount)
  }

  /// How far this node is with its next snapshot, for the leader.
  var snapshotProgress: MemberReport.Snapshot {
    plan.isSaving ? .underWay : isSnapshotDue ? .due : .notDue
  }

  /// As a leader, gives one member at a time its turn to write a snapshot.
  ///
  /// Followers come first, one after the other, and the leader once none of them waits: so there is always a majority whose disks
  /// have nothing else to do, and the leader's is the last to be busy. Whoever is not heard loses its turn.
  mutating func reviewSnapshotTurns(now: Instant) {
    guard consensus.isLeader, now >= plan.nextReview else { return }
    plan.nextReview = now.advanced(by: consensus.settings.heartbeatInterval)
    let living = consensus.reports.filter {
      $0.member.id == id || consensus.isAlive($0.member.id, now)
    }
    let busy = living.filter { $0.report?.snapshot == .underWay }.map(\.member.id)
    guard busy.isEmpty else {
      // Also if it began without a turn, as one does whose log has become too long.
      if !busy.contains(consensus.snapshotWriter) { consensus.snapshotWriter = .zero }
      return
    }
    let waiting = living.filter { $0.report?.snapshot == .due }.map(\.member.id)
    let patience = consensus.settings.electionTimeout.upperBound
    let (last, isFresh) = (plan.writer, now < plan.writerSince.advanced(by: patience))
    // It has to hear of its turn before it can begin.
    if consensus.snapshotWriter == last, waiting.contains(last), isFresh { return }
    let others = waiting.filter { $0 != id }
    plan.waitsAloneSince = others.isEmpty && !waiting.isEmpty ? plan.waitsAloneSince ?? now : nil
    consensus.snapshotWriter = .zero
    if let next = others.first(where: { $0 > last }) ?? others.first {
      (plan.writer, plan.writerSince) = (next, now)
      consensus.snapshotWriter = next
    } else if let since = plan.waitsAloneSince, now >= since.advanced(by: patience) {
      // Followers come to the same length of the log a moment later.
      consensus.snapshotWriter = id
    }
  }

  /// A snapshot that was asked for is on the disk for good.
  ///
  /// If it `isWhole`, its file is of use without others and can be sent.
  mutating func didSaveSnapshot(_ saved: SnapshotDescriptor, isWhole: Bool) {
    plan.isSaving = false
    consensus.didSaveSnapshot(saved, isWhole: isWhole)
    guard saved.mark.index >= plan.newest else { return }
    let isReplaced = saved.mark.index == plan.newest
    plan.newest = saved.mark.index
    plan.newestByteCount = Int(saved.byteCount)
    plan.isNewestWhole = isWhole
    // Places in a file that another has replaced stay what they are.
    if isReplaced { return }
    // A whole one takes the place of all files before it, and frees them once nothing is left to them.
    plan.leavesValues = isMemoryFull
    if plan.leavesValues || isWhole && state.storedByteCount > 0 {
      plan.leavesTo = saved.mark.index
    }
  }

  /// Values that the file of a snapshot has: memory need not hold them, or takes them back.
  mutating func didFind(_ found: LeftValues?, _ sought: SoughtValues) {
    plan.isSearching = false
    let snapshot = sought.snapshot
    if sought.comeBack { return didFindAgain(found, of: snapshot) }
    guard plan.leavesTo == snapshot else { return }
    if let found {
      state.leave(found.values, to: found.file, of: snapshot, all: plan.leavesValues)
    }
    guard found?.isLast ?? true else { return }
    plan.leavesTo = nil
    // Those that still have to come back may lie in another file now.
    if !plan.comeBackFrom.isEmpty { plan.comeBackFrom = filesInUse }
    if plan.leavesValues { plan.gatheredTo = 0 }
  }

  /// A snapshot could not be saved; the log stays, and it is tried again later.
  mutating func didFailToSaveSnapshot() {
    guard plan.isSaving else { return }
    plan.isSaving = false
    plan.hasFailed = true
    plan.nextTry = plan.byteCount + snapshotByteCount / 4
  }

  /// Takes note of the snapshot that a start found, and of how much log was applied behind it.
  package mutating func didStart(
    from snapshot: SnapshotDescriptor,
    isWhole: Bool,
    appliedByteCount: Int
  ) {
    plan.newest = snapshot.mark.index
    plan.newestByteCount = Int(snapshot.byteCount)
    plan.isNewestWhole = isWhole
    plan.byteCount = appliedByteCount
  }

  /// From where on the log on this node's disk is needed for members that live; nil if memory has all that they lack.
  package func neededLog(now: Instant) -> LogIndex? {
    guard let known = consensus.neededByFollowers(now),
      known.rawValue + 1 < consensus.firstIndex.rawValue
    else { return nil }
    return LogIndex(known.rawValue + 1)
  }

  /// Installs the state of a loaded snapshot and returns the state that is no longer needed.
  mutating func didLoadSnapshot(
    _ loaded: SnapshotDescriptor,
    _ state: ReplicatedState
  ) -> ReplicatedState {
    guard loading == loaded else { return state }
    precondition(loaded.mark.index > applied, "a snapshot never takes the state back")
    precondition(state.appliedIndex <= loaded.mark.index, "the state is that of the snapshot")
    loading = nil
    let old = self.state
    forgetLongEntry()
    self.state = state
    self.state.features = features
    applied = loaded.mark.index
    plan.newest = max(plan.newest, loaded.mark.index)
    plan.newestByteCount = Int(loaded.byteCount)
    plan.isNewestWhole = true
    plan.leavesTo = nil
    plan.comeBackFrom = []
    plan.gatheredTo = nil
    plan.leftByteCount = state.memoryByteCount
    plan.byteCount = 0
    didMendState()
    return old
  }
}

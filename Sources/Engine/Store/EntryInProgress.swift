package import RoostBase
import RoostWire

/// The progress of a partially applied log entry.
package struct EntryInProgress: Sendable {
  let payload: [UInt8]
  var offset = 0
  var nextPrefetchOffset = 0
  /// Running checksums of the entry's output, which don't depend on where the entry paused.
  var replyChecksum = CRC32C()
  var eventChecksum = CRC32C()
  var hasOutput = false
  let firstChange: UInt64
  let initialWrittenBytes: UInt64
  let initialUsage: UInt64
  /// The state's ``ReplicatedState/potentialFootprint`` before the entry.
  let initialFootprint: UInt64
  /// The number of cleanup steps that the entry's timers took.
  ///
  /// See ``ReplicatedState/stepsLeft``.
  var timerSteps = 0

  /// Adds the output that was appended after `start` to the checksums.
  fileprivate mutating func addToChecksums(_ output: AppliedOutput, from start: AppliedOutput.Mark)
  {
    let replies = output.replyBytes.span.extracting(droppingFirst: start.replyByteCount)
    let events = output.eventBytes.span.extracting(droppingFirst: start.eventByteCount)
    guard replies.count + events.count > 0 else { return }
    replyChecksum.update(with: replies)
    eventChecksum.update(with: events)
    hasOutput = true
  }
}

/// The state of an entry after one step of applying it.
package enum ApplyProgress: Sendable {
  case finished
  /// The entry paused between two requests, so reads may use the state.
  case paused
  /// The entry paused before or during a large transaction or range deletion.
  ///
  /// Until the next step, which starts to change keys, reads may use a copy of the state.
  case executing
}

/// A large transaction or a range deletion, which runs in steps after its request was admitted.
struct PendingOperation: Sendable {
  /// The cache that receives the reply when the operation completes.
  enum ReplyDestination: Sendable {
    case session(slot: UInt32, sequence: UInt64)
    case oneShot(OneShotKey)
  }

  var execution: Execution
  /// The range of a deletion that can't fail, or `nil` for any other operation.
  let range: KeyRange?
  /// Whether the entry may pause between steps, in which case it must pause before the first.
  let canPause: Bool
  var hasPaused = false
  var reply: [UInt8] = []
  var replyDestination: ReplyDestination?
  /// The error to return, without caching it, if the reply cache has no room for the reply.
  var shortageFailure: Failure?
  /// The audit to finish when the operation completes.
  var audit: PendingAudit?
}

/// Incremental application of log entries.
///
/// The results don't depend on where an entry pauses. The caller must not save a snapshot or
/// compare hashes while an entry is partially applied.
extension ReplicatedState {
  /// Starts applying an entry.
  ///
  /// The caller must then call ``resume(with:budget:into:)`` until the entry is finished.
  package mutating func begin(
    _ payload: [UInt8],
    at index: LogIndex,
    time timestamp: ClusterTime,
    into output: inout AppliedOutput
  ) -> EntryInProgress {
    precondition(index > appliedIndex, "entry index must be greater than the applied index")
    appliedIndex = index
    time = max(time, applyInjectedBugBeforeEntry(at: timestamp))
    let period = min(historyRetention.age, limits.historyAge)
    peakUsage.record(storageUsage, at: time, period: period)
    var entry = EntryInProgress(
      payload: payload,
      firstChange: keyspace.changes.nextPosition,
      initialWrittenBytes: keyspace.totalWrittenBytes,
      initialUsage: storageUsage,
      initialFootprint: potentialFootprint
    )
    let start = output.mark
    processTimers(into: &output)
    entry.timerSteps = limits.cleanupSteps - stepsLeft
    entry.addToChecksums(output, from: start)
    return entry
  }

  /// Continues applying an entry until it finishes or the budget is exhausted.
  ///
  /// The caller may clear `output` between calls.
  package mutating func resume(
    with entry: inout EntryInProgress,
    budget: inout WorkBudget,
    into output: inout AppliedOutput
  ) -> ApplyProgress {
    let start = output.mark
    let progress = applyRequests(of: &entry, budget: &budget, into: &output)
    entry.addToChecksums(output, from: start)
    if progress == .finished { finish(entry, budget: &budget) }
    return progress
  }

  private mutating func applyRequests(
    of entry: inout EntryInProgress,
    budget: inout WorkBudget,
    into output: inout AppliedOutput
  ) -> ApplyProgress {
    while true {
      guard resumeOperation(&budget, into: &output) else { return .executing }
      guard entry.offset < entry.payload.count else { break }
      guard !budget.isExhausted else { return .paused }
      if entry.offset >= entry.nextPrefetchOffset {
        entry.nextPrefetchOffset = prefetch(in: entry.payload, from: entry.offset)
      }
      let requestOffset = entry.offset
      guard let request = Self.nextRequest(in: entry.payload, at: &entry.offset) else {
        output.fail(.malformed)
        output.endReply()
        break
      }
      let replyStart = output.replyBytes.count
      commandWork = .unlimited
      self.requestOffset = UInt32(truncatingIfNeeded: requestOffset)
      apply(entry.payload, request, into: &output)
      output.recordIfDenied(request, replyStart: replyStart)
      budget.charge(requests: 1)
      budget.charge(bytes: request.count + output.replyBytes.count - replyStart + commandWork.spent)
    }
    applyInjectedBugAfterEntry(into: &output)
    return .finished
  }

  private mutating func finish(_ entry: EntryInProgress, budget: inout WorkBudget) {
    let oldestChange = keyspace.changes.firstPosition
    let historyBytes = keyspace.historyBytes
    if storageUsage < entry.initialUsage { peakUsage.didDrop(to: storageUsage) }
    // Compact a quarter more than the entry added, so that no sequence of entries can outrun
    // compaction. The growth includes the history that deleting the new keys will add later.
    let growth = max(potentialFootprint, entry.initialFootprint) - entry.initialFootprint
    let byteCount = applyInjectedBug(toCompaction: growth + growth / 4, since: entry.firstChange)
    compactHistory(before: entry.firstChange, atLeast: byteCount)
    if keyspace.totalWrittenBytes == entry.initialWrittenBytes { keyspace.tree.trimMemory() }
    pruneStaleTimers()
    // The leader can append many empty entries in a row. They have no requests to charge for, so
    // charge for their timers and compaction, or they would never exhaust the turn's budget.
    budget.charge(keys: 4 * entry.timerSteps)
    budget.charge(steps: Int(keyspace.changes.firstPosition - oldestChange))
    budget.charge(bytes: Int((historyBytes - keyspace.historyBytes) / 8))
    guard entry.hasOutput else { return }
    let checksums = UInt64(entry.replyChecksum.value) | UInt64(entry.eventChecksum.value) << 32
    outputHash = StateHash.mix(outputHash ^ checksums)
  }

  /// Continues the pending operation, if any, and returns whether it is complete.
  private mutating func resumeOperation(
    _ budget: inout WorkBudget,
    into output: inout AppliedOutput
  ) -> Bool {
    guard pendingOperation != nil, var current = pendingOperation.take() else { return true }
    guard current.hasPaused || !current.canPause else {
      current.hasPaused = true
      pendingOperation = current
      return false
    }
    while !advance(&current.execution, into: &current.reply) {
      budget.charge(bytes: current.execution.context.work.spent)
      current.execution.context.work = .unlimited
      if current.canPause, budget.isExhausted {
        pendingOperation = current
        return false
      }
    }
    if current.execution.failure == nil, current.range == nil {
      commandWork = .unlimited
      stepsLeft = limits.cleanupSteps
      unlock(current.execution.context.unlocks, into: &output)
      commandWork.charge(keys: 4 * max(limits.cleanupSteps - stepsLeft, 0))
      if locks.claimWaiterCount > 0 {
        offerKeys(createdFrom: current.execution.firstChange, into: &output)
      }
      budget.charge(bytes: commandWork.spent)
    }
    complete(current, into: &output)
    return true
  }

  /// Appends, caches, and audits the reply of an operation that has taken its last step.
  private mutating func complete(_ operation: PendingOperation, into output: inout AppliedOutput) {
    defer { output.endReply() }
    let start = output.replyBytes.count
    let failure = operation.execution.failure
    let reply = failure?.encoded() ?? operation.reply
    if let shortage = operation.shortageFailure,
      failure?.code == .overloaded || reply.count > StateLimits.smallReplyBytes
    {
      return output.reply(.failure(shortage))
    }
    output.replyBytes += reply
    if let destination = operation.replyDestination { cacheReply(reply.span, in: destination) }
    if let audit = operation.audit {
      let command = [audit.kind.rawValue]
      finishAudit(audit, of: command.span, replyStart: start, into: &output)
    }
  }
}

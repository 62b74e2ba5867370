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
  /// The number of keys removed by incremental range deletions.
  var deletedCount = 0
  /// The values that stopped the last step with ``ApplyProgress/blocked``.
  ///
  /// The request certainly needs the first one.
  package fileprivate(set) var corruptValues: [ValueID] = []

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
  /// The entry paused before or during a large range deletion.
  ///
  /// Until the next step, which starts to remove keys, reads may use a copy of the state.
  case deleting
  /// The entry paused before a request that needs a corrupt evicted value.
  ///
  /// Reads may use the state. The entry can resume once the value is repaired.
  case blocked
}

/// An incremental deletion of every key in a range, which costs one step per key.
struct RangeDeletion: Sendable {
  /// The cache that receives the reply when the deletion completes.
  enum ReplyDestination: Sendable {
    case session(slot: UInt32, sequence: UInt64)
    case oneShot(OneShotKey)
  }

  let range: KeyRange
  /// The key at which the deletion resumes.
  var nextKey: [UInt8]
  var count = 0
  /// Whether the entry must pause before the first key is removed.
  var needsPause: Bool
  var replyDestination: ReplyDestination?
}

/// Incremental application of log entries.
///
/// The results don't depend on where an entry pauses. The caller must not save a snapshot or
/// compare hashes while an entry is partially applied.
extension ReplicatedState {
  /// The maximum number of keys to delete per batch.
  private static let deletionBatchSize = 256

  /// Starts an incremental deletion, which pauses the entry if it takes more than one batch.
  mutating func beginDeletion(of range: KeyRange) {
    let count = keyspace.tree.liveCount(from: range.start.span, to: range.end)
    let needsPause = count >= Self.deletionBatchSize
    deletion = RangeDeletion(range: range, nextKey: range.start, needsPause: needsPause)
  }

  /// Returns whether a range deletion is exempt from the per-command key limit.
  ///
  /// The limit still applies if the deletion returns previous values or needs per-key fencing
  /// checks.
  func isUnbounded(_ delete: DeleteRange) -> Bool {
    delete.limit == nil && !delete.wantsPrevious && delete.fence == nil
      && locks.bindings.count == 0
  }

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
    var entry = EntryInProgress(
      payload: payload,
      firstChange: keyspace.changes.nextPosition,
      initialWrittenBytes: keyspace.totalWrittenBytes
    )
    let start = output.mark
    processTimers(into: &output)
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
    entry.corruptValues = []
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
      guard resumeDeletion(&entry, &budget, into: &output) else { return .deleting }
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
      if keyspace.evictedValues.isEmpty {
        apply(entry.payload, request, into: &output)
      } else if !applyIfValuesAreIntact(request, of: &entry, into: &output) {
        entry.offset = requestOffset
        return .blocked
      }
      budget.charge(requests: 1)
      budget.charge(bytes: request.count + output.replyBytes.count - replyStart + commandWork.spent)
    }
    applyInjectedBugAfterEntry(into: &output)
    return .finished
  }

  /// Applies a request, or changes nothing and returns `false` if it needs a corrupt value.
  private mutating func applyIfValuesAreIntact(
    _ request: Range<Int>,
    of entry: inout EntryInProgress,
    into output: inout AppliedOutput
  ) -> Bool {
    let entryCache = keyspace.evictedValues.cache
    defer { keyspace.evictedValues.cache = entryCache }
    let corruptValues = cacheValues(readBy: entry.payload.span.extracting(request))
    guard corruptValues.isEmpty else {
      entry.corruptValues = corruptValues
      return false
    }
    apply(entry.payload, request, into: &output)
    precondition(
      keyspace.evictedValues.cache == nil || keyspace.evictedValues.corruptValues.isEmpty,
      "request read an evicted value that wasn't verified first"
    )
    return true
  }

  private mutating func finish(_ entry: EntryInProgress, budget: inout WorkBudget) {
    let oldestChange = keyspace.changes.firstPosition
    // Compact more changes than the entry added, so that history can shrink regardless of entry
    // size. Changes from large range deletions are left for later entries to compact.
    let changeCount = Int(keyspace.changes.nextPosition - entry.firstChange)
    let cappedCount = changeCount - max(entry.deletedCount - limits.operations, 0)
    let writtenBytes = Int(keyspace.totalWrittenBytes &- entry.initialWrittenBytes)
    compactHistory(
      before: entry.firstChange,
      steps: max(limits.cleanupSteps, cappedCount + cappedCount / 4 + 1),
      byteCount: max(Self.minCompactionBytes, writtenBytes + writtenBytes / 4)
    )
    if writtenBytes == 0 { keyspace.tree.trimMemory() }
    pruneStaleTimers()
    budget.charge(steps: Int(keyspace.changes.firstPosition - oldestChange))
    guard entry.hasOutput else { return }
    let checksums = UInt64(entry.replyChecksum.value) | UInt64(entry.eventChecksum.value) << 32
    outputHash = StateHash.mix(outputHash ^ checksums)
  }

  /// Continues the pending range deletion, if any, and returns whether it is complete.
  private mutating func resumeDeletion(
    _ entry: inout EntryInProgress,
    _ budget: inout WorkBudget,
    into output: inout AppliedOutput
  ) -> Bool {
    while var current = deletion.take() {
      guard !current.needsPause, current.count == 0 || !budget.isExhausted else {
        current.needsPause = false
        deletion = current
        return false
      }
      var records: [KeyRecord] = []
      keyspace.tree.visit(from: current.nextKey.span, to: current.range.end, liveOnly: true) {
        record in
        guard records.count < Self.deletionBatchSize else { return false }
        if !record.isTombstone { records.append(record) }
        return true
      }
      for record in records {
        record.withKey { key in _ = keyspace.remove(key) }
        if record.lease != 0 { removeLeaseIfImplicit(record.lease) }
      }
      current.count += records.count
      // Deleting a key takes a lookup, a tombstone, and a change log entry.
      budget.charge(keys: 4 * records.count + 1)
      guard records.count < Self.deletionBatchSize, let destination = current.replyDestination
      else {
        current.nextKey = (records.last?.key ?? current.nextKey) + [0]
        deletion = current
        continue
      }
      entry.deletedCount += current.count
      let start = output.replyBytes.count
      let revision = Revision(visibleRevision)
      output.reply(.deleted(DeleteReply(revision: revision, count: UInt64(current.count))))
      keyspace.commit()
      cacheReply(output.replyBytes.span.extracting(droppingFirst: start), in: destination)
      output.endReply()
    }
    return true
  }
}

package import RoostBase
import RoostWire

/// The progress of a partially applied log entry.
package struct EntryInProgress: Sendable {
  let payload: [UInt8]
  var offset = 0
  var nextPrefetchOffset = 0
  let replyStart: Int
  let eventStart: Int
  let firstChange: UInt64
  let initialWrittenBytes: UInt64
  /// The number of keys removed by incremental range deletions.
  var deletedCount = 0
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
  var replyDestination: ReplyDestination?
}

/// Incremental application of log entries.
///
/// The caller must not expose the state to readers while an entry is partially applied.
extension ReplicatedState {
  /// The maximum number of keys to delete per batch.
  private static let deletionBatchSize = 256

  /// Returns whether the entry deletes so many keys that applying it in one call would stall the
  /// event loop.
  package func isLongRunning(_ payload: [UInt8]) -> Bool {
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      guard let commandStart = Self.deleteRangeOffset(in: payload, request) else { continue }
      var input = payload.span.extracting((commandStart + 1)..<request.upperBound)
      guard let delete = try? DeleteRange(decoding: &input), input.isEmpty, isUnbounded(delete)
      else {
        continue
      }
      let count = keyspace.tree.liveCount(from: delete.range.start.span, to: delete.range.end)
      if count > limits.operations { return true }
    }
    return false
  }

  /// Returns the command's offset in `payload` if the request is a range deletion, or `nil`
  /// otherwise.
  private static func deleteRangeOffset(in payload: [UInt8], _ request: Range<Int>) -> Int? {
    guard let relativeOffset = Request.commandOffset(in: payload.span.extracting(request)) else {
      return nil
    }
    let commandStart = request.lowerBound + relativeOffset
    return payload[commandStart] == 3 ? commandStart : nil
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
  /// The caller must then call ``resume(with:steps:into:)`` until it returns `true`.
  package mutating func begin(
    _ payload: [UInt8],
    at index: LogIndex,
    time timestamp: ClusterTime,
    into output: inout AppliedOutput
  ) -> EntryInProgress {
    precondition(index > appliedIndex, "entry index must be greater than the applied index")
    appliedIndex = index
    time = max(time, applyInjectedBugBeforeEntry(at: timestamp))
    let entry = EntryInProgress(
      payload: payload,
      replyStart: output.replyBytes.count,
      eventStart: output.eventBytes.count,
      firstChange: keyspace.changes.nextPosition,
      initialWrittenBytes: keyspace.totalWrittenBytes
    )
    processTimers(into: &output)
    return entry
  }

  /// Continues applying an entry and returns whether it is fully applied.
  ///
  /// Only a large range deletion can pause the entry, after removing roughly `steps` keys.
  package mutating func resume(
    with entry: inout EntryInProgress,
    steps: Int,
    into output: inout AppliedOutput
  ) -> Bool {
    var stepsLeft = steps
    while true {
      guard resumeDeletion(&entry, &stepsLeft, into: &output) else { return false }
      guard entry.offset < entry.payload.count else { break }
      if entry.offset >= entry.nextPrefetchOffset {
        entry.nextPrefetchOffset = prefetch(in: entry.payload, from: entry.offset)
      }
      guard let request = Self.nextRequest(in: entry.payload, at: &entry.offset) else {
        output.fail(.malformed)
        output.endReply()
        break
      }
      apply(entry.payload, request, into: &output)
    }
    applyInjectedBugAfterEntry(into: &output)
    finish(entry, into: output)
    return true
  }

  private mutating func finish(_ entry: EntryInProgress, into output: AppliedOutput) {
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
    updateOutputHash(output, repliesFrom: entry.replyStart, eventsFrom: entry.eventStart)
  }

  /// Continues the pending range deletion, if any, and returns whether it is complete.
  private mutating func resumeDeletion(
    _ entry: inout EntryInProgress,
    _ stepsLeft: inout Int,
    into output: inout AppliedOutput
  ) -> Bool {
    while var current = deletion.take() {
      guard stepsLeft > 0 else {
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
      stepsLeft -= max(records.count, 1)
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

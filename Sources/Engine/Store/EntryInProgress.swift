package import RoostBase
import RoostWire

/// An entry while it is applied.
package struct EntryInProgress: Sendable {
  let payload: [UInt8]
  var offset = 0
  var nextPrefetchOffset = 0
  let replyStart: Int
  let eventStart: Int
  let firstChange: UInt64
  let bytesBefore: UInt64
  /// Keys that went with whole ranges.
  var deletedCount = 0
}

/// A deletion of all keys of a range, however many: it takes as many steps as they are.
struct RangeDeletion: Sendable {
  /// What keeps the reply once there is one.
  enum ReplyDestination: Sendable {
    case session(slot: UInt32, sequence: UInt64)
    case once(OneShotKey)
  }

  let range: KeyRange
  /// The first key that may be left.
  var next: [UInt8]
  var count = 0
  var replyDestination: ReplyDestination?
}

/// Applying an entry in one go, or in several.
///
/// Whoever holds the state must not show it to anybody before the entry is done.
extension ReplicatedState {
  /// Keys that a deletion takes in one go.
  private static let deletionBatchSize = 256

  /// Whether an entry deletes so much that to apply it in one go would hold up everything else.
  package func isLongRunning(_ payload: [UInt8]) -> Bool {
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      guard let command = Self.deleteRangeOffset(in: payload, request) else { continue }
      var input = payload.span.extracting((command + 1)..<request.upperBound)
      guard let delete = try? DeleteRange(decoding: &input), input.isEmpty, isUnbounded(delete)
      else {
        continue
      }
      let count = keyspace.map.liveCount(from: delete.range.start.span, to: delete.range.end)
      if count > limits.operations { return true }
    }
    return false
  }

  /// Where the command begins, if the request seems to delete a range.
  private static func deleteRangeOffset(in payload: [UInt8], _ request: Range<Int>) -> Int? {
    guard let place = Request.commandOffset(in: payload.span.extracting(request)) else {
      return nil
    }
    let command = request.lowerBound + place
    return payload[command] == 3 ? command : nil
  }

  /// Whether a deletion takes all keys of its range, whatever their number.
  ///
  /// One that also wants to know what was there, or has to ask for each key whether it may, keeps the limit of other commands.
  func isUnbounded(_ delete: DeleteRange) -> Bool {
    delete.limit == nil && !delete.wantsPrevious && delete.fence == nil
      && locks.bindings.count == 0
  }

  /// Begins to apply an entry; ``resume(with:steps:into:)`` has to follow until it is done.
  package mutating func begin(
    _ payload: [UInt8],
    at index: LogIndex,
    time stamp: ClusterTime,
    into output: inout AppliedOutput
  ) -> EntryInProgress {
    precondition(index > appliedIndex, "entries are applied in order, once")
    appliedIndex = index
    time = max(time, applyInjectedBugBeforeEntry(at: stamp))
    let entry = EntryInProgress(
      payload: payload,
      replyStart: output.replyBytes.count,
      eventStart: output.eventBytes.count,
      firstChange: keyspace.changes.next,
      bytesBefore: keyspace.totalWrittenBytes
    )
    processTimers(into: &output)
    return entry
  }

  /// Goes on with an entry; answers whether it is applied.
  ///
  /// It stops within a deletion of many keys alone, after about so many of them.
  package mutating func resume(
    with entry: inout EntryInProgress,
    steps: Int,
    into output: inout AppliedOutput
  ) -> Bool {
    var stepsLeft = steps
    while true {
      guard finishDeletion(&entry, &stepsLeft, into: &output) else { return false }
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
    // More than was made: history shrinks however large the entries are. What went with a range is forgotten in steps.
    let made = Int(keyspace.changes.next - entry.firstChange)
    let counted = made - max(entry.deletedCount - limits.operations, 0)
    let madeBytes = Int(keyspace.totalWrittenBytes &- entry.bytesBefore)
    compactHistory(
      before: entry.firstChange,
      steps: max(limits.cleanupSteps, counted + counted / 4 + 1),
      byteCount: max(Self.minCompactionBytes, madeBytes + madeBytes / 4)
    )
    if madeBytes == 0 { keyspace.map.trimMemory() }
    pruneStaleTimers()
    updateTranscript(output, repliesFrom: entry.replyStart, eventsFrom: entry.eventStart)
  }

  /// Removes more keys of a range whose deletion has begun; answers whether none is left.
  private mutating func finishDeletion(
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
      keyspace.map.visit(from: current.next.span, to: current.range.end, liveOnly: true) { record in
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
      guard records.count < Self.deletionBatchSize, let memory = current.replyDestination else {
        current.next = (records.last?.key ?? current.next) + [0]
        deletion = current
        continue
      }
      entry.deletedCount += current.count
      let start = output.replyBytes.count
      let revision = Revision(visibleRevision)
      output.reply(.deleted(Deleted(revision: revision, count: UInt64(current.count))))
      keyspace.commit()
      cacheReply(output.replyBytes.span.extracting(droppingFirst: start), in: memory)
      output.endReply()
    }
    return true
  }
}

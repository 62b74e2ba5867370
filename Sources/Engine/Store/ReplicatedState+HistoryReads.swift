import RoostBase
import RoostWire

/// Queries that read the change log one part at a time.
///
/// A client resumes a query by passing an offset. It is relative to the first change that the query
/// covers and is clamped to the log, so any value is safe.
extension ReplicatedState {
  /// The work that one query may spend on reading the change log to derive a range's past key count
  /// from its current one.
  static var maxCountWork: Int { 1 << 19 }
  /// The size at which a page of changes ends.
  private static var changePageByteCount: Int { 256 << 10 }

  /// Appends a page of the changes that a watch reports for its start revision.
  func readChanges(
    of watch: WatchRequest,
    offset: UInt64,
    _ work: inout WorkBudget,
    into output: inout [UInt8]
  ) throws(Failure) {
    let revision = watch.start
    guard revision > keyspace.oldestRevision else {
      throw Failure(.compacted, detail: keyspace.minWatchableRevision)
    }
    guard revision <= keyspace.revision else {
      throw Failure(.futureRevision, detail: keyspace.revision)
    }
    let changes = keyspace.changes
    let first = changes.position(ofRevision: revision)
    let end = changes.position(ofRevision: revision.next)
    var position = first + min(offset, end - first)
    let start = output.count
    Reply.inspection(.changes(nextOffset: 0, [])).encode(into: &output)
    var count: UInt32 = 0
    let pageEnd = min(end, position + UInt64(limits.scanKeys))
    while position < pageEnd, output.count - start < Self.changePageByteCount {
      work.charge(keys: 1)
      if watch.matches(position, self) {
        changes[position].encode(
          withPrevious: watch.wantsPrevious,
          into: &output
        )
        count += 1
      }
      position += 1
    }
    let nextOffset = position < end ? position - first : 0
    ReplyWriter.finishChanges(at: start, nextOffset: nextOffset, count: count, in: &output)
  }

  /// Appends one term of a range's key count at a past revision, or a page of a scan.
  ///
  /// The past count is the current count minus the net number of keys created since. That can take
  /// several queries, whose results (the terms) the client adds up. Each term subtracts the growth
  /// over one part of the change log. The last one also adds the current count, so the sum is right
  /// even if keys are written between the queries.
  func countKeys(
    _ query: RangeQuery,
    offset: UInt64,
    _ work: inout WorkBudget,
    into output: inout [UInt8]
  ) throws(Failure) {
    let changes = keyspace.changes
    let range = query.range
    let view = try view(of: query, usesHolds: true)
    let first = view.firstHiddenChange ?? changes.position(ofRevision: view.revision.next)
    let changeCount = changes.nextPosition - first
    let liveCount = keyspace.tree.liveCount(from: range.start.span, to: range.end)
    let isScanCheaper = liveCount * WorkBudget.keyCost <= Int(changeCount) * ChangeLog.skipCost
    guard query.countOnly, query.filter == nil, !view.needsNoScan(for: query),
      offset > 0 || !isScanCheaper
    else { return readPage(query, view, &work, into: &output) }
    var countWork = WorkBudget(limit: Self.maxCountWork)
    let start = first + min(offset, changeCount)
    let (growth, next) = changes.keyCountChange(
      from: range.start,
      to: range.end,
      since: start,
      &countWork
    )
    work.charge(bytes: countWork.spent)
    let isLast = next == changes.nextPosition
    let term = Int64((isLast ? liveCount : 0) - growth)
    Reply.inspection(.keyCount(nextOffset: isLast ? 0 : next - first, term: term))
      .encode(into: &output)
  }
}

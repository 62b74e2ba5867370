import RoostBase

/// The in-memory suffix of the Raft log.
///
/// The amortized cost of appends, lookups, truncation, and compaction is independent of the log's
/// length.
struct Log: Sendable {
  /// The position immediately before the first in-memory entry.
  private(set) var base: LogPosition
  private(set) var baseTime: ClusterTime
  /// The storage for the entries.
  ///
  /// Compaction releases entries immediately but leaves their slots in place. The empty slots are
  /// removed once they make up more than half of the array.
  private var slots: [Slot] = []
  private var droppedCount = 0

  /// An entry and the cumulative size of all entries up to and including it.
  private struct Slot: Hashable, Sendable {
    var entry: LogEntry?
    var endOffset: UInt64
  }

  init(base: LogPosition, time: ClusterTime) {
    self.base = base
    baseTime = time
  }

  var firstIndex: LogIndex { base.index.next }
  var lastIndex: LogIndex { LogIndex(base.index.rawValue + UInt64(count)) }
  var count: Int { slots.count - droppedCount }
  var last: LogPosition { LogPosition(term: lastTerm, index: lastIndex) }
  var lastTerm: Term { slots.last?.entry?.term ?? base.term }
  var lastTime: ClusterTime { slots.last?.entry?.time ?? baseTime }

  /// Returns the entry at `index`, or `nil` if it isn't in memory.
  func entry(at index: LogIndex) -> LogEntry? {
    guard index > base.index, index <= lastIndex else { return nil }
    return slots[slot(of: index)].entry
  }

  /// Returns the term at `index`, or `nil` if `index` is outside `base.index...lastIndex`.
  func term(at index: LogIndex) -> Term? {
    index == base.index ? base.term : entry(at: index)?.term
  }

  func contains(_ position: LogPosition) -> Bool { term(at: position.index) == position.term }

  /// Returns up to `byteLimit` bytes of entries starting at `first`, and their total size.
  ///
  /// The first entry is included even if it exceeds the limit.
  func entries(from first: LogIndex, byteLimit: Int) -> (entries: [LogEntry], byteCount: Int) {
    guard first >= firstIndex, first <= lastIndex else { return ([], 0) }
    let start = slot(of: first)
    let maxOffset = startOffset(of: start) + UInt64(max(byteLimit, 0))
    let limit = min(slots.count, start + Message.entryLimit)
    var end = start + 1
    while end < limit, slots[end].endOffset <= maxOffset { end += 1 }
    let byteCount = Int(slots[end - 1].endOffset - startOffset(of: start))
    return (slots[start..<end].compactMap(\.entry), byteCount)
  }

  /// Returns the total size of the entries after `index`.
  func byteCount(after index: LogIndex) -> Int {
    guard index < lastIndex, let last = slots.last else { return 0 }
    return Int(last.endOffset - startOffset(of: slot(of: max(index, base.index).next)))
  }

  /// The total size of the in-memory entries.
  var totalByteCount: Int { byteCount(after: base.index) }

  /// Returns the lowest index that is followed by at most `byteCount` bytes of entries.
  func index(before byteCount: Int) -> LogIndex {
    guard let last = slots.last, count > 0, totalByteCount > byteCount else { return base.index }
    // Binary search over the cumulative sizes.
    let start = last.endOffset - UInt64(max(byteCount, 0))
    var low = droppedCount
    var high = slots.count - 1
    while low < high {
      let middle = low + (high - low) / 2
      if slots[middle].endOffset < start { low = middle + 1 } else { high = middle }
    }
    return LogIndex(base.index.rawValue + UInt64(low - droppedCount) + 1)
  }

  mutating func append(_ entry: LogEntry) {
    precondition(
      entry.index == lastIndex.next,
      "expected index \(lastIndex.next), got \(entry.index)"
    )
    precondition(entry.term >= lastTerm, "entry term \(entry.term) is below last term \(lastTerm)")
    let end = slots.last?.endOffset ?? 0
    slots.append(Slot(entry: entry, endOffset: end + UInt64(entry.byteCount)))
  }

  /// Removes the entries at and after `index`.
  mutating func truncate(from index: LogIndex) {
    precondition(index > base.index, "cannot truncate from compacted index \(index)")
    guard index <= lastIndex else { return }
    slots.removeSubrange(slot(of: index)...)
  }

  /// Removes the entries up to and including `index`.
  mutating func compact(through index: LogIndex) {
    guard let entry = entry(at: index) else { return }
    let end = slot(of: index) + 1
    for position in droppedCount..<end { slots[position].entry = nil }
    droppedCount = end
    base = LogPosition(term: entry.term, index: index)
    baseTime = entry.time
    if droppedCount * 2 > slots.count {
      slots.removeSubrange(0..<droppedCount)
      droppedCount = 0
    }
  }

  /// Returns the last position at or before `index` whose term is at most `maxTerm`.
  ///
  /// Uses binary search, since terms never decrease within a log.
  func lastPosition(atOrBefore index: LogIndex, maxTerm: Term) -> LogPosition {
    var low = base.index.rawValue
    var high = max(min(index, lastIndex), base.index).rawValue
    while low < high {
      let middle = high - (high - low) / 2
      if let middleTerm = self.term(at: LogIndex(middle)), middleTerm <= maxTerm {
        low = middle
      } else {
        high = middle - 1
      }
    }
    let matchIndex = LogIndex(low)
    return LogPosition(term: self.term(at: matchIndex) ?? base.term, index: matchIndex)
  }

  private func slot(of index: LogIndex) -> Int {
    Int(index.rawValue - base.index.rawValue) - 1 + droppedCount
  }

  private func startOffset(of slot: Int) -> UInt64 {
    if slot > 0 { return slots[slot - 1].endOffset }
    guard let first = slots.first, let entry = first.entry else { return 0 }
    return first.endOffset - UInt64(entry.byteCount)
  }
}

extension Log: Hashable {
  /// Compares the base and entries, ignoring compacted slots.
  static func == (left: Log, right: Log) -> Bool {
    guard left.base == right.base, left.baseTime == right.baseTime, left.count == right.count else {
      return false
    }
    for (leftSlot, rightSlot) in zip(left.liveSlots, right.liveSlots)
    where leftSlot.entry != rightSlot.entry { return false }
    return true
  }

  func hash(into hasher: inout Hasher) {
    hasher.combine(base)
    hasher.combine(baseTime)
    for slot in liveSlots { hasher.combine(slot.entry) }
  }

  private var liveSlots: ArraySlice<Slot> { slots[droppedCount...] }
}

import RoostBase
import RoostWire

/// A pass over the change log that finds the changes of all lagging watchers at once.
///
/// Each change is looked up in an index of the watchers' ranges, and its position is recorded for
/// those that match. Replay then jumps from one recorded position to the next. The scan delivers
/// nothing and no watcher waits for it, so it affects only the cost of catching up.
///
/// A watcher that joins behind the cursor is covered by the next pass, which starts when the
/// current one reaches the end of the log.
struct HistoryScan: Sendable {
  /// The number of recorded positions that each watcher may always have.
  private static let guaranteedMatchCount = 16
  private static let maxMatchesPerWatcher = 4096
  /// The total number of recorded positions above which watchers get only their guaranteed share.
  private static let maxMatchCount = 1 << 20

  /// The result of the scan so far for one watcher.
  struct Lookahead {
    /// The only positions before ``end`` whose keys are in the watcher's range.
    fileprivate var matches: ArraySlice<UInt64> = []
    fileprivate var end: UInt64 = 0

    /// Returns the first position at or after `position` that may match.
    mutating func nextCandidate(from position: UInt64) -> UInt64 {
      guard position < end else { return position }
      matches = matches.drop { $0 < position }
      return min(matches.first ?? end, end)
    }
  }

  private struct Entry: Sendable {
    let range: KeyRange
    /// The first pass that covers the watcher.
    let pass: Int
    /// The lowest position that may still be recorded.
    var nextPosition: UInt64
    var matches: ArraySlice<UInt64> = []
    /// The first match that there was no room for, at which the watcher left the index.
    var overflowPosition: UInt64?
  }

  /// The watchers, keyed by slot.
  private var entries: [Int: Entry] = [:]
  private var index = RangeIndex()
  private var matchCount = 0
  private var pass = 0
  /// The position of the change that is looked up next.
  private var cursor: UInt64 = 0
  /// The last watcher visited for the change at ``cursor``, if that change has many matches.
  private var indexCursor: RangeIndex.Position?
  private var previousPassEnd: UInt64 = 0
  /// The start of the next pass, or `nil` if no watcher needs one.
  private var nextPassStart: UInt64?

  /// Adds a watcher that replays from `position`, and returns `false` if it is already present.
  @discardableResult
  mutating func add(_ slot: Int, range: KeyRange, from position: UInt64) -> Bool {
    guard entries[slot] == nil else { return false }
    if entries.isEmpty {
      self = HistoryScan()
      cursor = position
    }
    let isCovered = position > cursor || position == cursor && indexCursor == nil
    if !isCovered { nextPassStart = min(nextPassStart ?? position, position) }
    entries[slot] = Entry(range: range, pass: isCovered ? pass : pass + 1, nextPosition: position)
    index.insert(range, id: slot)
    return true
  }

  /// Removes a watcher, and returns whether it was present.
  @discardableResult
  mutating func remove(_ slot: Int) -> Bool {
    guard !entries.isEmpty, let entry = entries.removeValue(forKey: slot) else { return false }
    matchCount -= entry.matches.count
    if entry.overflowPosition == nil { index.remove(entry.range, id: slot) }
    return true
  }

  func lookahead(of slot: Int) -> Lookahead {
    guard let entry = entries[slot], entry.pass <= pass else { return Lookahead() }
    let end = entry.pass == pass ? cursor : max(cursor, previousPassEnd)
    return Lookahead(matches: entry.matches, end: entry.overflowPosition ?? end)
  }

  /// Discards the matches that a watcher has replayed, which are those before `position`.
  mutating func didReplay(_ slot: Int, upTo position: UInt64) {
    guard var entry = entries[slot] else { return }
    guard position < entry.overflowPosition ?? .max else {
      remove(slot)
      return
    }
    let remaining = entry.matches.drop { $0 < position }
    matchCount -= entry.matches.count - remaining.count
    entry.matches = remaining.isEmpty ? [] : remaining
    entry.nextPosition = max(entry.nextPosition, position)
    entries[slot] = entry
  }

  /// Continues the scan for about `steps` steps, if enough watchers share it.
  mutating func advance(on changes: ChangeLog, steps: Int, minWatcherCount: Int) {
    var steps = steps
    while steps > 0, index.count >= minWatcherCount {
      // Replay cancels the watchers that needed the discarded changes.
      if cursor < changes.firstPosition {
        cursor = changes.firstPosition
        indexCursor = nil
      }
      if cursor < changes.nextPosition {
        lookUp(changes.key(at: cursor), &steps)
        continue
      }
      guard let start = nextPassStart.take() else { return }
      previousPassEnd = cursor
      cursor = start
      indexCursor = nil
      pass += 1
    }
  }

  /// Records the change at the cursor for as many of its watchers as `steps` allows.
  private mutating func lookUp(_ key: [UInt8], _ steps: inout Int) {
    var slots: [Int] = []
    let limit = steps
    let isComplete = index.forEach(containing: key, after: indexCursor) { slot in
      slots.append(slot)
      return slots.count < limit
    }
    steps -= 1 + slots.count
    for slot in slots {
      guard var entry = entries.removeValue(forKey: slot) else { continue }
      if entry.pass <= pass, cursor >= entry.nextPosition { record(&entry, slot, &steps) }
      entries[slot] = entry
      indexCursor = RangeIndex.Position(start: entry.range.start, id: slot)
    }
    if isComplete {
      cursor += 1
      indexCursor = nil
    }
  }

  private mutating func record(_ entry: inout Entry, _ slot: Int, _ steps: inout Int) {
    let hasRoom = matchCount < Self.maxMatchCount
    guard entry.matches.count < (hasRoom ? Self.maxMatchesPerWatcher : Self.guaranteedMatchCount)
    else {
      entry.overflowPosition = cursor
      index.remove(entry.range, id: slot)
      steps -= 6
      return
    }
    entry.matches.append(cursor)
    entry.nextPosition = cursor + 1
    matchCount += 1
  }
}

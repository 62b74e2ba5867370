import RoostBase
import RoostWire

/// Remembers where the search for an available key may resume, for queues with many claimed keys.
///
/// A queue is the set of keys directly under a prefix. A claim locks the first key in the queue
/// that is available, meaning that no lock with the key's name is in use.
///
/// This is a cache that snapshots omit, so it may change the cost of a search but not its result.
/// A key becomes available only by being created, which the change log shows, or unlocked.
struct ClaimCursors: Sendable {
  /// A position in a queue, before which only ``gaps`` can be available.
  struct Cursor: Sendable {
    var position: [UInt8]
    /// The earlier keys that have been created or unlocked, in order.
    var gaps: [[UInt8]] = []

    fileprivate mutating func addGap(_ key: [UInt8]) {
      guard key.lexicographicallyPrecedes(position) else { return }
      gaps.insert(key, at: gaps.partitionPoint { $0.lexicographicallyPrecedes(key) })
      if gaps.count > maxGapCount { position = gaps.removeLast() }
    }
  }

  /// The number of keys that a search must pass for a cursor to be worth keeping.
  static let minSkippedCount = 4
  private static let maxCursorCount = 256
  private static let maxGapCount = 32
  /// The number of new changes beyond which searching again is cheaper than reading them.
  private static let maxChangeCount: UInt64 = 4096

  /// The cursors, keyed by their queues' prefixes.
  private var cursors: [[UInt8]: Cursor] = [:]
  /// The position of the first change that the cursors don't reflect.
  private var nextChange: UInt64 = 0

  /// Removes a queue's cursor and returns it, or returns one at the start of the queue.
  mutating func take(for prefix: [UInt8], after changes: borrowing ChangeLog) -> Cursor {
    if nextChange < changes.firstPosition || nextChange + Self.maxChangeCount < changes.nextPosition
    {
      cursors = [:]
    }
    while !cursors.isEmpty, nextChange < changes.nextPosition {
      let record = changes[nextChange].record
      if !record.isTombstone, record.version == 1,
        record.keyByteCount <= CommandLimits.lockNameByteCount
      {
        addGap(record.key)
      }
      nextChange += 1
    }
    nextChange = changes.nextPosition
    return cursors.removeValue(forKey: prefix) ?? Cursor(position: prefix + [0])
  }

  mutating func store(_ cursor: Cursor, for prefix: [UInt8]) {
    // Any victim will do, because no result depends on it.
    if cursors.count == Self.maxCursorCount { cursors.remove(at: cursors.startIndex) }
    cursors[prefix] = cursor
  }

  mutating func didRemoveLock(named name: [UInt8], in keyspace: borrowing MVCCStore) {
    if !cursors.isEmpty, keyspace.find(name.span) != nil { addGap(name) }
  }

  private mutating func addGap(_ key: [UInt8]) {
    guard let slash = key.lastIndex(of: UInt8(ascii: "/")), slash < key.count - 1 else { return }
    cursors[Array(key[...slash])]?.addGap(key)
  }
}

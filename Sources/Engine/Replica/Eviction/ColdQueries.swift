package import RoostBase
package import RoostStore

/// A request to scan a snapshot file for values to evict or reload.
package struct ValueScanRequest: Equatable, Sendable {
  package let snapshot: LogIndex
  /// Whether to reload the values into memory instead of evicting them.
  package let isReload: Bool
}

/// A batch of values found by scanning a snapshot file.
package struct ValueScanResult: Sendable {
  let values: ScannedValues
  let file: ValueFile
  /// Whether this is the final batch.
  let isLast: Bool

  package init(values: ScannedValues, file: ValueFile, isLast: Bool) {
    self.values = values
    self.file = file
    self.isLast = isLast
  }
}

/// A background read of evicted values that a query or log entry needs.
package struct ValueRead: Sendable {
  /// The ID of the waiting query, or 0 if the next log entry is waiting.
  let query: UInt64
  /// The member that asked for the values, or `nil` if a local query or entry is waiting.
  var member: NodeID?
  package let values: MissingValues
}

/// Queries that are waiting for evicted values to be read from disk.
///
/// Each query is retried independently when its read completes.
struct ColdQueries: Sendable {
  /// The index of the last entry that had to wait for evicted values.
  private(set) var lastBlockedIndex = LogIndex.zero
  /// Whether the entry at `lastBlockedIndex` is still waiting, in which case no entries can be
  /// applied.
  private(set) var isEntryBlocked = false
  private var pendingQueries: [UInt64: DeferredQuery] = [:]
  private var lastID: UInt64 = 0
  private var readyIDs: [UInt64] = []

  var isEmpty: Bool { pendingQueries.isEmpty }

  mutating func add(_ query: DeferredQuery) -> UInt64 {
    lastID += 1
    pendingQueries[lastID] = query
    return lastID
  }

  /// Blocks an entry until the values that it needs have been prefetched.
  ///
  /// Any values that are still missing afterward are read synchronously.
  mutating func blockEntry(_ entry: LogIndex, _ values: MissingValues) -> ValueRead {
    lastBlockedIndex = entry
    isEntryBlocked = true
    return ValueRead(query: 0, values: values)
  }

  mutating func didRead(_ query: UInt64) {
    if query == 0 { isEntryBlocked = false } else { readyIDs.append(query) }
  }

  /// Removes and returns all pending queries in arrival order.
  mutating func takeAll() -> [DeferredQuery] {
    defer { pendingQueries = [:] }
    return pendingQueries.keys.sorted().compactMap { pendingQueries[$0] }
  }

  mutating func takeReady() -> [DeferredQuery] {
    guard !readyIDs.isEmpty else { return [] }
    defer { readyIDs = [] }
    return readyIDs.compactMap { pendingQueries.removeValue(forKey: $0) }
  }
}

import RoostBase
import RoostClientCore
import RoostStore
import RoostWire

/// A client's watch and its delivery progress.
struct RecordedWatch {
  let client: Int
  let generation: Int
  let request: WatchRequest
  /// The highest revision that had been observed when the watch was requested.
  let knownRevision: Revision
  /// Whether the watch began in an earlier cluster, in which case it must fail.
  var predatesRestore = false
  /// Whether a node has confirmed the watch.
  var isStarted = false
  /// The index in the change record at which to search for the next expected change.
  var nextIndex = 0
  var isFinished = false
  /// Whether the client has told the application that the watch is stale.
  var isInterrupted = false

  func matches(_ change: WatchEvent.Change) -> Bool {
    guard request.range.contains(change.entry.key) else { return false }
    return change.isRemoval ? !request.excludesDeletes : !request.excludesPuts
  }

  /// Records the watch's start revision, returning a violation if it is incorrect.
  mutating func didStart(at revision: Revision, in record: ChangeRecord) -> String? {
    isStarted = true
    nextIndex = record.firstIndex(atOrAfter: revision)
    if request.start == .zero, revision <= knownRevision {
      return "started at revision \(revision), but revision \(knownRevision) was already observed"
    }
    if request.start != .zero, revision != request.start {
      return "started at revision \(revision), expected \(request.start)"
    }
    return nil
  }

  /// Records changes that were delivered to the watch, returning any violation.
  ///
  /// If `end` isn't `nil`, the watch must now have received every matching change through that
  /// revision.
  ///
  /// The changes must be exactly the next matching changes in the record, in order.
  mutating func didReceive(
    _ receivedChanges: [WatchEvent.Change],
    through end: Revision?,
    in record: ChangeRecord
  ) -> String? {
    guard !predatesRestore else { return "continued after a restore" }
    let changes = record.changes
    for change in receivedChanges {
      while nextIndex < changes.count, !matches(changes[nextIndex]) { nextIndex += 1 }
      guard nextIndex < changes.count, changes[nextIndex].matches(change) else {
        let expected = nextIndex < changes.count ? changes[nextIndex].traceDescription : "nothing"
        return "received \(change.traceDescription), expected \(expected)"
      }
      nextIndex += 1
    }
    guard let end else { return nil }
    while nextIndex < changes.count, changes[nextIndex].entry.modified <= end {
      guard !matches(changes[nextIndex]) else {
        return "reached revision \(end) without receiving \(changes[nextIndex].traceDescription)"
      }
      nextIndex += 1
    }
    return nil
  }
}

extension SimulatedCluster {
  /// Records a watch that a client is about to request, and returns its index in ``watches``.
  func addWatch(_ request: WatchRequest, of client: Int, generation: Int = 0) -> Int {
    let known = highestObservedRevision
    watches.append(
      RecordedWatch(client: client, generation: generation, request: request, knownRevision: known)
    )
    return watches.count - 1
  }

  /// Returns whether a live client's watch hasn't started yet or has undelivered changes.
  func isLagging(_ watch: RecordedWatch) -> Bool {
    isLagging(watch, amongFirst: checker.record.changes.count)
  }

  /// Returns whether a watch is lagging if only the oldest `changeCount` changes are considered.
  func isLagging(_ watch: RecordedWatch, amongFirst changeCount: Int) -> Bool {
    let isAlive =
      watch.client >= clients.count || clients[watch.client].generation == watch.generation
    guard !watch.isFinished, isAlive else { return false }
    return !watch.isStarted
      || checker.record.changes[..<changeCount].dropFirst(watch.nextIndex).contains(
        where: watch.matches
      )
  }
}

extension WatchRequest {
  /// Whether this request resumes an earlier watch, based on the attempt count in its ID.
  var isResumed: Bool { watch & 0xFF_FFFF > 1 }
}

extension ChangeRecord {
  /// Returns the index of the first change at or after `revision`.
  func firstIndex(atOrAfter revision: Revision) -> Int {
    changes.partitionPoint { $0.entry.modified < revision }
  }
}

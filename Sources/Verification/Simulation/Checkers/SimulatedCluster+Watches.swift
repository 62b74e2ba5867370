import RoostBase
import RoostClientCore
import RoostStore
import RoostWire

/// One watch of a client, and how far it has been told.
struct RecordedWatch {
  let client: Int
  let generation: Int
  let request: WatchRequest
  /// The newest revision that anybody had heard of when it was asked for.
  let known: Revision
  /// Whether a node has begun it.
  var isStarted = false
  /// The place in the record of changes of what it must be told next, or later.
  var place = 0
  var isFinished = false

  func wants(_ change: WatchEvent.Change) -> Bool {
    guard request.range.contains(change.entry.key) else { return false }
    return change.isRemoval ? !request.withoutRemovals : !request.withoutPuts
  }

  /// Takes in from where it is told; answers what is wrong about that.
  mutating func didStart(at revision: Revision, in record: ChangeRecord) -> String? {
    isStarted = true
    place = record.place(of: revision)
    if request.start == .zero, revision <= known {
      return "begins at \(revision), and \(known) was known"
    }
    if request.start != .zero, revision != request.start {
      return "was wanted from \(request.start) and begins at \(revision)"
    }
    return nil
  }

  /// Takes in what it is told, and that this is everything up to a revision; answers what is wrong about it.
  ///
  /// It must be what comes next, all of it, and nothing else.
  mutating func didReceive(
    _ told: [WatchEvent.Change],
    through end: Revision?,
    in record: ChangeRecord
  ) -> String? {
    let changes = record.changes
    for change in told {
      while place < changes.count, !wants(changes[place]) { place += 1 }
      guard place < changes.count, changes[place].matches(change) else {
        let expected = place < changes.count ? changes[place].traceDescription : "nothing"
        return "is told of a \(change.traceDescription) instead of \(expected)"
      }
      place += 1
    }
    guard let end else { return nil }
    while place < changes.count, changes[place].entry.modified <= end {
      guard !wants(changes[place]) else {
        return "is at \(end) without a \(changes[place].traceDescription)"
      }
      place += 1
    }
    return nil
  }
}

extension SimulatedCluster {
  /// Whether a watch whose client lives has something to be told.
  func isBehind(_ watch: RecordedWatch) -> Bool {
    let isAlive =
      watch.client >= clients.count || clients[watch.client].generation == watch.generation
    guard !watch.isFinished, isAlive else { return false }
    return !watch.isStarted || checker.record.changes[watch.place...].contains { watch.wants($0) }
  }
}

extension WatchRequest {
  /// Whether the client's machine has asked for the same watch before, as its number tells.
  var isResumed: Bool { watch & 0xFF_FFFF > 1 }
}

extension ChangeRecord {
  /// The place of the first change at that revision or later.
  func place(of revision: Revision) -> Int {
    var (low, high) = (0, changes.count)
    while low < high {
      let middle = (low + high) / 2
      if changes[middle].entry.modified < revision { low = middle + 1 } else { high = middle }
    }
    return low
  }
}

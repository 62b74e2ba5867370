import RoostJournal
import RoostReplica
import RoostStore

/// Looks for the values in a snapshot's file, one piece at a time, beside everything else.
struct ScanValuesJob: DiskWork {
  let request: ValueScanRequest
  private var walk: SnapshotFileIterator
  private var finder: ValueFinder
  private var found: FoundValues?

  init(for request: ValueScanRequest, _ walk: SnapshotFileIterator, shortest: Int) {
    self.request = request
    self.walk = walk
    finder = ValueFinder(shortest: shortest, withValues: request.isReload)
  }

  var takesLong: Bool { true }

  /// Whether nothing more will be found.
  private(set) var isFinished = false

  /// The file, for whoever leaves values to it.
  var content: SnapshotFilePayload? { walk.content }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    // Pieces that can't be read, or make no sense, only mean that values stay in memory.
    guard let piece = walk.nextPiece(from: files), let values = try? finder.add(piece) else {
      isFinished = true
      return nil
    }
    found = values
    isFinished = finder.isOver
    return nil
  }

  /// What the last piece held; nil if there was none.
  mutating func takeFound() -> FoundValues? { found.take() }
}

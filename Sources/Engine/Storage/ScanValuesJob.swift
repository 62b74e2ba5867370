import RoostJournal
import RoostReplica
import RoostStore

/// A background job that locates the values in a snapshot file, one chunk per submission.
struct ScanValuesJob: DiskWork {
  let request: ValueScanRequest
  private var iterator: SnapshotFileIterator
  private var finder: ValueScanner
  private var scannedValues: ScannedValues?

  init(
    for request: ValueScanRequest,
    _ iterator: SnapshotFileIterator,
    minValueSize: Int,
    includesHistory: Bool
  ) {
    self.request = request
    self.iterator = iterator
    finder = ValueScanner(
      minSize: minValueSize,
      withValues: request.isReload,
      includesHistory: includesHistory
    )
  }

  var isLongRunning: Bool { true }

  /// Whether the scan has reached the last value or failed.
  private(set) var isFinished = false

  /// The snapshot file from which evicted values can be read.
  var payload: SnapshotFilePayload? { iterator.payload }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    // Errors aren't fatal here, because the remaining values just stay in memory.
    guard let chunk = iterator.nextChunk(from: files), let values = try? finder.add(chunk) else {
      isFinished = true
      return nil
    }
    scannedValues = values
    isFinished = finder.isFinished
    return nil
  }

  /// Removes and returns the values from the last chunk, or `nil` if no chunk was read.
  mutating func takeValues() -> ScannedValues? { scannedValues.take() }
}

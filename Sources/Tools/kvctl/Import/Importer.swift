import RoostClient

/// A pipeline that reads the next batches of an import while earlier ones are being committed.
///
/// After a failure, it sends nothing more but waits for the batches in flight, so that the outcome
/// of every line is known.
struct Importer {
  /// A batch that wasn't stored, or whose outcome is unknown.
  struct FailedBatch {
    let lines: ClosedRange<Int>
    let error: any Error

    var isOutcomeUnknown: Bool { (error as? RoostError)?.mayHaveHappened ?? true }
  }

  // With Swift 6.3, a task closure that built this as a tuple returned garbage in release builds.
  private struct Completion: Sendable {
    let batch: ImportBatch
    let result: Result<ImportBatch.Counts, any Error>

    init(storing batch: ImportBatch, in cluster: ClusterClient, expectsNewKeys: Bool) async {
      self.batch = batch
      do {
        result = .success(try await batch.store(in: cluster, expectsNewKeys: expectsNewKeys))
      } catch {
        result = .failure(error)
      }
    }
  }

  private static let maxBatchesInFlight = 8

  private(set) var counts = ImportBatch.Counts()
  /// The failed batches in input order.
  private(set) var failures: [FailedBatch] = []
  /// The error that ended the input early, if any.
  private(set) var inputError: (any Error)?
  private(set) var lastSentLine = 0

  private let cluster: ClusterClient
  private var progress: ProgressMeter
  private var inFlightCount = 0
  private var inFlightChecksums: Set<UInt32> = []
  /// Whether the most recently completed batch had only new keys.
  private var expectsNewKeys = true

  init(into cluster: ClusterClient, total: Int?) {
    self.cluster = cluster
    progress = ProgressMeter(keyCount: total)
  }

  var elapsed: Duration { progress.elapsed }

  mutating func run(_ reader: ImportReader) async {
    await withTaskGroup(of: Completion.self) { group in
      var batch = ImportBatch(firstLine: 1)
      do {
        while failures.isEmpty, let (key, value) = try reader.next() {
          if !batch.hasCapacity(forByteCount: key.count + value.count) {
            await send(&batch, in: &group)
          }
          batch.add(key, value, line: reader.lineNumber)
          if batch.isFull { await send(&batch, in: &group) }
        }
      } catch {
        inputError = error
      }
      if !batch.entries.isEmpty { await send(&batch, in: &group) }
      while let completion = await group.next() { finish(completion) }
    }
    failures.sort { $0.lines.lowerBound < $1.lines.lowerBound }
    progress.clear()
  }

  /// Starts storing a batch once the pipeline has room for it, and replaces it with an empty one.
  private mutating func send(
    _ batch: inout ImportBatch,
    in group: inout TaskGroup<Completion>
  ) async {
    let full = batch
    batch = ImportBatch(firstLine: full.lines.upperBound + 1)
    // A retry can reorder requests, so a batch waits for earlier ones that have the same key.
    while inFlightCount == Self.maxBatchesInFlight
      || !inFlightChecksums.isDisjoint(with: full.keyChecksums)
    {
      guard let completion = await group.next() else { break }
      finish(completion)
    }
    guard failures.isEmpty else { return }
    inFlightCount += 1
    inFlightChecksums.formUnion(full.keyChecksums)
    lastSentLine = full.lines.upperBound
    group.addTask { [cluster, expectsNewKeys] in
      await Completion(storing: full, in: cluster, expectsNewKeys: expectsNewKeys)
    }
  }

  private mutating func finish(_ completion: Completion) {
    inFlightCount -= 1
    inFlightChecksums.subtract(completion.batch.keyChecksums)
    switch completion.result {
    case .success(let added):
      counts.new += added.new
      counts.changed += added.changed
      counts.unchanged += added.unchanged
      expectsNewKeys = added.new == added.total
      progress.add(added.total)
    case .failure(let error):
      failures.append(FailedBatch(lines: completion.batch.lines, error: error))
    }
  }
}

import RoostBase
import RoostRaft

/// A queue of appended changes that haven't been submitted to the disk yet.
///
/// Records are encoded into a contiguous staging buffer as they are appended, so each entry is
/// copied twice on its way to the disk and isn't retained. The metadata needed for group headers is
/// stored separately, with one item per run of entries.
struct PendingWrites {
  private enum Item {
    case hardState(HardState)
    case entries(Run)
    /// A truncate or reset record and its encoded size.
    case record(LogRecord, byteCount: Int)
    /// The end of a ticket's changes, and the commit index after those changes.
    case ticket(UInt64, committed: LogIndex)
  }

  /// Consecutive entries with the same term.
  struct Run {
    var first: LogIndex
    let term: Term
    var count: Int
    var byteCount: Int

    var next: LogIndex { LogIndex(first.rawValue + UInt64(count)) }
  }

  /// The records for one group, whose bytes remain staged until `remove(_:)` is called.
  struct Batch {
    fileprivate(set) var bytes: Range<Int>
    fileprivate(set) var recordCount = 0
    fileprivate(set) var ticket: UInt64?

    var byteCount: Int { bytes.count }
  }

  private static let initialCapacity = 1 << 16
  /// The capacity above which an empty staging buffer is replaced with a small one.
  private static let maxIdleCapacity = 16 << 20
  /// The number of consumed elements that `items` can accumulate while the queue isn't empty.
  private static let compactionThreshold = 1 << 10

  private var items: [Item] = []
  private var firstItem = 0
  private var staging: DiskBuffer
  /// The start of the pending records, which occupy `head..<tail` in the staging buffer.
  private var head = 0
  private var tail = 0

  init() {
    staging = DiskBuffer(capacity: Self.initialCapacity)
    staging.reset(byteCount: staging.capacity)
  }

  var isEmpty: Bool { firstItem == items.count }

  /// The size of the first pending record, or 0 if there is none.
  var firstRecordByteCount: Int { head == tail ? 0 : recordByteCount(at: head) }

  private func recordByteCount(at offset: Int) -> Int {
    LogRecord.overhead + Int(staging.littleEndian(UInt32.self, at: offset + 1))
  }

  // MARK: Enqueuing

  mutating func add(_ hardState: HardState) { items.append(.hardState(hardState)) }

  mutating func add(ticket: UInt64, committed: LogIndex) {
    items.append(.ticket(ticket, committed: committed))
  }

  mutating func add(_ record: LogRecord) {
    if case .entry(let entry) = record { return add([entry]) }
    let bytes = record.encoded()
    ensureCapacity(for: bytes.count)
    staging.put(bytes.span, at: tail)
    tail += bytes.count
    items.append(.record(record, byteCount: bytes.count))
  }

  /// Encodes entries directly into the staging buffer and queues them as runs.
  ///
  /// Working in bulk keeps the cost of encoding a thousand small entries below that of the disk
  /// write.
  mutating func add(_ entries: [LogEntry]) {
    guard !entries.isEmpty else { return }
    var run = takeLastRun()
    let entries = entries.span
    for offset in entries.indices {
      let byteCount = encode(entries[offset])
      let term = entries[offset].term
      let index = entries[offset].index
      if let currentRun = run, currentRun.term == term, currentRun.next == index {
        run?.count += 1
        run?.byteCount += byteCount
      } else {
        if let run { items.append(.entries(run)) }
        run = Run(first: index, term: term, count: 1, byteCount: byteCount)
      }
    }
    if let run { items.append(.entries(run)) }
  }

  /// Removes and returns the last pending item if it is a run, so that the caller can extend it.
  private mutating func takeLastRun() -> Run? {
    guard firstItem < items.count, case .entries(let run)? = items.last else { return nil }
    items.removeLast()
    return run
  }

  /// Appends an entry record to the staging buffer and returns its size.
  private mutating func encode(_ entry: borrowing LogEntry) -> Int {
    let payloadByteCount = entry.payload.count
    let byteCount = LogRecord.overhead + LogEntry.overhead + payloadByteCount
    ensureCapacity(for: byteCount)
    staging.put(littleEndian: LogRecord.entryKind, at: tail)
    staging.put(littleEndian: UInt32(LogEntry.overhead + payloadByteCount), at: tail + 1)
    staging.put(littleEndian: entry.term.rawValue, at: tail + 5)
    staging.put(littleEndian: entry.index.rawValue, at: tail + 13)
    staging.put(littleEndian: entry.time.rawValue, at: tail + 21)
    staging.put(littleEndian: entry.kind.rawValue, at: tail + 29)
    staging.put(littleEndian: UInt32(payloadByteCount), at: tail + 30)
    staging.put(entry.payload.span, at: tail + LogRecord.overhead + LogEntry.overhead)
    tail += byteCount
    return byteCount
  }

  private mutating func ensureCapacity(for byteCount: Int) {
    guard byteCount > staging.capacity - tail else { return }
    let pendingByteCount = tail - head
    let newBuffer = DiskBuffer(capacity: max(staging.capacity, 2 * (pendingByteCount + byteCount)))
    newBuffer.reset(byteCount: newBuffer.capacity)
    staging.withSpan { newBuffer.put($0.extracting(head..<tail), at: 0) }
    staging = newBuffer
    head = 0
    tail = pendingByteCount
  }

  // MARK: Dequeuing

  /// Dequeues a batch with up to `byteLimit` bytes of records, updating `summary` and `terms`.
  ///
  /// To guarantee progress, `byteLimit` must be at least the size of the first record.
  mutating func takeBatch(
    byteLimit: Int,
    summary: inout DurableSummary,
    terms: inout LogTerms
  ) -> Batch {
    var batch = Batch(bytes: head..<head)
    loop: while firstItem < items.count {
      switch items[firstItem] {
      case .hardState(let hardState): summary.hardState = hardState
      case .ticket(let ticket, let committed):
        assertInvariant(committed <= terms.last.index, "commit hint must not exceed the last index")
        batch.ticket = ticket
        summary.commitHint = max(summary.commitHint, committed)
      case .record(let record, let byteCount):
        guard batch.byteCount + byteCount <= byteLimit else { break loop }
        batch.addRecords(1, byteCount)
        terms.apply(record)
      case .entries(let run):
        let prefix = longestPrefix(of: run, at: batch.bytes.upperBound, byteLimit - batch.byteCount)
        if prefix.count > 0 {
          batch.addRecords(prefix.count, prefix.byteCount)
          terms.append(prefix)
        }
        guard prefix.count == run.count else {
          let remainder = Run(
            first: prefix.next,
            term: run.term,
            count: run.count - prefix.count,
            byteCount: run.byteCount - prefix.byteCount
          )
          items[firstItem] = .entries(remainder)
          break loop
        }
      }
      firstItem += 1
    }
    summary.last = terms.last
    summary.clearCorruptionIfRepaired()
    return batch
  }

  /// Returns the longest prefix of `run` that fits in `byteLimit` bytes.
  private func longestPrefix(of run: Run, at offset: Int, _ byteLimit: Int) -> Run {
    if run.byteCount <= byteLimit { return run }
    var prefix = Run(first: run.first, term: run.term, count: 0, byteCount: 0)
    while true {
      let byteCount = recordByteCount(at: offset + prefix.byteCount)
      guard prefix.byteCount + byteCount <= byteLimit else { return prefix }
      prefix.count += 1
      prefix.byteCount += byteCount
    }
  }

  /// Calls `body` with the batch's encoded records.
  func withRecords(of batch: Batch, _ body: (borrowing Span<UInt8>) -> Void) {
    staging.withSpan { body($0.extracting(batch.bytes)) }
  }

  /// Releases the staged bytes of a batch that has been submitted.
  mutating func remove(_ batch: Batch) {
    head = batch.bytes.upperBound
    if head == tail {
      head = 0
      tail = 0
      if staging.capacity > Self.maxIdleCapacity {
        staging = DiskBuffer(capacity: Self.initialCapacity)
        staging.reset(byteCount: staging.capacity)
      }
    }
    guard isEmpty || firstItem > Self.compactionThreshold else { return }
    items.removeFirst(firstItem)
    firstItem = 0
  }
}

extension PendingWrites.Batch {
  fileprivate mutating func addRecords(_ count: Int, _ byteCount: Int) {
    recordCount += count
    bytes = bytes.lowerBound..<bytes.upperBound + byteCount
  }
}

extension LogTerms {
  mutating func apply(_ record: LogRecord) {
    switch record {
    case .entry(let entry): append(entry.position)
    case .truncate(let index): truncate(from: index)
    case .reset(let offset): reset(after: offset)
    }
  }

  mutating func append(_ run: PendingWrites.Run) {
    append(LogPosition(term: run.term, index: run.first))
    extend(through: LogIndex(run.next.rawValue - 1))
  }
}

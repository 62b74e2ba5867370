// RoostJournal: crash-safe storage for a node's log, vote, and snapshots.
//
// This module defines the on-disk formats, write ordering, and recovery rules. It makes no system
// calls: all I/O goes through the `Disk` protocol, which has real and simulated implementations.
//
// `Raft` interprets log entries, and the state machine interprets snapshots. `Node` provides the
// system calls and threads, and terminates the process after a failed write.

package import RoostBase
package import RoostRaft

/// A write-ahead log that stores a node's entries, term, and vote on a ``Disk``.
///
/// On each iteration of the event loop (a *turn*), the caller submits its changes in one call to
/// ``append(ticket:hardState:restartAfter:truncateFrom:entries:committed:)`` and labels them with
/// an increasing number, the *ticket*. ``poll()`` reports the ticket once the changes are durable.
/// Changes appended while the disk is busy are batched into the next write, which provides group
/// commit without a timer.
///
/// The log consists of preallocated files called *segments*, in which no sector is written twice.
/// A new segment is either zero-filled or recycled from an old segment, whose stale groups are
/// distinguishable from new ones. Each write is one *group* of *records*. See ``SegmentHeader``,
/// ``GroupHeader``, ``Sector``, and ``LogRecord`` for the format, and ``Recovery`` for how it is
/// read. The next segment is prepared in the background, so writes never wait for it on a healthy
/// disk.
///
/// Recovery can tell damage to a group from a torn write only if a later group records that it was
/// durable. An idle log therefore ends with a *confirmation*: a group that changes nothing.
///
/// A journal must be used from a single thread and makes progress only when called. It fails
/// permanently on the first write error.
package final class Journal {
  package let identity: JournalIdentity
  package let settings: JournalSettings
  let disk: any Disk

  /// The summary as of the last write submitted to the disk.
  var summary: DurableSummary
  var terms: LogTerms
  var active: ActiveSegment
  var spare: Spare = .none
  /// Whether the next segment is unavailable because the disk ran out of space.
  var isDiskFull = false
  var space = SpaceAccount()
  /// Whether the log is waiting for repair after losing entries to a missing or corrupt file.
  ///
  /// Until the replacement entries are durable, no segment or snapshot is deleted or recycled,
  /// because any of those files may hold the only copy of some data.
  private(set) var isRepairing: Bool
  /// The end of the log when the journal was opened.
  let lastPositionAtStart: LogPosition
  /// The number of the newest segment whose header is durable.
  ///
  /// All writes to earlier segments have completed.
  var durableSegment: UInt64
  /// The segment numbers from the `last-segment-*` marker files, in ascending order.
  var markers: [UInt64]
  /// The live segments, from the oldest to the active one.
  var segments: [SegmentStart]
  /// Full segments that are mostly padding and are waiting to be repacked.
  var repackQueue: [RepackCandidate] = []
  var repackingSegment: UInt64?
  /// Old segments retained for reuse.
  var recycledSegments: [SegmentStart] = []
  /// The first index that other members still need, or `nil` if none are catching up.
  var firstNeededIndex: LogIndex?
  var logCursors: [LogCursor] = []
  var snapshots = SnapshotInventory()
  var scrubber = Scrubber()
  var pendingWrites = PendingWrites()
  private let inFlightLimit: Int
  private var inFlight: [Group] = []
  private var freeBuffers: [DiskBuffer] = []
  private var nextGroup: UInt64
  var durableThrough: UInt64
  private var tail: Tail
  var backgroundJobs = BackgroundJobs()
  /// The events that the next poll returns.
  var events: [JournalEvent] = []
  package internal(set) var failure: DiskError?

  /// The segment currently being written.
  struct ActiveSegment {
    let number: UInt64
    var byteCount: Int
    /// The file offset of the next group.
    var offset: Int
    var blockSize: Int
    /// Whether the segment header must be written along with the next group.
    var needsHeader: Bool
    /// The file's origin if it was recycled, or `nil` if it was zero-filled.
    var reuse: SegmentHeader.ReuseInfo?
    /// The total size of the segment's records.
    var recordByteCount = 0
    lazy var fileName = FileName.segment(number)

    var remainingCapacity: Int { byteCount - offset }
  }

  /// A segment and the point in the log at which it starts.
  struct SegmentStart: Equatable {
    let number: UInt64
    /// The log's last index when this segment was started.
    ///
    /// The value is `LogIndex(.max)` if reads must never start in this segment.
    let previousIndex: LogIndex
    /// The file's original segment number, or `nil` if the file must be zero-filled before reuse.
    let originalNumber: UInt64?
    /// The size of the file, or 0 if it is unknown.
    var byteCount = 0

    var withoutReuse: SegmentStart {
      SegmentStart(
        number: number,
        previousIndex: previousIndex,
        originalNumber: nil,
        byteCount: byteCount
      )
    }
  }

  /// A preallocated segment that hasn't been written to.
  struct SpareSegment: Equatable {
    let number: UInt64
    let byteCount: Int
    /// The origin recorded in the file's placeholder header, or `nil` if it has none.
    var reuse: SegmentHeader.ReuseInfo?
  }

  /// The state of the preallocated segment that follows the active one.
  enum Spare: Equatable {
    case none
    case preparing(UInt64)
    case ready(SpareSegment)
    /// There is no space for the segment, and any partial file has been removed.
    case outOfSpace
  }

  /// Whether the last group still needs a confirmation.
  private enum Tail {
    case confirmed
    case unconfirmed
    /// The group is unconfirmed, and there has been no other write since the given time.
    case idle(since: Instant)
  }

  /// An in-flight log write.
  private struct Group {
    let number: UInt64
    /// The number of the destination segment.
    let segment: UInt64
    let buffer: DiskBuffer
    /// The latest ticket whose changes are all durable once this group is durable.
    let ticket: UInt64?
    /// Whether the log needs no repair once this group is durable.
    let isLogComplete: Bool
    var isDurable = false
  }

  init(disk: any Disk, settings: JournalSettings, start: StartupState) {
    self.disk = disk
    self.settings = settings
    inFlightLimit = settings.inFlightLimit ?? disk.maxConcurrentWrites
    identity = start.identity
    summary = start.summary
    isRepairing = start.summary.lastPositionBeforeCorruption != .start
    terms = start.terms
    active = start.active
    segments = start.segments
    markers = start.markers
    durableSegment = start.active.number
    lastPositionAtStart = start.summary.last
    repackQueue = start.repackQueue
    snapshots.newest = start.snapshot
    snapshots.files = start.snapshotFiles
    nextGroup = start.nextGroup
    durableThrough = start.nextGroup - 1
    tail = start.needsConfirmation ? .unconfirmed : .confirmed
  }

  /// The initial state produced by recovery.
  struct StartupState {
    var identity: JournalIdentity
    var summary: DurableSummary
    var terms: LogTerms
    var active: ActiveSegment
    var segments: [SegmentStart]
    var markers: [UInt64]
    var repackQueue: [RepackCandidate]
    var nextGroup: UInt64
    var needsConfirmation: Bool
    var snapshot: StoredSnapshot?
    var snapshotFiles: Set<LogIndex>
  }

  /// Whether no log writes are pending or in flight.
  package var isIdle: Bool { inFlight.isEmpty && pendingWrites.isEmpty }

  /// Whether the journal is healthy and has space for its next segment.
  package var admitsWrites: Bool { failure == nil && !isDiskFull }

  /// Starts persisting a turn's changes, applying them in parameter order.
  ///
  /// - Parameters:
  ///   - ticket: A strictly increasing value that ``poll()`` reports once the changes are durable.
  ///   - hardState: The new term and vote, if they changed.
  ///   - restartAfter: The position of the newest snapshot, if the log must restart after it.
  ///   - truncateFrom: The first index to remove.
  ///   - entries: The entries to append, which must be contiguous with the log.
  ///   - committed: The highest index known to be committed in the resulting log.
  package func append(
    ticket: UInt64,
    hardState: HardState? = nil,
    restartAfter: LogPosition? = nil,
    truncateFrom: LogIndex? = nil,
    entries: [LogEntry] = [],
    committed: LogIndex = .zero
  ) {
    guard failure == nil else { return }
    if let hardState { pendingWrites.add(hardState) }
    if let restartAfter { pendingWrites.add(.reset(after: restartAfter)) }
    if let truncateFrom { pendingWrites.add(.truncate(from: truncateFrom)) }
    if !entries.isEmpty { space.refusedByteCount = nil }
    pendingWrites.add(entries)
    pendingWrites.add(ticket: ticket, committed: committed)
    startWrites()
  }

  /// Processes disk completions, starts pending writes, and returns the events since the last poll.
  ///
  /// A disk error leaves the on-disk state unknown, so the process must exit without retrying.
  package func poll() throws(DiskError) -> [JournalEvent] {
    for completion in disk.takeCompletions() {
      if let group = BackgroundJobs.group(of: completion.id) {
        didWrite(group, completion.error)
      } else {
        didCompleteJob(completion)
      }
    }
    if space.isStale { measureSpace() }
    if failure == nil {
      advanceFileRepairs()
      startWrites()
    }
    if let failure { throw failure }
    if !scrubber.findings.isEmpty { events += scrubber.takeFindings() }
    guard !events.isEmpty else { return [] }
    defer { events = [] }
    return events
  }

  private func didWrite(_ number: UInt64, _ error: DiskError?) {
    if let error { failure = failure ?? error }
    guard failure == nil, let index = inFlight.firstIndex(where: { $0.number == number })
    else { return }
    inFlight[index].isDurable = true
    while let group = inFlight.first, group.isDurable {
      inFlight.removeFirst()
      assertInvariant(group.number == durableThrough + 1, "groups must be acknowledged in order")
      durableThrough = group.number
      freeBuffers.append(group.buffer)
      if let ticket = group.ticket { events.append(.persisted(ticket: ticket)) }
      durableSegment = group.segment
      scrubber.lastGroups[group.segment] = group.number
      markLastSegment()
      if isRepairing, group.isLogComplete { finishRepair() }
    }
  }

  /// Releases the files that were retained while the log was incomplete.
  func finishRepair() {
    isRepairing = false
    retireSegments(through: snapshots.newest?.header.metadata.position ?? .start)
    removeFiles(takeUnneededSnapshots())
    removeFiles(takeExcessRecycledSegments())
  }
}

// MARK: Writing

extension Journal {
  /// The time for which the log must be idle before its last group is confirmed.
  private static let confirmationDelay = Duration.seconds(1)

  /// Appends a confirmation if the log has been idle for long enough.
  ///
  /// Call this method at least ten times per second. A full segment gets no confirmation.
  package func confirmLastWrite(now: Instant) {
    guard failure == nil, isIdle else { return }
    switch tail {
    case .confirmed: break
    case .unconfirmed: tail = .idle(since: now)
    case .idle(let start):
      guard now >= start.advanced(by: Self.confirmationDelay),
        GroupHeader.recordCapacity(of: active.remainingCapacity) >= 0
      else { return }
      // Repeating the term and vote produces a group without records.
      pendingWrites.add(summary.hardState)
      startWrites()
      tail = .confirmed
    }
  }

  /// Starts pending writes, up to the in-flight limit.
  func startWrites() {
    while inFlight.count < inFlightLimit, !pendingWrites.isEmpty {
      guard ensureCapacity() else { break }
      let previousSummary = summary
      let batch = pendingWrites.takeBatch(
        byteLimit: min(
          max(settings.groupByteLimit, pendingWrites.firstRecordByteCount),
          GroupHeader.recordCapacity(of: active.remainingCapacity)
        ),
        summary: &summary,
        terms: &terms
      )
      write(batch, segmentSummary: previousSummary)
      pendingWrites.remove(batch)
    }
    if failure == nil {
      prepareSpare()
      repackNextSegment()
    }
  }

  /// Switches to the spare segment if needed, and returns whether the first pending record fits.
  private func ensureCapacity() -> Bool {
    let fits =
      pendingWrites.firstRecordByteCount <= GroupHeader.recordCapacity(of: active.remainingCapacity)
    if fits, scrubber.segmentToAbandon != active.number { return true }
    guard case .ready(let next) = spare else { return fits }
    precondition(next.number > active.number, "a segment must not be written twice")
    let number = next.number
    let reuse = next.reuse
    spare = .none
    if settings.isSparse(active.recordByteCount, in: active.byteCount) {
      repackQueue.append(RepackCandidate(number: active.number, lastGroup: nextGroup - 1))
    }
    segments.append(
      SegmentStart(
        number: number,
        previousIndex: summary.last.index,
        originalNumber: reuse?.originalNumber ?? number,
        byteCount: next.byteCount
      )
    )
    active = ActiveSegment(
      number: number,
      byteCount: next.byteCount,
      offset: SegmentHeader.areaByteCount,
      blockSize: settings.blockSize,
      needsHeader: true,
      reuse: reuse
    )
    precondition(
      pendingWrites.firstRecordByteCount
        <= GroupHeader.recordCapacity(of: active.remainingCapacity),
      "log entry exceeds the segment capacity"
    )
    return true
  }

  private func write(_ batch: PendingWrites.Batch, segmentSummary: DurableSummary) {
    let header = GroupHeader(
      number: nextGroup,
      durableThrough: durableThrough,
      recordByteCount: batch.byteCount,
      recordCount: batch.recordCount,
      summary: summary
    )
    precondition(header.byteCount <= active.remainingCapacity, "group must fit in its segment")
    assertInvariant(failure == nil, "nothing may be written after a disk error")
    let headerByteCount = active.needsHeader ? SegmentHeader.areaByteCount : 0
    let byteCount = (header.byteCount + active.blockSize - 1) / active.blockSize * active.blockSize
    let buffer = takeBuffer(byteCount: headerByteCount + byteCount)
    if active.needsHeader {
      let segment = segmentHeader(summary: segmentSummary)
      buffer.put(segment.areaBytes.span, at: 0)
    }
    var writer = GroupWriter(
      buffer: buffer,
      start: headerByteCount,
      segmentOffset: active.offset,
      salt: SegmentSalt(identity, segment: active.reuse?.originalNumber ?? active.number)
    )
    pendingWrites.withRecords(of: batch) { writer.write(header, records: $0) }
    inFlight.append(
      Group(
        number: nextGroup,
        segment: active.number,
        buffer: buffer,
        ticket: batch.ticket,
        isLogComplete: summary.lastPositionBeforeCorruption == .start
      )
    )
    let id = BackgroundJobs.id(ofGroup: nextGroup)
    let file = active.fileName
    let offset = active.offset - headerByteCount
    nextGroup += 1
    tail = .unconfirmed
    active.offset += byteCount
    active.recordByteCount += batch.byteCount
    active.needsHeader = false
    disk.write(buffer, to: file, at: offset, id: id)
  }

  func segmentHeader(summary: DurableSummary) -> SegmentHeader {
    SegmentHeader(
      blockSize: active.blockSize,
      identity: identity,
      number: active.number,
      segmentByteCount: active.byteCount,
      firstGroup: nextGroup,
      summary: summary,
      reuse: active.reuse.map { SegmentHeader.ReuseInfo(originalNumber: $0.originalNumber) }
    )
  }

  private func takeBuffer(byteCount: Int) -> DiskBuffer {
    let reusableIndex = freeBuffers.lastIndex { $0.capacity >= byteCount }
    let buffer =
      reusableIndex.map { freeBuffers.remove(at: $0) }
      ?? DiskBuffer(capacity: max(byteCount, 65536))
    if freeBuffers.count > inFlightLimit { freeBuffers.removeFirst() }
    buffer.reset(byteCount: byteCount)
    return buffer
  }
}

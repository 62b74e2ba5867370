// RoostJournal: the log, the vote and the snapshots of one node, in files that survive what disks do.
//
// Owns the formats of a data directory, what is written when, and what may be believed when it is read
// again. Pure: files are behind the `Disk` protocol, which real files and a simulated disk implement.
//
// Leaves to `Raft` what the entries mean, to the state machine what is in a snapshot, and to `Node` the
// system calls, the threads, and the end of the process after a failed write.

package import RoostBase
package import RoostRaft

/// The log, the vote and the term of one node, in the files of a ``Disk``.
///
/// A turn of the node is one ``append(ticket:hardState:restartAfter:truncateFrom:entries:)``; its ticket comes back
/// from ``poll()`` when all of it is durable. While a write is under way, what is appended waits, and
/// goes out together as the next write: commits are grouped by what waited, without a timer.
///
/// The log lies in *segments*, files of one size of which no sector is written twice. Each is zero until it is
/// used, or was an earlier segment, whose groups can be told from later ones. One write is one *group* of
/// *records*. ``SegmentHeader``, ``GroupHeader``, ``Sector`` and ``LogRecord`` say how they look, ``Recovery`` how they
/// are read again. The next segment is prepared beside the writes, so that they never wait for it on a healthy
/// disk.
///
/// A journal belongs to one thread, does nothing on its own, and ends with the first failed write.
package final class Journal {
  package let identity: JournalIdentity
  package let settings: JournalSettings
  let disk: any Disk

  /// As it is after everything that was handed to the disk.
  var summary: DurableSummary
  var terms: LogTerms
  var active: ActiveSegment
  var spare: Spare = .none
  /// Whether there was no space for the next segment, and there is none yet.
  var isFull = false
  /// Whether entries lost to a missing or corrupt file have yet to be durably replaced.
  ///
  /// No segment or snapshot is deleted or recycled until then, because it may hold the only copy.
  private(set) var isRepairing: Bool
  /// The end of the log when the journal was opened.
  let lastPositionAtStart: LogPosition
  /// The newest segment whose header is durable; no write to an earlier one is in flight.
  var durableSegment: UInt64
  /// The segments named by marker files, in ascending order.
  var markers: [UInt64]
  /// The segments that exist, from the oldest to the active one.
  var segments: [SegmentStart]
  /// Full segments that are mostly padding, and the one that is being packed.
  var packable: [Packable] = []
  var packing: UInt64?
  /// Old segments that are kept to become new ones.
  var recycled: [SegmentStart] = []
  /// From where on other members need the log, and where those who read it stand.
  var neededLog: LogIndex?
  var logCursors: [LogCursor] = []
  var snapshots = Snapshots()
  var pendingWrites = PendingWrites()
  private let inFlightLimit: Int
  private var inFlight: [Group] = []
  private var buffers: [DiskBuffer] = []
  private var nextGroup: UInt64
  var durableThrough: UInt64
  var background = BackgroundJobs()
  package internal(set) var failure: DiskError?

  /// The segment that is written to.
  struct ActiveSegment {
    var number: UInt64
    var byteCount: Int
    /// Where the next group starts.
    var offset: Int
    var unit: Int
    /// Whether the header has still to be written, with the first group.
    var needsHeader: Bool
    /// If its file was an earlier segment: which one first.
    var reuse: SegmentHeader.Reuse?
    /// The bytes of records in it.
    var recordByteCount = 0

    var remainingCapacity: Int { byteCount - offset }
  }

  /// A segment, and the last entry before it.
  struct SegmentStart: Equatable {
    let number: UInt64
    /// Past all indexes if no log may ever be read from it on.
    let after: LogIndex
    /// The number that its file was made with, if another segment can be made of that without filling it with zeros.
    let madeAs: UInt64?

    var withoutReuse: SegmentStart { SegmentStart(number: number, after: after, madeAs: nil) }
  }

  /// The segment after the active one.
  enum Spare: Equatable {
    case none
    case preparing(UInt64)
    case ready(UInt64, SegmentHeader.Reuse?)
    /// There was no space to prepare it, and nothing of it is left.
    case refused
  }

  /// One write that is under way.
  private struct Group {
    let number: UInt64
    /// The segment that it is written to.
    let segment: UInt64
    let buffer: DiskBuffer
    /// The newest ticket that is complete with this group.
    let ticket: UInt64?
    /// Whether the log needs no repair once this group is durable.
    let isLogComplete: Bool
    var isDurable = false
  }

  init(disk: any Disk, settings: JournalSettings, start: Start) {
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
    packable = start.packable
    snapshots.newest = start.snapshot
    snapshots.keys = start.keys
    snapshots.files = start.snapshotFiles
    snapshots.receiving = start.partial.map { SnapshotReceiveState($0) }
    nextGroup = start.nextGroup
    durableThrough = start.nextGroup - 1
  }

  /// What opening finds out.
  struct Start {
    var identity: JournalIdentity
    var summary: DurableSummary
    var terms: LogTerms
    var active: ActiveSegment
    var segments: [SegmentStart]
    var markers: [UInt64]
    var packable: [Packable]
    var nextGroup: UInt64
    var snapshot: StoredSnapshot?
    /// The file with the keys of that snapshot.
    var keys: String?
    var snapshotFiles: Set<LogIndex>
    var partial: PartialSnapshot?
  }

  /// Whether a write would start at once, because none is under way.
  package var isIdle: Bool { inFlight.isEmpty && pendingWrites.isEmpty }

  /// Whether more client writes should be taken in.
  ///
  /// False when the disk is full and the room that is left is kept for votes, terms and the handing
  /// over of leadership. It becomes true again when the next segment has found its space (``retry()``).
  package var admitsWrites: Bool {
    failure == nil && (!isFull || active.remainingCapacity > settings.segmentByteCount / 4)
  }

  /// Starts making a turn's changes durable, in the order of the parameters.
  ///
  /// - Parameters:
  ///   - ticket: Comes back from ``poll()``; each is greater than the one before.
  ///   - hardState: The new term and vote, if they changed.
  ///   - restartAfter: The end of the newest snapshot, after which the log begins anew.
  ///   - truncateFrom: The first index to remove.
  ///   - entries: What is appended after that, without a gap.
  ///   - committed: As far as the log, as it is with all this, is known to be committed.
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
    pendingWrites.add(entries)
    pendingWrites.add(ticket: ticket, committed: committed)
    startWrites()
  }

  /// Takes the disk's completions, starts what waited for them, and says what is durable now.
  package func poll() -> JournalReport {
    var report = JournalReport()
    for completion in disk.takeCompletions() {
      if let group = BackgroundJobs.group(of: completion.number) {
        didWrite(group, completion.error, into: &report)
      } else {
        didPerform(completion, into: &report)
      }
    }
    if failure == nil { startWrites() }
    report.failure = failure
    return report
  }

  private func didWrite(_ number: UInt64, _ error: DiskError?, into report: inout JournalReport) {
    if let error { failure = failure ?? error }
    guard failure == nil, let index = inFlight.firstIndex(where: { $0.number == number })
    else { return }
    inFlight[index].isDurable = true
    while let group = inFlight.first, group.isDurable {
      inFlight.removeFirst()
      durableThrough = group.number
      buffers.append(group.buffer)
      report.durable = group.ticket ?? report.durable
      durableSegment = group.segment
      if group.segment > markers.last ?? 1 { markLastSegment(group.segment) }
      if isRepairing, group.isLogComplete { finishRepair() }
    }
  }

  /// Releases the files that were retained while the log was incomplete.
  func finishRepair() {
    isRepairing = false
    retireSegments(through: snapshots.newest?.label.mark.position ?? .start)
    archiveOrDelete(unneededSnapshots())
    removeFiles(takeExcessRecycledSegments())
  }
}

// MARK: Writing

extension Journal {
  /// Starts as many writes as may be under way.
  func startWrites() {
    while inFlight.count < inFlightLimit, !pendingWrites.isEmpty {
      guard ensureCapacity() else { break }
      let before = summary
      let batch = pendingWrites.take(
        byteLimit: min(
          max(settings.groupByteLimit, pendingWrites.firstByteCount),
          GroupHeader.recordCapacity(of: active.remainingCapacity)
        ),
        summary: &summary,
        terms: &terms
      )
      write(batch, segmentSummary: before)
      pendingWrites.remove(batch)
    }
    if failure == nil {
      prepareSpare()
      packNext()
    }
  }

  /// Makes sure that the first waiting record fits into the active segment.
  private func ensureCapacity() -> Bool {
    if pendingWrites.firstByteCount <= GroupHeader.recordCapacity(of: active.remainingCapacity) {
      return true
    }
    guard case .ready(let number, let reuse) = spare else { return false }
    spare = .none
    if settings.isSparse(active.recordByteCount, in: active.byteCount) {
      packable.append(Packable(number: active.number, lastGroup: nextGroup - 1))
    }
    segments.append(
      SegmentStart(number: number, after: summary.last.index, madeAs: reuse?.madeAs ?? number)
    )
    active = ActiveSegment(
      number: number,
      byteCount: settings.segmentByteCount,
      offset: SegmentHeader.areaByteCount,
      unit: settings.unit,
      needsHeader: true,
      reuse: reuse
    )
    precondition(
      pendingWrites.firstByteCount <= GroupHeader.recordCapacity(of: active.remainingCapacity),
      "an entry is within the limit of the journal"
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
    let area = active.needsHeader ? SegmentHeader.areaByteCount : 0
    let byteCount = (header.byteCount + active.unit - 1) / active.unit * active.unit
    let buffer = takeBuffer(byteCount: area + byteCount)
    if active.needsHeader {
      let segment = segmentHeader(summary: segmentSummary)
      buffer.put(segment.areaBytes.span, at: 0)
    }
    var writer = GroupWriter(
      buffer: buffer,
      start: area,
      segmentOffset: active.offset,
      place: SegmentSalt(identity, segment: active.reuse?.madeAs ?? active.number)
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
    let number = BackgroundJobs.number(ofGroup: nextGroup)
    let file = FileName.segment(active.number)
    let offset = active.offset - area
    nextGroup += 1
    active.offset += byteCount
    active.recordByteCount += batch.byteCount
    active.needsHeader = false
    disk.write(buffer, to: file, at: offset, number: number)
  }

  func segmentHeader(summary: DurableSummary) -> SegmentHeader {
    SegmentHeader(
      unit: active.unit,
      identity: identity,
      number: active.number,
      segmentByteCount: active.byteCount,
      firstGroup: nextGroup,
      summary: summary,
      reuse: active.reuse.map { SegmentHeader.Reuse(madeAs: $0.madeAs) }
    )
  }

  private func takeBuffer(byteCount: Int) -> DiskBuffer {
    let fitting = buffers.lastIndex { $0.capacity >= byteCount }
    let buffer =
      fitting.map { buffers.remove(at: $0) } ?? DiskBuffer(capacity: max(byteCount, 65536))
    if buffers.count > inFlightLimit { buffers.removeFirst() }
    buffer.reset(byteCount: byteCount)
    return buffer
  }
}

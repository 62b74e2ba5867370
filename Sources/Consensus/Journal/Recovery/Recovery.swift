import RoostBase
import RoostRaft

/// Reads the log of a data directory, without changing anything.
///
/// The log is followed from group to group until there is none. Then everything behind that place is
/// looked at, because what stands there tells a torn tail from damage:
///
/// - A sector that a power cut has hit is wholly new or still zero. One that is neither was changed
///   after it was written: damage.
/// - Each group says which groups were surely durable when it was written. A group that is missing
///   although a later one says so: damage.
/// - All else is the torn tail: nobody was told that it had been written, and it may be cut off.
///
/// After damage the log is cut too, but its end is not forgotten. Every group repeats the vote and the
/// last place of the log in its first and in its last cell, so as long as no damage lies behind the
/// last group that can be recognised, all that was ever promised is known (``DurableSummary/merge(_:)``).
/// Otherwise the node must be replaced.
///
/// A cut caused by damage is provisional, because the cause may be temporary: a file that was still
/// being copied, or one bad read. The journal keeps all files until the log has been repaired, and
/// every start checks whether the entries after the cut have become readable again.
struct Recovery {
  let disk: any Disk
  let identity: JournalIdentity
  /// Only for what is planted in them.
  private let settings: JournalSettings
  /// Called with the name of each file of the log before it is read.
  var progress: (String) -> Void = { _ in }

  /// Reads the newest good snapshot, so that it is read once; one that turns out to be damaged is given up half-way.
  var readSnapshot: (inout SnapshotFileReader) throws(JournalError) -> Void = { _ in }

  /// Applies an entry behind the snapshot that is surely committed, in order; false: it takes no more of them.
  ///
  /// So the log need not be in memory as a whole before anything is made of it.
  var applyEntry: ((LogEntry) -> Bool)?
  /// What the entries were that it took.
  private(set) var applied: AppliedLog?

  /// Whether nobody will vote by what is found, so that damage which may have hidden a vote is cut off like any other.
  var isForRescue = false

  /// Whether a snapshot is believed by its keys: what is wrong with a value is noticed when it is read.
  var trustsKeys = false
  /// The file of keys that the snapshot was read from.
  private(set) var keys: String?

  /// The newest good snapshot; the log is needed from there on.
  private(set) var snapshot: StoredSnapshot?
  private(set) var snapshotFiles: Set<LogIndex> = []
  /// A newer one that was coming in from another node.
  private(set) var partial: PartialSnapshot?
  private(set) var segments: [SegmentFile] = []
  /// The segments named by marker files, in ascending order.
  private(set) var markers: [UInt64] = []
  /// The headers that say that something before them does not count.
  private var cutters: [SegmentHeader] = []
  private(set) var replay = LogReplay(after: DurableSummary())
  private(set) var findings: [Finding] = []
  /// Where the log ends, and the number of the group that would stand there.
  private(set) var end = LogOffset(segment: 0, offset: 0)
  private(set) var expected: UInt64 = 1
  /// Why the log can't simply go on at its end.
  private(set) var cut: Cut?
  /// The first segment whose cut is ignored because the entries it discarded are readable again.
  private(set) var revokesCutsFrom: UInt64?
  /// Whether the log goes on where the snapshot ends; otherwise it starts anew after it.
  private(set) var continuesSnapshot = true
  /// The numbers of the segments before the one where replay starts.
  private(set) var unneeded: [UInt64] = []
  /// The segments behind the end in which nothing was ever written.
  private(set) var unused: [SegmentFile] = []
  /// The bytes of records in each segment that was followed.
  private(set) var recordByteCounts: [UInt64: Int] = [:]
  private var image: SegmentImage?
  /// Entries that were applied go up to here once enough follow.
  private var keptFrom = (index: LogIndex.zero, byteCount: 0)

  enum Cut: Equatable {
    case torn
    case damaged(Corruption)
  }

  init(
    disk: any Disk,
    label: IdentityFile,
    settings: JournalSettings = JournalSettings()
  ) {
    self.disk = disk
    identity = label.owner
    self.settings = settings
    if let damage = label.damage { findings.append(.harmless(damage)) }
  }

  /// Reads everything that follows the snapshot.
  mutating func run() throws(JournalError) {
    let names = try Journal.attempt { () throws(DiskError) in try disk.list() }
    markers = names.compactMap(FileName.markedSegment)
    try findSnapshot(among: names)
    segments = try SegmentFile.all(on: disk, of: identity, findings: &findings)
    try checkLastSegment()
    let unread = self
    try readLog()
    for header in unread.segments.compactMap(\.header).reversed()
    where needsRepair && header.void != nil
      && header.summary.lastPositionBeforeCorruption > replay.summary.last
    {
      try revokeCutsIfPossible(from: header.number, rereading: unread)
    }
    if case .damaged = cut { return }
    if needsRepair {
      findings.append(
        .incomplete(
          last: replay.summary.last.index,
          promised: replay.summary.lastPositionBeforeCorruption
        )
      )
    }
  }

  /// Detects the loss of the newest segments, which would otherwise look like the end of the log.
  private mutating func checkLastSegment() throws(JournalError) {
    guard let last = markers.last,
      !segments.contains(where: { $0.number >= last && $0.state != .unstarted })
    else { return }
    let reason = "the last log segment is missing or empty"
    let damage = Corruption(file: FileName.segment(last), offset: 0, reason: reason)
    guard isForRescue else { throw .mustBeReplaced(damage) }
    findings.append(.missingTail(damage))
  }

  /// Whether the log lacks entries that this node may have acknowledged.
  var needsRepair: Bool { replay.summary.lastPositionBeforeCorruption != .start }

  /// Rereads the segments before `number`, and adopts that log if it extends the current one.
  ///
  /// The result contains every entry acknowledged since the cut, and keeps the latest term, vote,
  /// and promised position, so it is consistent with this node's votes and acknowledgments.
  private mutating func revokeCutsIfPossible(
    from number: UInt64,
    rereading unread: Recovery
  ) throws(JournalError) {
    var uncut = unread
    uncut.segments.removeAll { $0.number >= number }
    guard !uncut.segments.isEmpty else { return }
    uncut.applyEntry = nil
    // The latest vote is already known, so damage in these segments can't hide one.
    uncut.isForRescue = true
    try uncut.readLog()
    let last = replay.summary.last
    guard uncut.replay.summary.last > last, uncut.replay.term(at: last.index) == last.term else {
      return
    }
    uncut.replay.recordCorruption(replay.summary)
    uncut.revokesCutsFrom = number
    uncut.segments += unread.segments.filter { $0.number >= number }
    uncut.unused = unused
    uncut.applied = applied
    self = uncut
  }

  /// Returns the headers that cut the log, excluding those that a later header revoked.
  private func activeCutters() -> [SegmentHeader] {
    var active: [SegmentHeader] = []
    var limit = UInt64.max
    for header in segments.compactMap(\.header).reversed()
    where header.void != nil && header.number < limit {
      active.append(header)
      limit = header.revokesCutsFrom ?? limit
    }
    return active.reversed()
  }

  private mutating func readLog() throws(JournalError) {
    cutters = activeCutters()
    let started = starts.lastIndex { $0.after <= snapshotPosition.index }
    guard let first = started, let header = segments[first].header else {
      return try beginWithoutStart()
    }
    unneeded = segments[..<first].map(\.number)
    segments.removeFirst(first)
    replay = LogReplay(after: header.summary)
    expected = header.firstGroup
    end = LogOffset(segment: header.number, offset: SegmentHeader.areaByteCount)
    let stop = try follow()
    try examine(stop)
    finish()
  }

  /// The segments, and after which entry each can be read from its beginning.
  ///
  /// One that a cut has voided says what the log was in a life that does not count.
  var starts: [Journal.SegmentStart] {
    segments.map { file in
      let isVoid = isVoid(LogOffset(segment: file.number, offset: 0))
      let after = isVoid ? nil : file.header?.summary.last.index
      // Groups that a cut has voided may have numbers that are given again: such a file is not reused as it is.
      let isWhole = !isCut(file.number) && file.byteCount == settings.segmentByteCount
      let header = file.header.flatMap { isWhole && $0.packed == nil ? $0 : nil }
      return Journal.SegmentStart(
        number: file.number,
        after: after ?? LogIndex(.max),
        madeAs: header?.madeAs
      )
    }
  }

  /// The last segment in which anything was written.
  var newestUsed: UInt64 {
    let unused = Set(unused.map(\.number))
    return segments.last { !unused.contains($0.number) }?.number ?? 0
  }

  /// The full segments that can be packed, oldest first, and the last group of each.
  ///
  /// One in which the log was cut is none of them: packing would move the place that the cut names.
  var packable: [Journal.Packable] {
    zip(segments, segments.dropFirst()).compactMap { file, next in
      guard next.number <= end.segment, let header = file.header, let after = next.header,
        header.packed == nil, !isCut(file.number),
        settings.isSparse(recordByteCounts[file.number, default: 0], in: header.segmentByteCount)
      else { return nil }
      return Journal.Packable(number: file.number, lastGroup: after.firstGroup - 1)
    }
  }

  private var snapshotPosition: LogPosition { snapshot?.label.mark.position ?? .start }

  private mutating func findSnapshot(among names: [String]) throws(JournalError) {
    for name in names.reversed() {
      guard let index = FileName.snapshotIndex(name) else { continue }
      snapshotFiles.insert(index)
      guard snapshot == nil else { continue }
      snapshot = try readKeys(of: index, among: names)
      guard snapshot == nil else { continue }
      var reader = SnapshotFileReader(name, on: disk, of: identity.cluster)
      do throws(JournalError) {
        try verifyBaseSnapshots(of: try reader.readHeader())
        snapshot = try reader.verify(readSnapshot)
      } catch .snapshotDamaged(let damage) {
        findings.append(.snapshotDamaged(damage))
      }
    }
    for name in names.reversed() where partial == nil {
      guard let (index, _, _) = FileName.partialNumbers(name), index > snapshotPosition.index else {
        continue
      }
      partial = PartialSnapshot(name, on: disk, of: identity.cluster)
    }
  }

  /// Reads the keys of a snapshot in place of all of it, if that is enough; nil if it is not, or if they are damaged.
  private mutating func readKeys(
    of index: LogIndex,
    among names: [String]
  ) throws(JournalError) -> StoredSnapshot? {
    guard trustsKeys else { return nil }
    for name in names {
      guard let part = FileName.snapshotOfKeys(name), part.index == index else { continue }
      var reader = SnapshotFileReader(name, on: disk, of: identity.cluster)
      do throws(JournalError) {
        let label = try reader.readHeader()
        // Another snapshot of the same state may have taken the place of the one whose keys they are.
        guard SnapshotFileHeader(in: FileName.snapshot(index), on: disk) == label,
          (label.baseSnapshots + [part]).allSatisfy({
            (try? disk.byteCount(of: FileName.snapshot($0.index))) == $0.byteCount
          })
        else { continue }
        _ = try reader.verify(readSnapshot)
        keys = name
        return StoredSnapshot(label: label, byteCount: part.byteCount, checksum: part.checksum)
      } catch .snapshotDamaged(let damage) {
        findings.append(.harmless(damage))
      }
    }
    return nil
  }

  /// A snapshot is whole only if every file that it leans on is.
  private func verifyBaseSnapshots(of label: SnapshotFileHeader) throws(JournalError) {
    for part in label.baseSnapshots {
      let name = FileName.snapshot(part.index)
      guard try checksum(of: name, byteCount: part.byteCount) != part.checksum else { continue }
      let reason = "the snapshot through \(label.index) needs it, and it is not as it was"
      throw .snapshotDamaged(Corruption(file: name, offset: 0, reason: reason))
    }
  }

  /// The checksum of a file's first bytes; nil if there are fewer.
  private func checksum(of name: String, byteCount: Int) throws(JournalError) -> UInt32? {
    var checksum = CRC32C()
    var done = 0
    do throws(DiskError) {
      while done < byteCount {
        let part = try disk.read(name, at: done, byteCount: min(1 << 20, byteCount - done))
        if part.isEmpty { return nil }
        checksum.update(with: part.span)
        done += part.count
      }
      return checksum.value
    } catch {
      guard error.reason == .missing else { throw .disk(error) }
      return nil
    }
  }

  /// No segment begins early enough: what lies between the snapshot and the log is missing.
  private mutating func beginWithoutStart() throws(JournalError) {
    guard let first = segments.first else {
      let damage = Corruption(file: FileName.segment(1), offset: 0, reason: "there is no log")
      throw .mustBeReplaced(damage)
    }
    expected = 0
    end = LogOffset(segment: first.number, offset: 0)
    let reason = "the log before it is missing, or its header is damaged"
    try examine(Corruption(file: first.name, offset: 0, reason: reason))
    finish()
  }

  /// Whether new groups are numbered higher than every group that was durable before this start.
  ///
  /// Otherwise a recycled spare segment is unsafe, because it may contain a stale group with the
  /// same number as a new one. Corruption can rewind the numbering to before that segment's
  /// previous use.
  var continuesGroupNumbers: Bool {
    if case .damaged = cut { return false }
    return expected > 0 && revokesCutsFrom == nil
  }

  /// Whether entries were applied that do not count: then all has to be read again without applying any.
  ///
  /// This happens if a snapshot from another node is missing, or if a cut was revoked.
  var hasAppliedTooMuch: Bool { replay.hasCutApplied || revokesCutsFrom != nil && applied != nil }

  private mutating func finish() {
    image = nil
    continuesSnapshot = replay.drop(through: snapshotPosition)
    if !continuesSnapshot { discardLog() }
    if case .damaged(let damage) = cut {
      findings.append(
        .damage(
          damage,
          keptThrough: replay.summary.last.index,
          promised: replay.summary.lastPositionBeforeCorruption
        )
      )
    }
  }

  /// The log does not continue the snapshot: it is left out whole.
  ///
  /// If it begins behind it, the snapshot that it continued is gone, and nothing can be made of it. But its end was
  /// promised, as that of a damaged log was.
  private mutating func discardLog() {
    var claimed = replay.summary
    let beginsBehind = replay.base.index > snapshotPosition.index
    replay.reset(after: snapshotPosition)
    guard beginsBehind else { return }
    claimed.lastPositionBeforeCorruption = max(claimed.lastPositionBeforeCorruption, claimed.last)
    replay.recordCorruption(claimed)
    if case .damaged = cut { return }
    let reason = "the snapshot that the log continues is missing or damaged"
    cut = .damaged(
      Corruption(file: FileName.segment(end.segment), offset: end.offset, reason: reason)
    )
  }
}

// MARK: Following the log

extension Recovery {
  /// Applies group after group; answers what stands at the end, if it isn't nothing.
  private mutating func follow() throws(JournalError) -> Corruption? {
    while true {
      while let header = voidTarget() {
        replay.resume(from: header.summary)
        expected = header.firstGroup
        end = LogOffset(segment: header.number, offset: SegmentHeader.areaByteCount)
      }
      guard try load(end.segment) else {
        return Corruption(
          file: FileName.segment(end.segment),
          offset: 0,
          reason: "the segment is missing"
        )
      }
      switch image?.group(expected, at: end.offset) {
      case .complete(let header, let records, let groupEnd)?:
        try apply(records, of: header)
        applyCommitted()
        recordByteCounts[end.segment, default: 0] += header.recordByteCount
        end = LogOffset(segment: end.segment, offset: aligned(groupEnd))
        expected = header.number + 1
      case .damaged(let damage)?:
        return damage
      case .incomplete?, nil:
        guard try advanceToNextSegment() else { return nil }
      }
    }
  }

  private mutating func apply(_ records: [UInt8], of header: GroupHeader) throws(JournalError) {
    do throws(WireError) {
      try replay.apply(try header.decode(records), of: header)
    } catch {
      throw .contradiction(
        Corruption(
          file: FileName.segment(end.segment),
          offset: end.offset,
          reason: "group \(header.number): \(error)"
        )
      )
    }
  }

  /// Hands over what the last group says is committed.
  private mutating func applyCommitted() {
    guard let applyEntry, let snapshot else { return }
    var applied = applied ?? AppliedLog(after: snapshot.label.mark)
    guard applied.mark.index < replay.summary.commitHint,
      replay.term(at: applied.mark.index) == applied.mark.term
    else { return }
    while applied.mark.index < replay.summary.commitHint,
      let entry = replay.entry(at: LogIndex(applied.mark.index.rawValue + 1))
    {
      guard applyEntry(entry) else {
        self.applyEntry = nil
        break
      }
      applied.add(entry)
    }
    guard applied.byteCount > 0 else { return }
    self.applied = applied
    replay.applied = applied.mark.index
    // The last of them stay for members that are a little behind.
    guard applied.byteCount - keptFrom.byteCount > Self.keptByteCount else { return }
    replay.discardEntries(through: keptFrom.index)
    keptFrom = (applied.mark.index, applied.byteCount)
  }

  /// How many bytes of entries that were applied stay in memory at least.
  private static let keptByteCount = 16 << 20

  /// Whether the expected group starts the next segment.
  private mutating func advanceToNextSegment() throws(JournalError) -> Bool {
    guard let next = segments.first(where: { $0.number > end.segment }), let header = next.header,
      next.number == end.segment + 1, header.firstGroup == expected, header.void == nil,
      let last = image
    else { return false }
    guard try load(next.number),
      case .complete? = image?.group(expected, at: SegmentHeader.areaByteCount)
    else {
      image = last
      return false
    }
    end = LogOffset(segment: next.number, offset: SegmentHeader.areaByteCount)
    return true
  }

  /// The segment that says that what stands at the end does not count.
  private func voidTarget() -> SegmentHeader? {
    cutters.last { header in
      guard let void = header.void else { return false }
      return void <= end && end.segment < header.number
    }
  }

  /// Reads a segment into memory, if it is not there yet.
  private mutating func load(_ number: UInt64) throws(JournalError) -> Bool {
    if image?.number == number { return true }
    guard let file = segments.first(where: { $0.number == number }) else { return false }
    image = nil
    progress(file.name)
    if let next = segments.first(where: { $0.number > number }) { disk.prefetch(of: next.name) }
    image = try file.read(from: disk, as: identity)
    return true
  }

  private func aligned(_ offset: Int) -> Int {
    let unit = segments.first { $0.number == end.segment }?.header?.unit ?? 4096
    return (offset + unit - 1) / unit * unit
  }
}

// MARK: Torn or damaged

extension Recovery {
  /// Decides what the end of the log is, from everything that stands behind it.
  private mutating func examine(_ stop: Corruption?) throws(JournalError) {
    var evidence = Evidence(
      expected: expected,
      summary: replay.summary,
      knownEnd: end
    )
    if let stop { evidence.add(stop, at: end) }
    var number = end.segment
    for file in segments where file.number >= end.segment {
      if file.number > number + 1, !isVoid(LogOffset(segment: number + 1, offset: 0)) {
        let name = FileName.segment(number + 1)
        evidence.add(
          Corruption(file: name, offset: 0, reason: "the segment is missing"),
          at: LogOffset(segment: number + 1, offset: 0)
        )
      }
      number = file.number
      try scan(through: file, into: &evidence)
    }
    findings += evidence.rotten.prefix(8).map(Finding.harmless)
    settings.applyInjectedBug(to: &evidence, behind: replay.summary)
    if let damage = evidence.damage {
      guard isForRescue || evidence.lastDamage < evidence.knownEnd else {
        throw .mustBeReplaced(damage)
      }
      cut = .damaged(damage)
      replay.recordCorruption(evidence.summary)
    } else if evidence.hasContent {
      cut = .torn
      findings.append(
        .tornTail(
          file: FileName.segment(end.segment),
          offset: end.offset,
          afterIndex: replay.summary.last.index
        )
      )
    }
  }

  private mutating func scan(
    through file: SegmentFile,
    into evidence: inout Evidence
  ) throws(JournalError) {
    guard try load(file.number), let image else { return }
    let isEnd = file.number == end.segment
    if file.state == .damaged, !isVoid(LogOffset(segment: file.number, offset: 0)) {
      evidence.add(
        image.damage(0, "both copies of the header are damaged"),
        at: LogOffset(segment: file.number, offset: 0)
      )
    }
    let start = isEnd ? max(end.offset, SegmentHeader.areaByteCount) : SegmentHeader.areaByteCount
    let written = image.writtenSectors(from: start)
    if !isEnd, file.state == .unstarted, written.isEmpty { unused.append(file) }
    // A header without its group: the rest of that write was lost.
    if !isEnd, let header = file.header, !isVoid(LogOffset(segment: file.number, offset: 0)) {
      evidence.hasContent = true
      // The groups that recorded the latest vote may lie in the range that this header cut off.
      if header.void != nil { evidence.summary.merge(header.summary) }
    }
    for offset in written
    where !isVoid(LogOffset(segment: file.number, offset: offset)) {
      evidence.scan(at: offset, in: image)
    }
    checkLength(of: file, image, into: &evidence)
  }

  /// A segment has its whole length before it has its name, and all that follow have the same, until they
  /// are packed and say so.
  private func checkLength(
    of file: SegmentFile,
    _ image: SegmentImage,
    into evidence: inout Evidence
  ) {
    let newest = segments.last { $0.number <= file.number && $0.header != nil }?.header
    guard let newest else { return }
    let expected = newest.number == file.number ? newest.segmentByteCount : newest.unpackedByteCount
    guard file.byteCount != expected,
      !isVoid(LogOffset(segment: file.number, offset: file.byteCount))
    else { return }
    evidence.add(
      image.damage(file.byteCount, "the file has not its length of \(expected) bytes"),
      at: LogOffset(segment: file.number, offset: expected)
    )
  }

  /// Whether a cut lies in a segment, or before it and it is void.
  private func isCut(_ number: UInt64) -> Bool {
    cutters.contains { header in
      header.void.map { $0.segment <= number && number < header.number } ?? false
    }
  }

  private func isVoid(_ place: LogOffset) -> Bool {
    cutters.contains { header in
      guard let void = header.void else { return false }
      return void <= place && place.segment < header.number
    }
  }
}

/// What was found behind the end of the log.
struct Evidence {
  /// The group that is missing at the end.
  let expected: UInt64
  /// Everything that any group claims.
  var summary: DurableSummary
  /// The end of the last group that was recognised.
  var knownEnd: LogOffset
  var damage: Corruption?
  var lastDamage = LogOffset(segment: 0, offset: 0)
  var rotten: [Corruption] = []
  /// Whether anything was written there.
  var hasContent = false

  init(
    expected: UInt64,
    summary: DurableSummary,
    knownEnd: LogOffset
  ) {
    self.expected = expected
    self.summary = summary
    self.knownEnd = knownEnd
  }

  mutating func add(_ damage: Corruption, at place: LogOffset) {
    self.damage = self.damage ?? damage
    lastDamage = max(lastDamage, place)
  }

  mutating func scan(at offset: Int, in image: SegmentImage) {
    let place = LogOffset(segment: image.number, offset: offset)
    switch image.state(at: offset) {
    case .zero:
      return
    case .rotten:
      return rotten.append(image.damage(offset, "bits are set where nothing was written"))
    case .damaged:
      add(image.damage(offset, "the checksum does not match"), at: place)
    case .valid(.body, _):
      break
    case .valid(let kind, _):
      guard let header = image.header(at: offset) else {
        return add(image.damage(offset, "no header of a group"), at: place)
      }
      summary.merge(header.summary)
      let byteCount = kind == .header ? header.byteCount : Sector.byteCount
      knownEnd = max(knownEnd, LogOffset(segment: image.number, offset: offset + byteCount))
      if header.durableThrough >= expected {
        add(
          image.damage(offset, "group \(expected), which stood before it, is lost"),
          at: LogOffset(segment: 0, offset: 0)
        )
      }
    }
    hasContent = true
  }
}

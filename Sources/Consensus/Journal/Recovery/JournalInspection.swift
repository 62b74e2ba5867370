package import RoostBase
package import RoostRaft

/// A read-only view of a data directory for offline checks and dumps.
package struct JournalInspection {
  /// The overall result of a check.
  package enum Verdict: Equatable, Sendable {
    case intact
    /// The log ends with an incomplete write, which opening the journal truncates.
    case tornTail
    /// Some data is corrupt or missing.
    case corrupt
  }

  let disk: any Disk
  private let identityFile: IdentityFile
  /// Whether the directory is a copy, which a node refuses to open by default.
  package let isCopy: Bool

  /// Opens a directory whose identity file may be lost, by reading the owner from a log segment.
  package init(ofLogOn disk: any Disk) throws(JournalError) {
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    let segments = names.filter { FileName.segmentNumber($0) != nil }.sorted()
    guard let owner = segments.lazy.compactMap({ Self.owner(of: $0, on: disk) }).first else {
      throw .identityMissing
    }
    self.disk = disk
    identityFile = IdentityFile(owner: owner, incarnation: .zero)
    isCopy = false
  }

  /// Opens the directory and reads its identity file.
  package init(of disk: any Disk) throws(JournalError) {
    self.disk = disk
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    try Journal.waitForEarlierWrites(on: disk, names: names)
    identityFile = try Journal.readIdentityFile(of: disk)
    isCopy = try Journal.isCopy(disk, identityFile)
  }

  package var files: any ReadableFiles { disk }

  /// Returns the name of each snapshot file, keyed by its last index.
  package func snapshotFileNames() throws(JournalError) -> [LogIndex: String] {
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    let pairs = names.compactMap { name in FileName.snapshotIndex(name).map { ($0, name) } }
    return Dictionary(uniqueKeysWithValues: pairs)
  }

  package var identity: JournalIdentity { identityFile.owner }
  package var incarnation: Incarnation { identityFile.incarnation }

  /// Runs recovery without modifying the directory.
  ///
  /// - Parameters:
  ///   - forQuorumRecovery: Whether to tolerate corruption that may have destroyed a vote. This is
  ///     safe only if the result won't be used for voting.
  ///   - progress: Called with the name of each segment before it is read.
  /// - Returns: The recovered contents and the overall verdict.
  /// - Throws: Any error that recovery would throw when opening the journal.
  package func check(
    forQuorumRecovery: Bool = false,
    progress: @escaping (String) -> Void = { _ in }
  ) throws(JournalError) -> (recovered: RecoveryResult, verdict: Verdict) {
    var recovery = Recovery(disk: disk, identityFile: identityFile)
    recovery.toleratesLostVote = forQuorumRecovery
    recovery.progress = progress
    try recovery.run()
    let recovered = RecoveryResult(recovery, incarnation: incarnation, wasCopied: isCopy)
    var verdict = Verdict.intact
    for finding in recovered.findings {
      switch finding {
      case .tornTail: if verdict == .intact { verdict = .tornTail }
      case .corruptLog, .incompleteLog, .missingTail, .corruptSnapshot, .harmlessCorruption:
        verdict = .corrupt
      }
    }
    return (recovered, verdict)
  }

  /// Reads the snapshot and log in bounded memory to seed a new cluster.
  ///
  /// - Parameters:
  ///   - progress: Called with the name of each segment before it is read.
  ///   - load: Reads the newest snapshot, and then older ones for as long as they are corrupt.
  ///   - apply: Called with the entries in order, including uncommitted ones. It must ignore those
  ///     that it has already seen.
  /// - Returns: The problems that were detected.
  /// - Throws: Any error that quorum recovery doesn't tolerate.
  package func replay(
    progress: @escaping (String) -> Void,
    load: @escaping (inout SnapshotReader) throws(JournalError) -> Void,
    apply: @escaping (LogEntry) -> Void
  ) throws(JournalError) -> [RecoveryFinding] {
    var recovery = Recovery(disk: disk, identityFile: identityFile)
    recovery.toleratesLostVote = true
    recovery.progress = progress
    recovery.readSnapshot = load
    recovery.applyEntry = { entry in
      apply(entry)
      return true
    }
    try recovery.run()
    for entry in recovery.replay.entries { apply(entry) }
    return recovery.findings
  }

  /// Produces a human-readable dump of the snapshots and segments, including void records.
  ///
  /// - Parameters:
  ///   - emit: Called with each line of output.
  ///   - progress: Called with the name of each segment before it is read.
  /// - Throws: ``JournalError`` if a file can't be read.
  package func dump(
    to emit: (String) -> Void,
    progress: (String) -> Void = { _ in }
  ) throws(JournalError) {
    emit("node \(identity.node) of cluster \(identity.cluster), incarnation \(incarnation)")
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    for name in names where FileName.snapshotIndex(name) != nil { dump(snapshot: name, to: emit) }
    var findings: [RecoveryFinding] = []
    for file in try SegmentFile.all(on: disk, of: identity, findings: &findings) {
      progress(file.name)
      try dump(file, to: emit)
    }
    for finding in findings { emit("\(finding)") }
  }

  /// Returns the identity in a segment's header, or `nil` if neither copy of it is readable.
  static func owner(of segment: String, on disk: any Disk) -> JournalIdentity? {
    let bytes = (try? disk.read(segment, at: 0, byteCount: SegmentHeader.areaByteCount)) ?? []
    for offset in [0, SegmentHeader.secondCopyOffset]
    where bytes.count >= offset + SegmentHeader.byteCount {
      let copy = bytes.span.extracting(offset..<offset + SegmentHeader.byteCount)
      if let header = try? SegmentHeader(decoding: copy) { return header.identity }
    }
    return nil
  }

  private func dump(snapshot name: String, to emit: (String) -> Void) {
    do throws(JournalError) {
      var reader = try SnapshotReader(name, in: disk, of: identity.cluster)
      let snapshot = try reader.verify(in: disk)
      let metadata = snapshot.header.metadata
      emit(
        """
        \(name): \(snapshot.byteCount) bytes, \
        state after entry \(metadata.index) of term \(metadata.term), \
        hash \(snapshot.header.stateHash)
        """
      )
    } catch {
      emit("\(name): \(error)")
    }
  }

  private func dump(_ file: SegmentFile, to emit: (String) -> Void) throws(JournalError) {
    guard let header = file.header else {
      return emit("\(file.name): \(file.state == .unstarted ? "not started" : "corrupt header")")
    }
    let packedSuffix = header.packed.map { ", packed through \($0.lastGroup)" } ?? ""
    let reuseSuffix = header.reuse.map { ", recycled from segment \($0.originalNumber)" } ?? ""
    emit(
      """
      \(file.name): first group \(header.firstGroup)\(packedSuffix)\(reuseSuffix), \
      \(header.summary)
      """
    )
    if let start = header.voidStart {
      emit("  void: from \(FileName.segment(start.segment)) byte \(start.offset) to this segment")
    }
    if let first = header.revokesCutsFrom {
      emit("  undoes earlier log truncations, starting with \(FileName.segment(first))")
    }
    let image = try file.read(from: disk, as: identity)
    var nextOffset = SegmentHeader.areaByteCount
    for offset in image.writtenSectors(from: nextOffset) where offset >= nextOffset {
      guard case .valid(.header, _) = image.state(at: offset), let group = image.header(at: offset)
      else {
        emit("  byte \(offset): \(image.state(at: offset))")
        continue
      }
      dump(group, at: offset, in: image, to: emit)
      nextOffset = offset + group.byteCount
    }
  }

  private func dump(
    _ group: GroupHeader,
    at offset: Int,
    in image: SegmentImage,
    to emit: (String) -> Void
  ) {
    emit(
      """
        byte \(offset): group \(group.number), \(group.recordCount) records, \
      \(group.recordByteCount) bytes, durable through \(group.durableThrough), \(group.summary)
      """
    )
    let first = image.lastGroup == nil ? group.number : group.durableThrough + 1
    switch image.group(first, at: offset) {
    case .incomplete(let missingOffset): emit("    unwritten sector at byte \(missingOffset)")
    case .corrupt(let corruption): emit("    \(corruption)")
    case .complete(_, let bytes, _):
      do throws(WireError) {
        for record in try group.decode(bytes) { emit("    \(record)") }
      } catch {
        emit("    \(error)")
      }
    }
  }
}

extension Sector.State: CustomStringConvertible {
  var description: String {
    switch self {
    case .zero: "unwritten sector"
    case .strayBits: "stray bits in an unwritten sector"
    case .valid(let kind, let group): "orphaned \(kind) sector of group \(group)"
    case .corrupt: "corrupt sector"
    }
  }
}

extension DurableSummary: CustomStringConvertible {
  package var description: String {
    let repairSuffix =
      lastPositionBeforeCorruption == .start
      ? ""
      : ", needs repair through \(lastPositionBeforeCorruption.index) "
        + "of term \(lastPositionBeforeCorruption.term)"
    return """
      term \(hardState.term) vote \(hardState.vote), last \(last.index) of term \(last.term), \
      committed \(commitHint)\(repairSuffix)
      """
  }
}

extension LogRecord: CustomStringConvertible {
  package var description: String {
    switch self {
    case .entry(let entry):
      """
      entry \(entry.index) of term \(entry.term), \(entry.kind), time \(entry.time), \
      \(entry.payload.count) bytes
      """
    case .truncate(let index): "truncate from \(index)"
    case .reset(let position): "reset after \(position.index) of term \(position.term)"
    }
  }
}

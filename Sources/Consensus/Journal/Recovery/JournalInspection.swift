import RoostBase
package import RoostRaft

/// What somebody who looks at a data directory from outside wants to know; it is never changed.
package struct JournalInspection {
  /// What it comes to.
  package enum Verdict: Equatable, Sendable {
    case sound
    /// An unfinished write at the end, which opening cuts off.
    case tornTail
    /// Something that was written is not there as it was.
    case damaged
  }

  private let disk: any Disk
  private let label: IdentityFile
  /// Whether somebody has copied the directory; a node does not start with it then.
  package let isCopy: Bool

  init(_ disk: any Disk, _ label: IdentityFile) {
    self.disk = disk
    self.label = label
    isCopy = false
  }

  /// Reads whose directory it is.
  package init(of disk: any Disk) throws(JournalError) {
    self.disk = disk
    let names = try Journal.attempt { () throws(DiskError) in try disk.list() }
    try Journal.waitForEarlierWrites(on: disk, names: names)
    label = try Journal.label(of: disk)
    isCopy = try Journal.isCopy(disk, label)
  }

  /// The files of the directory.
  package var files: any ReadableFiles { disk }
  /// The file that holds a snapshot.
  package func fileName(of snapshot: StoredSnapshot) -> String {
    FileName.snapshot(snapshot.label.index)
  }

  package var identity: JournalIdentity { label.owner }
  package var incarnation: Incarnation { label.incarnation }

  /// Reads everything, as opening would, and says what opening would find.
  ///
  /// - Parameters:
  ///   - forRescue: Whether nobody will vote by what is found: then damage that may have hidden a vote stops nothing.
  ///   - progress: Is told the name of each file of the log before it is read.
  /// - Returns: What opening would answer, and what it comes to.
  /// - Throws: What opening would throw.
  package func check(
    forRescue: Bool = false,
    progress: @escaping (String) -> Void = { _ in }
  ) throws(JournalError) -> (recovered: RecoveryResult, verdict: Verdict) {
    var recovery = Recovery(disk: disk, label: label)
    recovery.isForRescue = forRescue
    recovery.progress = progress
    try recovery.run()
    let recovered = RecoveryResult(recovery, incarnation: incarnation, wasCopied: isCopy)
    var verdict = Verdict.sound
    for finding in recovered.findings {
      switch finding {
      case .tornTail: if verdict == .sound { verdict = .tornTail }
      case .damage, .incomplete, .missingTail, .snapshotDamaged, .harmless: verdict = .damaged
      }
    }
    return (recovered, verdict)
  }

  /// Hands out what stands in the files, line by line, in their order, whether it counts or not.
  ///
  /// - Parameters:
  ///   - line: Takes the lines.
  ///   - progress: Is told the name of each file of the log before it is read.
  /// - Throws: If a file can't be read.
  package func dump(
    to line: (String) -> Void,
    progress: (String) -> Void = { _ in }
  ) throws(JournalError) {
    line("node \(identity.node) of cluster \(identity.cluster), incarnation \(incarnation)")
    let names = try Journal.attempt { () throws(DiskError) in try disk.list() }
    for name in names where FileName.snapshotIndex(name) != nil { dump(snapshot: name, to: line) }
    for name in names {
      guard let snapshot = FileName.snapshotOfKeys(name) else { continue }
      var reader = SnapshotFileReader(name, on: disk, of: identity.cluster)
      let state = (try? reader.verify()) == nil ? ", damaged" : ""
      line("\(name): the keys of the snapshot through \(snapshot.index)\(state)")
    }
    for name in names where FileName.isPartial(name) {
      let part = PartialSnapshot(name, on: disk, of: identity.cluster)
      line("\(name): \(part?.byteCount ?? 0) bytes of a snapshot from another node can be used")
    }
    var findings: [Finding] = []
    for file in try SegmentFile.all(on: disk, of: identity, findings: &findings) {
      progress(file.name)
      try dump(file, to: line)
    }
    for finding in findings { line("\(finding)") }
  }

  private func dump(snapshot name: String, to line: (String) -> Void) {
    var reader = SnapshotFileReader(name, on: disk, of: identity.cluster)
    do throws(JournalError) {
      let stored = try reader.verify()
      let mark = stored.label.mark
      line(
        """
        \(name): \(stored.byteCount) bytes, state after entry \(mark.index) of term \(mark.term), \
        hash \(stored.label.stateHash)\(stored.isSelfContained ? "" : "; needs the files of")\
        \(stored.label.baseSnapshots.map { " \($0.index)" }.joined())
        """
      )
    } catch {
      line("\(name): \(error)")
    }
  }

  private func dump(_ file: SegmentFile, to line: (String) -> Void) throws(JournalError) {
    guard let header = file.header else {
      return line("\(file.name): \(file.state == .unstarted ? "not started" : "header damaged")")
    }
    let packed = header.packed.map { ", packed through \($0.lastGroup)" } ?? ""
    let reuse = header.reuse.map { ", in the file of segment \($0.madeAs)" } ?? ""
    line("\(file.name): first group \(header.firstGroup)\(packed)\(reuse), \(header.summary)")
    if let void = header.void {
      line("  void: from \(FileName.segment(void.segment)) byte \(void.offset) up to here")
    }
    if let first = header.revokesCutsFrom {
      line("  revokes earlier cuts, starting with \(FileName.segment(first))")
    }
    let image = try file.read(from: disk, as: identity)
    var next = SegmentHeader.areaByteCount
    for offset in image.writtenSectors(from: next) where offset >= next {
      guard case .valid(.header, _) = image.state(at: offset), let group = image.header(at: offset)
      else {
        line("  byte \(offset): \(image.state(at: offset))")
        continue
      }
      dump(group, at: offset, in: image, to: line)
      next = offset + group.byteCount
    }
  }

  private func dump(
    _ group: GroupHeader,
    at offset: Int,
    in image: SegmentImage,
    to line: (String) -> Void
  ) {
    line(
      """
        byte \(offset): group \(group.number), \(group.recordCount) records, \
      \(group.recordByteCount) bytes, durable through \(group.durableThrough), \(group.summary)
      """
    )
    let first = image.lastGroup == nil ? group.number : group.durableThrough + 1
    switch image.group(first, at: offset) {
    case .incomplete(let missing): line("    nothing was written at byte \(missing)")
    case .damaged(let damage): line("    \(damage)")
    case .complete(_, let bytes, _):
      do throws(WireError) {
        for record in try group.decode(bytes) { line("    \(record)") }
      } catch {
        line("    \(error)")
      }
    }
  }
}

extension Sector.State: CustomStringConvertible {
  var description: String {
    switch self {
    case .zero: "nothing was written"
    case .rotten: "bits are set where nothing was written"
    case .valid(let kind, let group): "\(kind) of group \(group), without what is before it"
    case .damaged: "damaged"
    }
  }
}

extension DurableSummary: CustomStringConvertible {
  package var description: String {
    let promise =
      lastPositionBeforeCorruption == .start
      ? ""
      : ", promised \(lastPositionBeforeCorruption.index) of term \(lastPositionBeforeCorruption.term)"
    return """
      term \(hardState.term) vote \(hardState.vote), last \(last.index) of term \(last.term), \
      committed \(commitHint)\(promise)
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
    case .reset(let place): "reset after \(place.index) of term \(place.term)"
    }
  }
}

import RoostBase

/// A job that rewrites a full segment, merging its small groups into larger ones.
///
/// Each log write occupies whole blocks, so a log of individually written small entries is mostly
/// padding and slows down startup. A full, durable segment never changes, so this job writes its
/// records to a temporary file, fsyncs and verifies that file, and renames it over the original.
/// The original is untouched until the rename, so a complete copy of all acknowledged data always
/// exists.
///
/// A packed group replaces groups `durableThrough + 1` through `number`. A group that truncates or
/// resets the log is never merged, because that would lose the preceding summary.
struct RepackSegmentJob: DiskWork {
  private enum Stage {
    case groups
    case finishing([DiskOperation])
  }

  /// The maximum number of record bytes in a merged group.
  private static let groupByteLimit = 1 << 18
  /// The amount of buffered output that triggers a write, which keeps each step short.
  private static let writeByteCount = 1 << 18

  let number: UInt64
  private let identity: JournalIdentity
  private let lastGroup: UInt64
  /// The iterator over the original segment.
  private var iterator: SegmentIterator?
  private var stage = Stage.groups

  /// The header of the merged group being built.
  private var currentGroup: GroupHeader?
  private var records: [UInt8] = []

  /// The bytes waiting to be written at `outputOffset`.
  private var output: [UInt8] = []
  private var outputOffset = SegmentHeader.areaByteCount
  private var checksum = CRC32C()

  /// Creates a job that repacks segment `number`.
  ///
  /// Both `lastGroup` and the group after it must already be durable.
  init(
    _ number: UInt64,
    through lastGroup: UInt64,
    of identity: JournalIdentity
  ) {
    self.number = number
    self.identity = identity
    self.lastGroup = lastGroup
  }

  private var name: String { FileName.segment(number) }
  private var temporaryName: String { FileName.temporary(name) }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    switch stage {
    case .groups: return pack(reading: files)
    case .finishing(let operations):
      guard let first = operations.first else { return nil }
      stage = .finishing(Array(operations.dropFirst()))
      return first
    }
  }

  /// Merges groups until there is enough output for a write.
  private mutating func pack(reading files: any ReadableFiles) -> DiskOperation? {
    if iterator == nil { iterator = SegmentIterator(number, of: identity, reading: files) }
    guard let header = iterator?.header, header.packed == nil, header.firstGroup <= lastGroup else {
      return abandon()
    }
    while !isAtEnd, output.count < Self.writeByteCount {
      guard let group = iterator?.next(reading: files), appendGroup(group.header, group.records)
      else {
        return abandon()
      }
    }
    if isAtEnd {
      closeGroup()
      finish()
    }
    return writeOutput()
  }

  private var isAtEnd: Bool { iterator.map { $0.nextGroup > lastGroup } ?? true }

  /// Abandons the job, leaving any corruption in place for the next recovery to handle.
  private mutating func abandon() -> DiskOperation? {
    stage = .finishing([.syncDirectory])
    return .remove(temporaryName)
  }

  // MARK: Merging groups

  private mutating func appendGroup(_ header: GroupHeader, _ bytes: [UInt8]) -> Bool {
    guard let decodedRecords = try? header.decode(bytes) else { return false }
    let needsOwnGroup = decodedRecords.contains { if case .entry = $0 { false } else { true } }
    if needsOwnGroup || records.count + bytes.count > Self.groupByteLimit { closeGroup() }
    if currentGroup == nil {
      currentGroup = header
      currentGroup?.durableThrough = header.number - 1
    } else {
      currentGroup?.number = header.number
      currentGroup?.recordCount += header.recordCount
      currentGroup?.recordByteCount += header.recordByteCount
      currentGroup?.summary = header.summary
    }
    records += bytes
    if needsOwnGroup { closeGroup() }
    return true
  }

  private mutating func closeGroup() {
    guard let group = currentGroup else { return }
    let buffer = DiskBuffer(capacity: group.byteCount)
    buffer.reset(byteCount: group.byteCount)
    var writer = GroupWriter(
      buffer: buffer,
      start: 0,
      segmentOffset: outputOffset + output.count,
      salt: SegmentSalt(identity, segment: number)
    )
    writer.write(group, records: records.span)
    output += buffer.withSpan { $0.copied() }
    currentGroup = nil
    records.removeAll(keepingCapacity: true)
  }

  // MARK: Writing

  private mutating func writeOutput() -> DiskOperation {
    precondition(!output.isEmpty, "repack step produced no output")
    let bytes = output
    output = []
    checksum.update(with: bytes.span)
    defer { outputOffset += bytes.count }
    return .write(temporaryName, offset: outputOffset, bytes: bytes)
  }

  /// Queues the final operations, writing the header last because it contains the file size.
  private mutating func finish() {
    guard var header = iterator?.header else { return }
    let byteCount = outputOffset + output.count
    header.blockSize = Sector.byteCount
    header.packed = SegmentHeader.PackInfo(
      lastGroup: lastGroup,
      unpackedByteCount: header.segmentByteCount
    )
    header.segmentByteCount = byteCount
    header.reuse = nil
    var bodyChecksum = checksum
    bodyChecksum.update(with: output.span)
    let headerBytes = header.areaBytes
    let verifyOperations: [DiskOperation] = [
      .sync(temporaryName),
      .verify(
        temporaryName,
        offset: 0,
        byteCount: headerBytes.count,
        checksum: CRC32C(of: headerBytes.span).value
      ),
      .verify(
        temporaryName,
        offset: headerBytes.count,
        byteCount: byteCount - headerBytes.count,
        checksum: bodyChecksum.value
      ),
    ]
    let renameOperations: [DiskOperation] = [.rename(temporaryName, to: name), .syncDirectory]
    stage = .finishing(
      [.write(temporaryName, offset: 0, bytes: headerBytes)] + verifyOperations + renameOperations
    )
  }
}

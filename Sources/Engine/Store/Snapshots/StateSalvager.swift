package import RoostBase
import RoostWire

/// A decoder that rebuilds as much state as possible from a snapshot stream with gaps.
///
/// The input must have passed its checksums. After a gap, the salvager searches for the next item
/// boundary. It always discards the history, which a restore doesn't keep.
package struct StateSalvager {
  /// The number of bytes after a gap that must parse as items, which exceeds the largest value.
  ///
  /// A value that itself contains snapshot items therefore isn't mistaken for them.
  private static let windowByteCount = SnapshotSection.itemByteLimit
  private static let itemHeaderByteCount = 5

  private var decoder: StateDecoder
  private let values: SnapshotValues
  private let machine: any ReplicatedMachine
  private var buffer: [UInt8] = []
  /// The stream offset of the first buffered byte.
  private var bufferOffset = 0
  /// The first section that the current gap may affect, or `nil` at a known item boundary.
  private var gapStart: SnapshotSection?
  /// The earliest section that the next item can belong to.
  private var section = SnapshotSection.header
  private var hasReachedEnd = false
  private var isSkippingMachinePart = false
  private var lastKey: [UInt8]?
  private var maxRevision: UInt64 = 0
  private var nextPosition: UInt64 = 0
  /// The leases that were found after a gap, whose slots are unknown.
  private var strayLeases: [LeaseRecord] = []
  private var losses = SalvageLosses()

  /// Creates a salvager that reads referenced values from `values`.
  package init(machine: any ReplicatedMachine, values: SnapshotValues) {
    decoder = StateDecoder(machine: machine)
    self.machine = machine
    self.values = values
  }

  /// Decodes the bytes at `offset` in the stream, treating any bytes skipped before them as lost.
  ///
  /// Throws only if the application's state machine is incompatible with the data.
  package mutating func add(_ bytes: [UInt8], at offset: Int) throws(WireError) {
    if offset != bufferOffset + buffer.count {
      try decodeBuffer(isBeforeGap: true)
      (buffer, bufferOffset) = ([], offset)
    }
    buffer += bytes
    try decodeBuffer(isBeforeGap: false)
  }

  /// Returns the salvaged state and its losses.
  ///
  /// `time` is used if the state's own header was lost.
  package mutating func finish(
    time: ClusterTime
  ) throws(WireError) -> (state: ReplicatedState, losses: SalvageLosses) {
    try decodeBuffer(isBeforeGap: true)
    if !hasReachedEnd { endGap(at: .end, key: nil) }
    guard var state = decoder.state.take() else { preconditionFailure("gap left no state") }
    let isHeaderLost = losses.sections.contains(.header)
    if isHeaderLost { state.time = time }
    let revision = isHeaderLost ? maxRevision : state.keyspace.revision
    state.keyspace.restartHistory(at: revision, position: nextPosition)
    if isHeaderLost { state.inferEpoch() }
    try state.rebuildTables(adding: strayLeases, &losses)
    return (state, losses)
  }

  private mutating func decodeBuffer(isBeforeGap: Bool) throws(WireError) {
    guard gapStart == nil || isBeforeGap || buffer.count >= Self.windowByteCount else { return }
    let bytes = buffer
    var offset = 0
    if gapStart != nil {
      while offset < bytes.count, !isItemBoundary(offset, in: bytes) { offset += 1 }
    }
    while let (section, end) = Self.item(at: offset, in: bytes), end <= bytes.count {
      try decode(bytes.span.extracting(offset..<end), of: section, at: bufferOffset + offset)
      offset = end
    }
    if isBeforeGap, gapStart == nil {
      gapStart = Self.item(at: offset, in: bytes)?.section ?? section
    }
    guard offset > 0 else { return }
    buffer = Array(bytes[offset...])
    bufferOffset += offset
  }

  /// Parses the item header at `offset`, or returns `nil` if it is incomplete or invalid.
  private static func item(
    at offset: Int,
    in bytes: [UInt8]
  ) -> (section: SnapshotSection, end: Int)? {
    guard offset + itemHeaderByteCount <= bytes.count,
      let section = SnapshotSection(rawValue: bytes[offset])
    else { return nil }
    let byteCount = Int(bytes.load(at: offset + 1, as: UInt32.self))
    guard (1...SnapshotSection.itemByteLimit).contains(byteCount) else { return nil }
    return (section, offset + itemHeaderByteCount + byteCount)
  }

  /// Returns whether the bytes from `start` to the end of the buffer are well-formed items.
  private func isItemBoundary(_ start: Int, in bytes: [UInt8]) -> Bool {
    var (offset, earliest) = (start, max(section, .records))
    var (recordCount, itemCount) = (0, 0)
    while offset + Self.itemHeaderByteCount <= bytes.count {
      guard let (section, end) = Self.item(at: offset, in: bytes), section >= earliest else {
        return false
      }
      guard end <= bytes.count else { break }
      var body = bytes.span.extracting(offset + Self.itemHeaderByteCount..<end)
      if section == .end { return end == bytes.count && body.count == 12 }
      if section == .records {
        guard (try? RecordImage(decoding: &body)) != nil, body.isEmpty else { return false }
        recordCount += 1
      }
      (offset, earliest, itemCount) = (end, section, itemCount + 1)
    }
    // Only records have enough structure to be recognized individually.
    return recordCount > 0 || itemCount >= 4
  }

  private mutating func decode(
    _ item: borrowing Span<UInt8>,
    of section: SnapshotSection,
    at offset: Int
  ) throws(WireError) {
    guard section != .records else { return try decodeRecord(item, at: offset) }
    endGap(at: section, key: nil)
    // The header and the users are single items.
    self.section = section == .header || section == .users ? section.next ?? .end : section
    var body = item.extracting(droppingFirst: Self.itemHeaderByteCount)
    let isDamaged = losses.sections.contains(section)
    switch section {
    case .end: hasReachedEnd = true
    case .changes: break
    case .sessions where isDamaged, .locks where isDamaged, .lockRequests where isDamaged,
      .lockEntries where isDamaged:
      break
    case .leases where isDamaged:
      // An occupied slot has a kind of 1, then its generation and free list link.
      guard body[0] == 1, body.count > 9 else { return }
      body = body.extracting(droppingFirst: 9)
      strayLeases.append(try LeaseRecord(decoding: &body))
    case .machine where isSkippingMachinePart: isSkippingMachinePart = body[0] == 1
    default: try decoder.decodeItem(&body, of: section)
    }
  }

  private mutating func decodeRecord(
    _ item: borrowing Span<UInt8>,
    at offset: Int
  ) throws(WireError) {
    let body = item.extracting(droppingFirst: Self.itemHeaderByteCount)
    var input = body.extracting(...)
    let image = try RecordImage(decoding: &input)
    let key = body.extracting(image.key).copied()
    endGap(at: .records, key: key)
    section = .records
    defer { lastKey = key }
    maxRevision = max(maxRevision, image.metadata.modified)
    nextPosition = max(nextPosition, image.metadata.position.addingSaturating(1))
    guard image.metadata.version != 0 else { return }
    if let (checksum, location) = image.reference {
      let file = try? values.file(of: location.snapshot)
      let value = file?.read(location.offset, image.valueByteCount, true) ?? []
      var actual = CRC32C(of: key.span)
      actual.update(with: value.span)
      guard value.count == image.valueByteCount, actual.value == checksum else {
        return losses.addKey(key, after: lastKey)
      }
    }
    var recordIndex = RestoredRecordIndex(from: .max)
    let values = values
    _ = try decoder.state?.keyspace.restoreRecords(
      from: item,
      startingAt: UInt64(offset),
      values: values,
      indexingInto: &recordIndex
    )
  }

  /// Records the losses of the current gap, if any, which ends at an item of section `end`.
  private mutating func endGap(at end: SnapshotSection, key: [UInt8]?) {
    guard let start = gapStart.take() else { return }
    var sections = SnapshotSection.allCases.filter { $0 >= start && $0 <= end }
    if end == .users { sections.removeLast() }
    losses.sections.formUnion(sections)
    if sections.contains(.records) { losses.keyGaps.append((lastKey, key)) }
    if sections.contains(.machine) {
      decoder.machineBuffer = []
      isSkippingMachinePart = true
    }
    guard sections.contains(.header) else { return }
    var state = ReplicatedState()
    state.keyspace.restartHistory(at: .max)
    state.level = state.level.with(machine: machine is OpaqueMachine ? 0 : machine.version)
    state.machine = machine
    decoder.header = SnapshotHeader(of: state)
    decoder.state = state
  }
}

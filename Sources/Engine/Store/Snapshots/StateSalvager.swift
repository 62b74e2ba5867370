package import RoostBase
import RoostWire

/// A decoder that rebuilds as much state as possible from a snapshot stream with gaps.
///
/// The input must have passed its checksums. After a gap, the salvager resumes at the next
/// ``SnapshotSection/marker``. It always discards the history, which a restore doesn't keep.
package struct StateSalvager {
  private static let itemHeaderByteCount = 5

  private var decoder: StateDecoder
  private let machine: any ReplicatedMachine
  /// The stream's marker item, or `nil` if it is unknown and nothing after a gap can be trusted.
  private let marker: [UInt8]?
  private var buffer: [UInt8] = []
  /// The stream offset of the first buffered byte.
  private var bufferOffset = 0
  /// The first section that the current gap may affect, or `nil` if there is no such gap.
  private var gapStart: SnapshotSection?
  /// Whether the buffer starts at an item boundary.
  private var isAtBoundary = true
  /// The earliest section that the next item can belong to.
  private var section = SnapshotSection.header
  private var hasReachedEnd = false
  private var isSkippingMachinePart = false
  private var lastKey: [UInt8]?
  private var maxRevision = Revision.initial
  private var nextPosition: UInt64 = 0
  /// The leases that were found after a gap, whose slots are unknown.
  private var strayLeases: [LeaseRecord] = []
  private var losses = SalvageLosses()

  /// Creates a salvager for a state that must fit in `budget`.
  package init(machine: any ReplicatedMachine, budget: MemoryBudget, stateHash: UInt64?) {
    marker = stateHash.map(SnapshotSection.marker)
    decoder = StateDecoder(machine: machine)
    decoder.budget = budget
    self.machine = machine
  }

  /// Returns the contents of a stream's end item, or `nil` if the chunk doesn't end with one.
  package static func summary(inLastChunk chunk: [UInt8]) -> (stateHash: UInt64, epoch: UInt64)? {
    let body = chunk.count - SnapshotSection.endByteCount
    guard body >= itemHeaderByteCount,
      case (.end, chunk.count)? = item(at: body - itemHeaderByteCount, in: chunk)
    else { return nil }
    return (chunk.load(at: body), chunk.load(at: body + 8))
  }

  /// Decodes the bytes at `offset` in the stream, treating any bytes skipped before them as lost.
  ///
  /// Throws only if the data doesn't fit in memory or is incompatible with the state machine.
  package mutating func add(_ bytes: [UInt8], at offset: Int) throws(WireError) {
    if offset != bufferOffset + buffer.count {
      beginGap()
      buffer = []
      bufferOffset = offset
    }
    buffer += bytes
    try decodeBuffer()
  }

  /// Returns the salvaged state and its losses.
  ///
  /// `time` and `epoch` are used if the state's own header was lost.
  package mutating func finish(
    time: ClusterTime,
    epoch: UInt64?
  ) throws(WireError) -> (state: ReplicatedState, losses: SalvageLosses) {
    beginGap()
    if !hasReachedEnd { endGap(at: .end, key: nil) }
    guard var state = decoder.state.take() else { preconditionFailure("gap left no state") }
    let isHeaderLost = losses.sections.contains(.header)
    if isHeaderLost { state.time = time }
    let revision = isHeaderLost ? maxRevision : state.keyspace.revision
    state.keyspace.restartHistory(at: revision, position: nextPosition)
    if isHeaderLost, let epoch { state.replaceLostEpoch(with: epoch) }
    try state.rebuildTables(adding: strayLeases, &losses)
    return (state, losses)
  }

  private mutating func beginGap() {
    // The buffer holds the start of the first lost item, if any.
    let next = isAtBoundary ? Self.item(at: 0, in: buffer)?.section : nil
    gapStart = gapStart ?? next.flatMap { $0 == .marker ? nil : $0 } ?? section
    isAtBoundary = false
  }

  private mutating func decodeBuffer() throws(WireError) {
    let bytes = buffer
    var offset = 0
    while !isAtBoundary, let marker, offset + marker.count <= bytes.count {
      isAtBoundary = bytes[offset...].starts(with: marker)
      if !isAtBoundary { offset += 1 }
    }
    while isAtBoundary, let (section, end) = Self.item(at: offset, in: bytes), end <= bytes.count {
      try decode(bytes.span.extracting(offset..<end), of: section)
      offset = end
    }
    if !isAtBoundary, marker == nil { offset = bytes.count }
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

  private mutating func decode(
    _ item: borrowing Span<UInt8>,
    of section: SnapshotSection
  ) throws(WireError) {
    guard section != .marker else { return }
    guard section != .records else { return try decodeRecord(item) }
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

  private mutating func decodeRecord(_ item: borrowing Span<UInt8>) throws(WireError) {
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
    var recordIndex = RestoredRecordIndex(from: .max)
    _ = try decoder.state?.keyspace.restoreRecords(
      from: item,
      omitsValues: false,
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
    state.keyspace.restartHistory(at: Revision(.max))
    state.level = state.level.with(machine: machine is OpaqueMachine ? 0 : machine.version)
    state.machine = machine
    decoder.header = SnapshotHeader(of: state)
    decoder.state = state
  }
}

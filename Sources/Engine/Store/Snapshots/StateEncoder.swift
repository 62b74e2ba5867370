package import RoostBase
import RoostWire

/// A streaming encoder that serializes the replicated state as a sequence of snapshot chunks.
///
/// Equal states produce identical streams. A stream consists of items in ``SnapshotSection`` order.
/// It starts with a header and finishes with an end item, which holds the state hash, the epoch,
/// and the `StreamHash` of all preceding bytes, with 8 bytes each. Each item has this layout:
///
///     size  field
///     1     section
///     4     body length
///     ...   body
///
/// A ``SnapshotSection/marker`` starts each section after the header, and recurs within long ones.
///
/// A chunk holds about ``chunkByteCount`` bytes of complete items, which bounds the buffering in
/// both the encoder and the decoder. If the live state overwrites a record during encoding, the old
/// record stays in memory until all key versions have been encoded.
package struct StateEncoder: Sendable {
  package static let version: UInt32 = 7
  static let magic: UInt64 = 0x4554_4154_5354_534F
  /// The target chunk size, which the items after the last marker in a chunk may exceed.
  package static let chunkByteCount = 1 << 18
  /// The target distance between markers, in bytes.
  ///
  /// A salvage resumes at the first marker after a damaged region, so it can lose about this much
  /// intact data as well.
  private static let markerInterval = 1 << 14

  private var state: ReplicatedState
  /// The hash of the state that the stream decodes to.
  package let stateHash: UInt64
  /// Whether to leave out everything that could reveal a deleted value.
  private var isBackup = false
  private let header: SnapshotHeader
  /// The sum of the hashes of the live records written so far.
  private var recordHash: UInt64 = 0
  private var records: RecordStream
  private var section: SnapshotSection? = .header
  /// The index of the next element in the current section.
  private var index = 0
  /// The size of the current chunk at which the next marker is due.
  private var runEnd = 0
  /// The last key written, used to resume a section that is stored as a tree.
  private var lastKey: [UInt8]?
  private var checksum = StreamHash()
  /// One flag per change, set if a later change modifies the same key.
  ///
  /// The flags are kept only while the changes section is being written.
  private var supersededFlags: [Bool] = []
  /// An iterator over the remaining parts of the application's state machine.
  private var machineParts: (any SnapshotPartIterator)?
  /// The unwritten bytes of the current state machine part.
  private var pendingPart: ArraySlice<UInt8> = []
  /// The reason that encoding failed, or `nil` if it hasn't failed.
  package private(set) var failure: SnapshotFailure?

  /// Creates an encoder for a point-in-time copy of `state`.
  package init(of state: ReplicatedState) {
    self.state = state
    stateHash = state.stateHash
    header = SnapshotHeader(of: state)
    records = self.state.keyspace.takeRecords()
  }

  /// Creates an encoder that omits deleted and overwritten values.
  ///
  /// These can be in the history and in stored replies. A restore discards the history and ends all
  /// sessions anyway.
  package init(backupOf state: ReplicatedState) {
    var state = state
    state.keyspace.releaseHistory()
    self.init(of: state)
    isBackup = true
  }

  /// Returns the next chunk, or `nil` at the end of the stream or after a ``failure``.
  package mutating func nextChunk() -> [UInt8]? {
    guard section != nil else { return nil }
    var chunk: [UInt8] = []
    chunk.reserveCapacity(Self.chunkByteCount + 2 * Self.markerInterval)
    while let section, chunk.count < Self.chunkByteCount {
      if section != .header { chunk += SnapshotSection.marker(stateHash: stateHash) }
      runEnd = chunk.count + Self.markerInterval
      let isFinished =
        switch section {
        case .header: writeHeader(into: &chunk)
        case .records: writeRecords(into: &chunk)
        case .changes: writeChanges(into: &chunk)
        case .sessions: writeSessions(into: &chunk)
        case .leases: write(state.leases.slots, into: &chunk)
        case .locks: write(state.locks.records, into: &chunk)
        case .lockRequests: write(state.locks.requests, into: &chunk)
        case .lockEntries: write(state.locks.entries, into: &chunk)
        case .bindings: write(state.locks.bindings, into: &chunk)
        case .oneShots: write(state.replyCache.replies, into: &chunk)
        case .timers: writeTimers(into: &chunk)
        case .users: writeUsers(into: &chunk)
        case .machine: writeMachine(into: &chunk)
        case .end: writeEnd(into: &chunk)
        case .marker: preconditionFailure("markers don't have a section of their own")
        }
      guard failure == nil else {
        self.section = nil
        return nil
      }
      guard isFinished else { continue }
      index = 0
      lastKey = nil
      self.section = section.next
    }
    checksum.update(with: chunk.span)
    return chunk
  }

  private static func appendItem(
    _ section: SnapshotSection,
    _ body: (inout [UInt8]) -> Void,
    to chunk: inout [UInt8]
  ) {
    chunk.append(section.rawValue)
    let start = chunk.count
    chunk.append(littleEndian: UInt32(0))
    body(&chunk)
    chunk.overwrite(at: start, littleEndian: UInt32(chunk.count - start - 4))
  }

  private func writeHeader(into chunk: inout [UInt8]) -> Bool {
    Self.appendItem(
      .header,
      { body in
        body.append(littleEndian: Self.magic)
        body.append(littleEndian: Self.version)
        header.encode(into: &body)
      },
      to: &chunk
    )
    return true
  }

  private func writeEnd(into chunk: inout [UInt8]) -> Bool {
    chunk.append(SnapshotSection.end.rawValue)
    chunk.append(littleEndian: UInt32(SnapshotSection.endByteCount))
    chunk.append(littleEndian: stateHash)
    chunk.append(littleEndian: header.epoch)
    var checksum = checksum
    checksum.update(with: chunk.span)
    chunk.append(littleEndian: checksum.value)
    return true
  }

  private mutating func writeRecords(into chunk: inout [UInt8]) -> Bool {
    while chunk.count < runEnd {
      var hash: UInt64 = 0
      var corruption: SnapshotFailure?
      let hasRecord = records.next { [isBackup] record in
        guard !isBackup || !record.isTombstone else { return }
        if !record.isTombstone { hash = record.hash }
        // Check for memory corruption now. The file's checksums would be computed from the corrupt
        // bytes, so the snapshot would look valid but fail its state hash check when loaded.
        corruption = record.corruption
        Self.appendItem(.records, { record.encodeForSnapshot(into: &$0) }, to: &chunk)
      }
      recordHash &+= hash
      failure = corruption
      if !hasRecord, recordHash != state.keyspace.hash {
        failure = .memoryCorruption("the keys do not match the state hash")
      }
      guard hasRecord, failure == nil else { return true }
    }
    return false
  }

  private mutating func write(_ tree: RecordTree, into chunk: inout [UInt8]) -> Bool {
    guard let section else { return true }
    var isFinished = true
    let start = lastKey.map { $0 + [0] } ?? []
    var last: KeyRecord?
    tree.visit(from: start.span, to: nil) { record in
      guard chunk.count < runEnd else {
        isFinished = false
        return false
      }
      if isBackup, section == .oneShots {
        Self.appendItem(section, { ReplyCache.encodeWithoutValues(record, into: &$0) }, to: &chunk)
      } else {
        Self.appendItem(section, { record.encodeForSnapshot(into: &$0) }, to: &chunk)
      }
      last = record
      return true
    }
    lastKey = last?.key ?? lastKey
    return isFinished
  }

  private mutating func writeSessions(into chunk: inout [UInt8]) -> Bool {
    while index <= state.sessions.slotCount, chunk.count < runEnd {
      if isBackup, index < state.sessions.slotCount {
        _ = state.sessions.update(UInt32(index)) { $0.replies = StoredReplies() }
      }
      Self.appendItem(.sessions, { state.sessions.encodeSlot(index, into: &$0) }, to: &chunk)
      index += 1
    }
    return index > state.sessions.slotCount
  }

  private mutating func write<Element: SnapshotElement>(
    _ table: SlotTable<Element>,
    into chunk: inout [UInt8]
  ) -> Bool {
    guard let section else { return true }
    while index <= table.slotCount, chunk.count < runEnd {
      // The extra item after the last slot holds the head of the table's free list.
      Self.appendItem(section, { table.encodeSlot(index, into: &$0) }, to: &chunk)
      index += 1
    }
    return index > table.slotCount
  }

  private mutating func writeChanges(into chunk: inout [UInt8]) -> Bool {
    // One sequential pass over the change log is much cheaper than a tree lookup per change.
    if index == 0 { supersededFlags = state.keyspace.changes.supersededFlags }
    let first = state.keyspace.changes.firstPosition
    let count = state.keyspace.changes.count
    while index < count, chunk.count < runEnd {
      let change = state.keyspace.changes[first + UInt64(index)]
      // Every version that isn't the newest is the previous version in a later change.
      failure = change.previous?.corruption
      guard failure == nil else { return true }
      let isNewest = !supersededFlags[index]
      Self.appendItem(.changes, { encode(change, isNewest: isNewest, into: &$0) }, to: &chunk)
      index += 1
      state.keyspace.releaseChanges(before: first + UInt64(index))
    }
    guard index >= count else { return false }
    supersededFlags = []
    // Release the records so that the live state can free the ones it has since overwritten.
    records = RecordStream(nil, in: nil)
    state.keyspace.releaseRecords()
    return true
  }

  /// Encodes a change as its time, flags, record, and previous record.
  ///
  /// The newest version of a key is already in the records section, so only its key is written. A
  /// previous record that appears in an earlier change is written as that change's position.
  private func encode(_ change: KeyChange, isNewest: Bool, into body: inout [UInt8]) {
    change.time.encode(into: &body)
    let first = state.keyspace.changes.firstPosition
    let needsPrevious = change.previous.map { $0.position < first } ?? false
    body.append((isNewest ? 1 : 0) | (change.previous == nil ? 0 : 2) | (needsPrevious ? 4 : 0))
    if isNewest {
      body.append(short: change.record.key)
    } else {
      change.record.encodeForSnapshot(into: &body)
    }
    guard let previous = change.previous else { return }
    if needsPrevious {
      previous.encodeForSnapshot(into: &body)
    } else {
      body.append(littleEndian: previous.position)
    }
  }

  /// Writes the user table as a single item, or omits it if it has never been used.
  private func writeUsers(into chunk: inout [UInt8]) -> Bool {
    if !state.users.isUnused {
      Self.appendItem(.users, { state.users.encode(into: &$0) }, to: &chunk)
    }
    return true
  }

  private mutating func writeTimers(into chunk: inout [UInt8]) -> Bool {
    while index < state.timers.count, chunk.count < runEnd {
      Self.appendItem(.timers, { state.timers.element(at: index).encode(into: &$0) }, to: &chunk)
      index += 1
    }
    return index >= state.timers.count
  }

  /// Writes the parts of the application's state machine, splitting large parts across items.
  private mutating func writeMachine(into chunk: inout [UInt8]) -> Bool {
    guard let machine = state.machine else { return true }
    if machineParts == nil, let writer = state.machineWriterForSnapshot {
      Self.appendItem(
        .machine,
        { $0 += [ReplicatedState.machineWriterFlag] + writer.encoded() },
        to: &chunk
      )
    }
    do {
      var parts = self.machineParts ?? machine.makeParts()
      defer { self.machineParts = parts }
      while chunk.count < runEnd {
        if pendingPart.isEmpty {
          guard let next = try parts.next() else { return true }
          try parts.verify(next)
          pendingPart = next[...]
        }
        let fragment = pendingPart.prefix(Self.chunkByteCount)
        pendingPart = pendingPart.dropFirst(fragment.count)
        Self.appendItem(
          .machine,
          { [isLast = pendingPart.isEmpty] body in
            body.append(isLast ? 0 : 1)
            body += fragment
          },
          to: &chunk
        )
      }
      return false
    } catch {
      failure = .other("failed to encode the application's state machine: \(error)")
      return true
    }
  }
}

/// The sections of a snapshot, in stream order.
enum SnapshotSection: UInt8, Comparable, CaseIterable, Sendable {
  case header = 0
  case records
  case changes
  case sessions
  case leases
  case locks
  case lockRequests
  case lockEntries
  case bindings
  case oneShots
  case timers
  /// The users and their permissions, encoded as a ``UserTable``.
  case users
  /// The parts of the application's state machine.
  ///
  /// Each item starts with a flag byte that is 1 if the part continues in the next item. The
  /// first item has a flag of 2 if it holds the writer's `MachineIdentity`.
  case machine
  case end
  /// An item that holds the state hash, and can appear between any two others.
  ///
  /// After a gap, a salvage resumes at a marker. A client can store a value that looks like any
  /// other item, but not one that contains the hash of a later state.
  case marker

  /// Returns the complete marker item of a state.
  static func marker(stateHash: UInt64) -> [UInt8] {
    var item = [marker.rawValue]
    item.append(littleEndian: UInt32(8))
    item.append(littleEndian: stateHash)
    return item
  }

  /// The next section, or `nil` after the last one.
  var next: SnapshotSection? { self == .end ? nil : Self(rawValue: rawValue + 1) }

  /// Returns the body range of the item at `offset`, or `nil` unless it's a complete item of this
  /// section.
  @inline(__always)
  func itemBodyRange(at offset: Int, in input: borrowing Span<UInt8>) -> Range<Int>? {
    let start = offset + Self.headerByteCount
    guard input.count >= start, input[offset] == rawValue else { return nil }
    let byteCount = Int(input.load(at: offset + 1, as: UInt32.self))
    guard byteCount <= Self.itemByteLimit, byteCount <= input.count - start else { return nil }
    return start..<start + byteCount
  }

  /// The size of an item's section tag and length.
  private static let headerByteCount = 5
  /// The size of the end item's body.
  static let endByteCount = 24
  /// The maximum size of an item.
  ///
  /// The largest is a node's session, whose last reply can take it past its limit of 8 MiB.
  static let itemByteLimit = 16 << 20

  static func < (left: SnapshotSection, right: SnapshotSection) -> Bool {
    left.rawValue < right.rawValue
  }
}

/// The scalar fields of the replicated state.
///
///     size  field
///     80    epoch, time, applied index, transcript, revision, oldest revision, compacted revision,
///           first change position, last fencing token, footprint (8 bytes each)
///     ...   ``StateLimits`` (8 bytes per limit)
///     4     feature level, as a `LevelChange`
///     ...   ``ClusterSettings``
///     ...   ``HistoryHolds``
///     40    ``PeakUsage``
struct SnapshotHeader {
  var epoch: UInt64
  var time: ClusterTime
  var appliedIndex: UInt64
  var transcript: UInt64
  var revision: Revision
  var oldestRevision: Revision
  var firstChange: UInt64
  var lastToken: LockToken
  /// The state's ``ReplicatedState/footprint``, which shows in advance whether it fits in memory.
  var footprint: UInt64
  var limits: StateLimits
  var level: LevelChange
  var compactedRevision: Revision
  var settings: ClusterSettings
  var holds: HistoryHolds
  var peakUsage: PeakUsage

  init(of state: ReplicatedState) {
    epoch = state.epoch
    time = state.time
    appliedIndex = state.appliedIndex.rawValue
    transcript = state.outputHash
    revision = state.keyspace.revision
    oldestRevision = state.keyspace.oldestRevision
    firstChange = state.keyspace.changes.firstPosition
    lastToken = state.locks.lastToken
    footprint = state.footprint
    limits = state.limits
    level = LevelChange(state.level, isHeld: state.isLevelHeld)
    compactedRevision = state.keyspace.compactedRevision
    settings = state.settings
    holds = state.keyspace.holds
    peakUsage = state.peakUsage
  }
}

extension SnapshotHeader: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    epoch = try input.read()
    time = try ClusterTime(decoding: &input)
    appliedIndex = try input.read()
    transcript = try input.read()
    revision = try Revision(decoding: &input)
    oldestRevision = try Revision(decoding: &input)
    compactedRevision = try Revision(decoding: &input)
    firstChange = try input.read()
    lastToken = try LockToken(decoding: &input)
    footprint = try input.read()
    limits = try StateLimits(decoding: &input)
    level = try LevelChange(decoding: &input)
    settings = try ClusterSettings(decoding: &input)
    holds = try HistoryHolds(decoding: &input)
    peakUsage = try PeakUsage(decoding: &input)
  }

  func encode(into output: inout [UInt8]) {
    for field in [
      epoch, time.rawValue, appliedIndex, transcript, revision.rawValue, oldestRevision.rawValue,
      compactedRevision.rawValue, firstChange, lastToken.rawValue, footprint,
    ] {
      output.append(littleEndian: field)
    }
    limits.encode(into: &output)
    level.encode(into: &output)
    settings.encode(into: &output)
    holds.encode(into: &output)
    peakUsage.encode(into: &output)
  }
}

extension StateLimits: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init()
    for field in Self.intFields {
      guard let count = Int(exactly: try input.read(UInt64.self)) else { throw .invalid("limit") }
      self[keyPath: field] = count
    }
    for field in Self.uint64Fields { self[keyPath: field] = try input.read() }
  }

  package func encode(into output: inout [UInt8]) {
    for field in Self.intFields { output.append(littleEndian: UInt64(self[keyPath: field])) }
    for field in Self.uint64Fields { output.append(littleEndian: self[keyPath: field]) }
  }

  private static var intFields: [WritableKeyPath<StateLimits, Int>] {
    [
      \.storedReplyBytes, \.sessions, \.leases, \.lockRequests, \.bindings, \.oneShots,
      \.replyBytes,
      \.oneShotBytes, \.totalStoredReplyBytes,
      \.scanKeys, \.cleanupSteps, \.pageKeys, \.pageBytes, \.maxListItems, \.minCompactionBytes,
      \.claimKeys, \.spareTimers,
    ]
  }

  private static var uint64Fields: [WritableKeyPath<StateLimits, UInt64>] {
    [
      \.requestWindow, \.maxOneShotTTL, \.historyRevisions, \.historyAge, \.historyBytes,
      \.minHistoryBytes, \.largeRevisionBytes,
    ]
  }
}

package import RoostBase
import RoostWire

/// A state as a stream of chunks, from which another replica makes the same state.
///
/// The stream is a function of the state alone, byte for byte. It begins with a header, ends with an end
/// mark that carries the state's hash (8 bytes) and a CRC-32C of all that is before the mark, and consists of items in the order of ``SnapshotSection``. A chunk
/// holds whole items, and only as many as fit ``chunkByteCount``, so that neither side needs more memory
/// than that beside the state. What the original overwrites meanwhile is kept until all versions are written.
///
/// An item:
///
///     size  field
///     1     section
///     4     length of the rest
///     ...   body
///
/// Values that lie in the files of earlier snapshots can be left there: ``RecordImage``. Then the stream is no longer a function of the
/// state alone, and its version is another.
package struct StateEncoder: Sendable {
  package static let version: UInt32 = 2
  static let incrementalVersion: UInt32 = 3
  static let magic: UInt64 = 0x4554_4154_5354_534F
  /// Chunks are about this long, unless a single record is longer.
  package static let chunkByteCount = 1 << 18

  private var state: ReplicatedState
  /// The earlier snapshots whose files have values of this one.
  private let baseSnapshots: Set<UInt64>
  private var records: RecordStream
  private var section: SnapshotSection? = .header
  /// How far the section is: the next slot or position.
  private var index = 0
  /// For the sections that are small maps: the last key.
  private var lastKey: [UInt8]?
  private var checksum = CRC32C()
  /// Whether changes are no longer the newest of their keys, while they are written.
  private var isSuperseded: [Bool] = []
  /// What is left of the application's own state machine.
  private var parts: (any MachineParts)?
  /// What is left of its part that is being written.
  private var part: ArraySlice<UInt8> = []
  /// Why there can be no snapshot of this state.
  package private(set) var failure: String?

  /// Prepares to write `state` as it is now; later changes of the original don't matter.
  ///
  /// It may lean on earlier snapshots whose files stay for as long as this one.
  package init(of state: ReplicatedState, basedOn baseSnapshots: Set<LogIndex> = []) {
    self.state = state
    self.baseSnapshots = Set(baseSnapshots.map(\.rawValue))
    records = self.state.keyspace.takeRecords()
  }

  /// The next chunk, or nil after the last and after a ``failure``.
  package mutating func nextChunk() -> [UInt8]? {
    guard section != nil else { return nil }
    var chunk: [UInt8] = []
    chunk.reserveCapacity(Self.chunkByteCount + 4096)
    while let section, chunk.count < Self.chunkByteCount {
      let isFinished =
        switch section {
        case .header: writeHeader(into: &chunk)
        case .records: writeRecords(into: &chunk)
        case .changes: writeChanges(into: &chunk)
        case .sessions: write(state.sessions, into: &chunk)
        case .leases: write(state.leases.slots, into: &chunk)
        case .locks: write(state.locks.locks, into: &chunk)
        case .claims: write(state.locks.lockRequests, into: &chunk)
        case .parts: write(state.locks.entries, into: &chunk)
        case .bindings: write(state.locks.bindings, into: &chunk)
        case .oneShots: write(state.replyCache.replies, into: &chunk)
        case .timers: writeTimers(into: &chunk)
        case .users: writeUsers(into: &chunk)
        case .machine: writeMachine(into: &chunk)
        case .deferredCommands: writeDeferredCommands(into: &chunk)
        case .end: writeEnd(into: &chunk)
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

  private static func item(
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
    Self.item(
      .header,
      { body in
        body.append(littleEndian: Self.magic)
        body.append(littleEndian: baseSnapshots.isEmpty ? Self.version : Self.incrementalVersion)
        SnapshotHeader(of: state).encode(into: &body)
      },
      to: &chunk
    )
    return true
  }

  private mutating func writeEnd(into chunk: inout [UInt8]) -> Bool {
    checksum.update(with: chunk.span)
    let body = { (body: inout [UInt8]) in
      body.append(littleEndian: state.stateHash)
      body.append(littleEndian: checksum.value)
    }
    Self.item(.end, body, to: &chunk)
    return true
  }

  private mutating func writeRecords(into chunk: inout [UInt8]) -> Bool {
    let (values, baseSnapshots) = (state.keyspace.values, baseSnapshots)
    while chunk.count < Self.chunkByteCount {
      let isThere = records.next { record in
        Self.item(
          .records,
          { record.encodeForSnapshot(into: &$0, from: values, leaningOn: baseSnapshots) },
          to: &chunk
        )
      }
      guard isThere else { return true }
    }
    return false
  }

  private func encode(_ record: KeyRecord, into body: inout [UInt8]) {
    record.encodeForSnapshot(into: &body, from: state.keyspace.values, leaningOn: baseSnapshots)
  }

  private mutating func write(_ map: RecordTree, into chunk: inout [UInt8]) -> Bool {
    guard let section else { return true }
    var isFinished = true
    let start = lastKey.map { $0 + [0] } ?? []
    var last: KeyRecord?
    map.visit(from: start.span, to: nil) { record in
      guard chunk.count < Self.chunkByteCount else {
        isFinished = false
        return false
      }
      Self.item(section, { record.encodeForSnapshot(into: &$0) }, to: &chunk)
      last = record
      return true
    }
    lastKey = last?.key ?? lastKey
    return isFinished
  }

  private mutating func write<Element: SnapshotElement>(
    _ table: SlotTable<Element>,
    into chunk: inout [UInt8]
  ) -> Bool {
    guard let section else { return true }
    while index <= table.slotCount, chunk.count < Self.chunkByteCount {
      // The last item of a table is where its free slots begin.
      Self.item(section, { table.encodeSlot(index, into: &$0) }, to: &chunk)
      index += 1
    }
    return index > table.slotCount
  }

  private mutating func writeChanges(into chunk: inout [UInt8]) -> Bool {
    // A look at each change's past, in order, is much less than a search for each key.
    if index == 0 { isSuperseded = state.keyspace.changes.isSuperseded }
    let (first, count) = (state.keyspace.changes.first, state.keyspace.changes.count)
    while index < count, chunk.count < Self.chunkByteCount {
      let change = state.keyspace.changes[first + UInt64(index)]
      let isNewest = !isSuperseded[index]
      Self.item(.changes, { encode(change, isNewest: isNewest, into: &$0) }, to: &chunk)
      index += 1
      state.keyspace.releaseChanges(before: first + UInt64(index))
    }
    guard index >= count else { return false }
    isSuperseded = []
    // Nothing may be made of values that could not be read.
    failure = state.keyspace.values.fault
    // What the original has overwritten meanwhile was kept for this copy alone.
    records = RecordStream(nil, in: nil)
    state.keyspace.releaseRecords()
    return true
  }

  /// A change: its time, the version it made, and the one before if no earlier change has it.
  ///
  /// A version that is the newest of its key stands among the records already: its key is enough.
  private func encode(_ change: KeyChange, isNewest: Bool, into body: inout [UInt8]) {
    body.append(littleEndian: change.time)
    let first = state.keyspace.changes.first
    let needsPrevious = change.previous.map { $0.position < first } ?? false
    body.append((isNewest ? 1 : 0) | (change.previous == nil ? 0 : 2) | (needsPrevious ? 4 : 0))
    if isNewest {
      body.append(short: change.record.key)
    } else {
      encode(change.record, into: &body)
    }
    guard let previous = change.previous else { return }
    if needsPrevious {
      encode(previous, into: &body)
    } else {
      body.append(littleEndian: previous.position)
    }
  }

  /// All users are one item; where there never was one, there is none.
  private func writeUsers(into chunk: inout [UInt8]) -> Bool {
    if !state.users.isUnused {
      Self.item(.users, { state.users.encode(into: &$0) }, to: &chunk)
    }
    return true
  }

  private mutating func writeTimers(into chunk: inout [UInt8]) -> Bool {
    while index < state.timers.count, chunk.count < Self.chunkByteCount {
      Self.item(.timers, { state.timers.element(at: index).encode(into: &$0) }, to: &chunk)
      index += 1
    }
    return index >= state.timers.count
  }

  private mutating func writeDeferredCommands(into chunk: inout [UInt8]) -> Bool {
    guard let commands = (state.machine as? OpaqueMachine)?.deferredCommands else { return true }
    while index < commands.count, chunk.count < Self.chunkByteCount {
      Self.item(.deferredCommands, { commands[index].encode(into: &$0) }, to: &chunk)
      index += 1
    }
    return index >= commands.count
  }

  /// The parts of the application's own state machine, long ones in several items.
  private mutating func writeMachine(into chunk: inout [UInt8]) -> Bool {
    guard let machine = state.machine else { return true }
    do {
      var parts = self.parts ?? machine.makeParts()
      defer { self.parts = parts }
      while chunk.count < Self.chunkByteCount {
        if part.isEmpty {
          guard let next = try parts.next() else { return true }
          part = next[...]
        }
        let piece = part.prefix(Self.chunkByteCount)
        part = part.dropFirst(piece.count)
        Self.item(
          .machine,
          { [isLast = part.isEmpty] body in
            body.append(isLast ? 0 : 1)
            body += piece
          },
          to: &chunk
        )
      }
      return false
    } catch {
      failure = "a part of the application's state machine can't be encoded: \(error)"
      return true
    }
  }
}

/// The parts of a snapshot, in the order in which they stand.
enum SnapshotSection: UInt8, Comparable, CaseIterable, Sendable {
  case header = 0
  case records
  case changes
  case sessions
  case leases
  case locks
  case claims
  case parts
  case bindings
  case oneShots
  case timers
  /// Who may do what, as ``UserTable``.
  case users = 13
  /// Parts of the application's own state machine: 1 byte that is 1 if the part goes on in the next item, and its bytes.
  case machine = 12
  /// Commands to apply after the machine's parts are restored, as ``DeferredCommand``.
  case deferredCommands = 14
  case end = 11

  /// The place in ``allCases``.
  private var sortOrder: Int {
    switch self {
    case .users: 11
    case .machine: 12
    case .deferredCommands: 13
    case .end: 14
    default: Int(rawValue)
    }
  }

  /// What follows; nil behind the end.
  var next: SnapshotSection? { self == .end ? nil : Self.allCases[sortOrder + 1] }

  /// Where the body of an item lies that begins at an offset, if one of this section does, and is there in full.
  @inline(__always)
  func item(at offset: Int, in input: borrowing Span<UInt8>) -> Range<Int>? {
    let start = offset + Self.headerByteCount
    guard input.count >= start, input[offset] == rawValue else { return nil }
    let byteCount = Int(input.load(at: offset + 1, as: UInt32.self))
    guard byteCount <= Self.itemByteLimit, byteCount <= input.count - start else { return nil }
    return start..<start + byteCount
  }

  /// The section and the length of an item.
  private static let headerByteCount = 5
  /// The longest item that a writer makes: one request's worth of bytes with their history.
  static let itemByteLimit = 8 << 20

  static func < (left: SnapshotSection, right: SnapshotSection) -> Bool {
    left.sortOrder < right.sortOrder
  }
}

/// The numbers of a state that are not in any table.
///
///     size  field
///     8     epoch, time, applied index, transcript, revision, oldest revision, first change's position,
///           newest token: each 8 bytes
///     8     each limit, in the order of ``StateLimits/numbers``
///     3     the log's level, as `LevelChange`; missing: 1, and not held
///     8     the revision that clients have compacted to; missing: 0
struct SnapshotHeader {
  var epoch: UInt64
  var time: UInt64
  var appliedIndex: UInt64
  var transcript: UInt64
  var revision: UInt64
  var oldest: UInt64
  var firstChange: UInt64
  var lastToken: UInt64
  var limits: StateLimits
  var level: LevelChange
  var compacted: UInt64

  init(of state: ReplicatedState) {
    epoch = state.epoch
    time = state.time.rawValue
    appliedIndex = state.appliedIndex.rawValue
    transcript = state.transcript
    revision = state.keyspace.revision
    oldest = state.keyspace.oldest
    firstChange = state.keyspace.changes.first
    lastToken = state.locks.lastToken
    limits = state.limits
    level = LevelChange(state.level, isHeld: state.isLevelHeld)
    compacted = state.keyspace.compacted
  }
}

extension SnapshotHeader: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    epoch = try input.read()
    time = try input.read()
    appliedIndex = try input.read()
    transcript = try input.read()
    revision = try input.read()
    oldest = try input.read()
    firstChange = try input.read()
    lastToken = try input.read()
    limits = try StateLimits(decoding: &input)
    level = input.isEmpty ? LevelChange(.first) : try LevelChange(decoding: &input)
    compacted = input.isEmpty ? 0 : try input.read()
  }

  func encode(into output: inout [UInt8]) {
    for number in [
      epoch, time, appliedIndex, transcript, revision, oldest, firstChange, lastToken,
    ] {
      output.append(littleEndian: number)
    }
    limits.encode(into: &output)
    if level != LevelChange(.first) || compacted > 0 { level.encode(into: &output) }
    if compacted > 0 { output.append(littleEndian: compacted) }
  }
}

extension StateLimits: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init()
    for field in Self.counts {
      guard let count = Int(exactly: try input.read(UInt64.self)) else { throw .invalid("limit") }
      self[keyPath: field] = count
    }
    for field in Self.numbers { self[keyPath: field] = try input.read() }
  }

  package func encode(into output: inout [UInt8]) {
    for field in Self.counts { output.append(littleEndian: UInt64(self[keyPath: field])) }
    for field in Self.numbers { output.append(littleEndian: self[keyPath: field]) }
  }

  private static var counts: [WritableKeyPath<StateLimits, Int>] {
    [
      \.storedReplyBytes, \.sessions, \.leases, \.claims, \.bindings, \.oneShots, \.replyBytes,
      \.oneShotBytes, \.allStoredReplyBytes,
      \.operations, \.cleanupSteps, \.pageKeys, \.pageBytes, \.listed,
    ]
  }

  private static var numbers: [WritableKeyPath<StateLimits, UInt64>] {
    [\.requestWindow, \.oneShotAhead, \.historyRevisions, \.historyAge, \.historyBytes]
  }
}

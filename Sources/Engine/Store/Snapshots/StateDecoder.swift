package import RoostBase
import RoostValues
import RoostWire

/// A streaming decoder that rebuilds a state from the chunks produced by ``StateEncoder``.
///
/// Malformed input throws an error and never traps.
package struct StateDecoder: Sendable {
  var state: ReplicatedState?
  var header: SnapshotHeader?
  private var section = SnapshotSection.header
  private var expectedHash: UInt64?
  private var recordIndex = RestoredRecordIndex(from: 0)
  private var checksum = StreamHash()
  /// The buffered bytes of an item that spans chunks.
  private var partialItem: [UInt8] = []
  /// The application's state machine in its initial state.
  private let machine: (any ReplicatedMachine)?
  /// The buffered bytes of a state machine part that spans items.
  var machineBuffer: [UInt8] = []
  /// The memory in which the state must fit.
  package var budget = MemoryBudget.unlimited
  /// Whether to verify the values without keeping them, in which case the state can't be used.
  package var omitsValues = false
  /// The argument for ``ReplicatedState/setLeafCapacity(_:)``.
  package var leafCapacity = Int.max

  /// Creates a decoder.
  ///
  /// - Parameter machine: The application's state machine in its initial state, or `nil` if there
  ///   is none.
  package init(machine: (any ReplicatedMachine)? = nil) { self.machine = machine }

  /// Decodes the next chunk, which may begin or end in the middle of an item.
  package mutating func add(_ chunk: [UInt8]) throws(WireError) {
    var start = 0
    while !partialItem.isEmpty, start < chunk.count {
      // Copy only enough bytes to complete the buffered item.
      let end = min(start + Self.missingByteCount(of: partialItem), chunk.count)
      partialItem += chunk[start..<end]
      start = end
      let buffered = partialItem
      if try decodeItems(buffered.span) == buffered.count { partialItem = [] }
    }
    guard start < chunk.count else { return }
    let remaining = chunk.span.extracting(droppingFirst: start)
    partialItem = remaining.extracting(droppingFirst: try decodeItems(remaining)).copied()
  }

  /// Returns the number of bytes needed to complete the item's header or, after that, its body.
  private static func missingByteCount(of item: [UInt8]) -> Int {
    let headerSize = 5
    return item.count < headerSize
      ? headerSize - item.count : headerSize + Int(item.load(at: 1, as: UInt32.self)) - item.count
  }

  /// Decodes all complete items and returns the number of bytes consumed.
  private mutating func decodeItems(_ bytes: borrowing Span<UInt8>) throws(WireError) -> Int {
    var input = bytes.extracting(...)
    while !input.isEmpty {
      if header != nil, section <= .records {
        input = input.extracting(droppingFirst: try decodeRecords(input))
        if input.isEmpty { break }
      }
      var lookahead = input
      guard let section = SnapshotSection(rawValue: try lookahead.read()), section >= self.section
      else { throw .invalid("snapshot section") }
      guard expectedHash == nil else { throw .invalid("snapshot: data after end item") }
      guard lookahead.count >= 4 else { break }
      let byteCount = Int(try lookahead.read(UInt32.self))
      guard byteCount <= SnapshotSection.itemByteLimit else {
        throw .tooLarge(
          field: "snapshot item",
          byteCount: UInt64(byteCount),
          limit: SnapshotSection.itemByteLimit
        )
      }
      guard byteCount <= lookahead.count else { break }
      input = lookahead
      if section != .marker { self.section = section }
      var item = input.extracting(first: byteCount)
      input = input.extracting(droppingFirst: byteCount)
      if section == .end {
        try decodeEnd(&item, bytes.extracting(droppingLast: input.count))
      } else {
        try decodeItem(&item, of: section)
      }
      try item.expectEnd()
    }
    let count = bytes.count - input.count
    checksum.update(with: bytes.extracting(first: count))
    return count
  }

  /// Decodes consecutive record items in one batch, since they make up most of a snapshot.
  private mutating func decodeRecords(_ input: borrowing Span<UInt8>) throws(WireError) -> Int {
    try state?.keyspace.restoreRecords(
      from: input,
      omitsValues: omitsValues,
      indexingInto: &recordIndex
    ) ?? 0
  }

  /// Validates and returns the state after the last chunk has been added.
  package consuming func finish() throws(WireError) -> ReplicatedState {
    guard var state, let expectedHash, partialItem.isEmpty else {
      throw .invalid("snapshot: missing end item")
    }
    try state.rebuildIndexes()
    guard state.stateHash == expectedHash else { throw .checksum }
    return state
  }

  mutating func decodeItem(
    _ item: inout Span<UInt8>,
    of section: SnapshotSection
  ) throws(WireError) {
    guard section != .header else { return try decodeHeader(&item) }
    // Check `header` because comparing the much larger `state` with `nil` would copy it.
    guard header != nil else { throw .invalid("snapshot: missing header") }
    switch section {
    case .header: break
    case .records: preconditionFailure("record items must be handled by decodeRecords")
    case .changes:
      try state?.keyspace.restoreChange(decoding: &item, omitsValues: omitsValues, recordIndex)
    case .sessions: try state?.sessions.restoreSlot(decoding: &item)
    case .leases: try state?.leases.restoreSlot(decoding: &item)
    case .locks: try state?.locks.records.restoreSlot(decoding: &item)
    case .lockRequests: try state?.locks.requests.restoreSlot(decoding: &item)
    case .lockEntries: try state?.locks.entries.restoreSlot(decoding: &item)
    case .bindings: _ = try state?.locks.bindings.restore(decoding: &item)
    case .oneShots: try state?.replyCache.restore(decoding: &item)
    case .timers: state?.timers.insert(try Timer(decoding: &item))
    case .users: state?.users = try UserTable(decoding: &item)
    case .machine: try decodeMachinePart(&item)
    case .marker: _ = try item.read(UInt64.self)
    case .end: break
    }
  }

  private mutating func decodeMachinePart(_ item: inout Span<UInt8>) throws(WireError) {
    guard machine != nil else {
      throw .invalid("snapshot: it requires an application state machine, but none is configured")
    }
    if !item.isEmpty, item[0] == ReplicatedState.machineWriterFlag {
      item = item.extracting(droppingFirst: 1)
      let writer = try MachineIdentity(decoding: &item)
      try machine?.checkName(of: writer)
      state?.machineWriter = writer
      return
    }
    let hasMore = try item.readFlag("state machine continuation flag")
    machineBuffer.append(contentsOf: item)
    item = item.extracting(droppingFirst: item.count)
    guard !hasMore else { return }
    let completePart = machineBuffer
    machineBuffer = []
    // A salvage may have lost the item that identifies the writer. Fall back to the version in the
    // cluster's feature level, since no member ran an older one.
    let version = state?.machineWriter?.version ?? max(header?.level.level.machine ?? 1, 1)
    try WriterVersion.with(Int(version)) { () throws(WireError) in
      try state?.machine?.restore(completePart)
    }
  }

  private mutating func decodeEnd(
    _ item: inout Span<UInt8>,
    _ bytesThroughItem: borrowing Span<UInt8>
  ) throws(WireError) {
    expectedHash = try item.read()
    guard try item.read(UInt64.self) == header?.epoch else { throw .invalid("snapshot epoch") }
    checksum.update(with: bytesThroughItem.extracting(droppingLast: item.count))
    guard try item.read(UInt64.self) == checksum.value else { throw .checksum }
  }

  private mutating func decodeHeader(_ item: inout Span<UInt8>) throws(WireError) {
    guard state == nil, try item.read(UInt64.self) == StateEncoder.magic else {
      throw .invalid("snapshot magic")
    }
    let version = try item.read(UInt32.self)
    guard version == StateEncoder.version else {
      throw .incompatible("unsupported snapshot format \(version); use the version that wrote it")
    }
    let header = try SnapshotHeader(decoding: &item)
    if let reason = budget.shortage(for: header.footprint) { throw .incompatible(reason) }
    var state = ReplicatedState(restoring: header)
    state.setLeafCapacity(leafCapacity)
    state.machine = machine
    self.state = state
    self.header = header
    recordIndex = RestoredRecordIndex(from: header.firstChange)
  }
}

extension ReplicatedState {
  init(restoring header: SnapshotHeader) {
    self.init(limits: header.limits, epoch: header.epoch)
    time = header.time
    appliedIndex = LogIndex(header.appliedIndex)
    outputHash = header.transcript
    locks.lastToken = header.lastToken
    applyLevelChange(header.level)
    settings = header.settings
    peakUsage = header.peakUsage
    keyspace = MVCCStore(
      revision: header.revision,
      oldestRevision: header.oldestRevision,
      compactedRevision: header.compactedRevision,
      firstChange: header.firstChange
    )
    keyspace.holds = header.holds
  }

  /// Removes the data to make room for a newer state, and returns the original.
  ///
  /// What remains can authenticate clients, but must not serve them or apply entries. The
  /// application's state machine stays, because the application may read it at any time.
  package mutating func releaseData() -> ReplicatedState {
    let original = self
    self = ReplicatedState(restoring: SnapshotHeader(of: original))
    users = original.users
    features = original.features
    machine = original.machine
    rebuildQuotas()
    return original
  }

  /// Rebuilds the derived indexes that snapshots omit, and validates the references between tables.
  mutating func rebuildIndexes() throws(WireError) {
    try leases.rebuildCustomIDIndex()
    for slot in 0..<UInt32(locks.records.slotCount) {
      guard let lock = locks.records[slot] else { continue }
      locks.names.setSlot(slot, forKey: lock.name)
      try checkList(lock.holders, of: slot)
      try checkList(lock.waiters, of: slot)
    }
    for slot in 0..<UInt32(locks.requests.slotCount) {
      guard let request = locks.requests[slot] else { continue }
      guard sessions.slot(of: request.session) == request.sessionSlot,
        isValidLink(request.nextInSession, in: locks.requests),
        isValidLink(request.previousInSession, in: locks.requests),
        isValidLink(request.firstEntry, in: locks.entries)
      else { throw .invalid("lock request") }
      try checkEntries(of: request, in: slot)
      locks.indexRestoredRequest(request, in: slot)
      _ = sessions.update(request.sessionSlot) { $0.lockRequestCount += 1 }
    }
    for slot in 0..<UInt32(sessions.slotCount) {
      guard let session = sessions[slot] else { continue }
      guard isValidLink(session.firstLockRequest, in: locks.requests) else {
        throw .invalid("session")
      }
      storedReplyBytes += session.replies.byteCount
    }
    rebuildQuotas()
  }

  private func isValidLink<Element>(_ slot: UInt32, in table: SlotTable<Element>) -> Bool {
    slot == LockTable.none || (slot < table.slotCount && table[slot] != nil)
  }

  private func checkEntries(of request: LockRequest, in slot: UInt32) throws(WireError) {
    var entrySlot = request.firstEntry
    var count = 0
    while entrySlot != LockTable.none {
      guard isValidLink(entrySlot, in: locks.entries), let current = locks.entries[entrySlot],
        current.requestSlot == slot,
        count < request.entryCount
      else { throw .invalid("lock request entry list") }
      count += 1
      entrySlot = current.nextInRequest
    }
  }

  private func checkList(_ list: LockEntryList, of lock: UInt32) throws(WireError) {
    var entrySlot = list.first
    var count = 0
    while entrySlot != LockTable.none {
      guard entrySlot < locks.entries.slotCount, let current = locks.entries[entrySlot],
        current.lock == lock,
        current.requestSlot < locks.requests.slotCount,
        locks.requests[current.requestSlot] != nil,
        isValidLink(current.nextInRequest, in: locks.entries), count < list.count
      else { throw .invalid("lock holder or waiter list") }
      count += 1
      entrySlot = current.next
    }
    guard count == list.count else { throw .invalid("lock holder or waiter list") }
  }
}

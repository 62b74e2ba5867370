package import RoostBase

/// Makes a state from the chunks of a ``StateEncoder``.
///
/// Chunks that are not what a writer makes are refused with the reason; nothing traps.
package struct StateDecoder: Sendable {
  private var state: ReplicatedState?
  private var header: SnapshotHeader?
  private var section = SnapshotSection.header
  private var expectedHash: UInt64?
  private var versions = RestoredVersions(from: 0)
  private var checksum = CRC32C()
  /// The front of an item whose rest has not come.
  private var partial: [UInt8] = []
  /// The application's own state machine, as new.
  private let machine: (any ReplicatedMachine)?
  /// The front of one of its parts.
  private var part: [UInt8] = []
  /// The files that have its values, if it leans on any or is to leave its own where they are.
  package var values: SnapshotValues?
  /// How many bytes were taken, and where the item ends whose turn it is.
  private var consumedByteCount: UInt64 = 0
  private var itemEnd: UInt64 = 0
  /// If no state is wanted but the places of values: how long they are at least.
  private var minScannedValueSize: Int?
  private var found = FoundValues()

  /// - Parameter machine: The application's own state machine, as new; nil if this program has none.
  package init(machine: (any ReplicatedMachine)? = nil) { self.machine = machine }

  /// A reader that makes no state, but finds values of so many bytes or more.
  init(seekingValuesFrom shortest: Int, withValues: Bool) {
    machine = nil
    minScannedValueSize = shortest
    found = FoundValues(withValues: withValues)
  }

  /// Whether all records of keys were taken.
  var isPastRecords: Bool { section > .records }

  mutating func takeFound() -> FoundValues {
    defer { found = FoundValues(withValues: found.hasValues) }
    return found
  }

  /// Takes in the next chunk; chunks may be cut anywhere, not only where the writer did.
  package mutating func add(_ chunk: [UInt8]) throws(WireError) {
    var start = 0
    while !partial.isEmpty, start < chunk.count {
      // Only the item that has begun is put together.
      let end = min(start + Self.missingByteCount(of: partial), chunk.count)
      partial += chunk[start..<end]
      start = end
      let begun = partial
      if try decodeItems(begun.span) == begun.count { partial = [] }
    }
    guard start < chunk.count else { return }
    let rest = chunk.span.extracting(droppingFirst: start)
    partial = rest.extracting(droppingFirst: try decodeItems(rest)).copied()
  }

  /// How many more bytes must come before more can be said of an item: the end of its length, or its own.
  private static func missingByteCount(of item: [UInt8]) -> Int {
    let front = 5
    return item.count < front
      ? front - item.count : front + Int(item.load(at: 1, as: UInt32.self)) - item.count
  }

  /// Takes in the items that are there in full; answers how many bytes they have.
  private mutating func decodeItems(_ bytes: borrowing Span<UInt8>) throws(WireError) -> Int {
    var input = bytes.extracting(...)
    while !input.isEmpty {
      if header != nil, section <= .records, minScannedValueSize == nil {
        input = input.extracting(droppingFirst: try decodeRecords(input, of: bytes.count))
        if input.isEmpty { break }
      }
      let start = bytes.count - input.count
      var ahead = input
      guard let section = SnapshotSection(rawValue: try ahead.read()), section >= self.section
      else { throw .invalid("snapshot section") }
      guard expectedHash == nil else { throw .invalid("snapshot after its end") }
      guard ahead.count >= 4 else { break }
      let byteCount = Int(try ahead.read(UInt32.self))
      guard byteCount <= SnapshotSection.itemByteLimit else {
        throw .tooLarge(
          what: "snapshot item",
          byteCount: UInt64(byteCount),
          limit: SnapshotSection.itemByteLimit
        )
      }
      guard byteCount <= ahead.count else { break }
      input = ahead
      self.section = section
      var item = input.extracting(first: byteCount)
      input = input.extracting(droppingFirst: byteCount)
      itemEnd = consumedByteCount + UInt64(bytes.count - input.count)
      if section == .end {
        try end(&item, bytes.extracting(first: start))
      } else {
        try add(&item, of: section)
      }
      try item.expectEnd()
    }
    let count = bytes.count - input.count
    checksum.update(with: bytes.extracting(first: count))
    consumedByteCount += UInt64(count)
    return count
  }

  /// Takes in versions of keys, which most items are, in one go; the input is the last of `count` bytes.
  private mutating func decodeRecords(
    _ input: borrowing Span<UInt8>,
    of count: Int
  ) throws(WireError) -> Int {
    let start = consumedByteCount + UInt64(count - input.count)
    return try state?.keyspace.restoreRecords(
      from: input,
      startingAt: start,
      values: values,
      noting: &versions
    ) ?? 0
  }

  /// The state, once all chunks are in.
  package consuming func finish() throws(WireError) -> ReplicatedState {
    guard var state, let expectedHash, partial.isEmpty else {
      throw .invalid("snapshot without its end")
    }
    try state.rebuildIndexes()
    guard state.stateHash == expectedHash else { throw .checksum }
    return state
  }

  private mutating func add(
    _ item: inout Span<UInt8>,
    of section: SnapshotSection
  ) throws(WireError) {
    guard section != .header else { return try begin(&item) }
    // The state itself is large: to compare it with nil would copy it.
    guard header != nil else { throw .invalid("snapshot without header") }
    if let minScannedValueSize {
      if section == .records {
        try found.add(&item, endingAt: itemEnd, shortest: minScannedValueSize)
      } else {
        item = item.extracting(droppingFirst: item.count)
      }
      return
    }
    switch section {
    case .header: break
    case .records: preconditionFailure("whole items with versions of keys were taken before")
    case .changes:
      try state?.keyspace.restoreChange(decoding: &item, endingAt: itemEnd, from: values, versions)
    case .sessions: try state?.sessions.restoreSlot(decoding: &item)
    case .leases: try state?.leases.restoreSlot(decoding: &item)
    case .locks: try state?.locks.locks.restoreSlot(decoding: &item)
    case .claims: try state?.locks.lockRequests.restoreSlot(decoding: &item)
    case .parts: try state?.locks.entries.restoreSlot(decoding: &item)
    case .bindings: _ = try state?.locks.bindings.restore(decoding: &item)
    case .oneShots: try state?.replyCache.restore(decoding: &item)
    case .timers: state?.timers.insert(try Timer(decoding: &item))
    case .users: state?.users = try UserTable(decoding: &item)
    case .machine: try addMachine(&item)
    case .deferredCommands: try addDeferredCommand(&item)
    case .end: break
    }
  }

  private func requireMachine() throws(WireError) {
    guard machine != nil else {
      throw .invalid(
        "program: the snapshot holds an application's state machine, which this program lacks"
      )
    }
  }

  private mutating func addDeferredCommand(_ item: inout Span<UInt8>) throws(WireError) {
    try requireMachine()
    let command = try DeferredCommand(decoding: &item)
    try machine?.checkAccepted(command.bytes, at: command.moment.index)
    _ = state?.machine?.apply(command.bytes, at: command.moment)
  }

  private mutating func addMachine(_ item: inout Span<UInt8>) throws(WireError) {
    try requireMachine()
    let goesOn = try item.readFlag("part of a state machine")
    part.append(contentsOf: item)
    item = item.extracting(droppingFirst: item.count)
    guard !goesOn else { return }
    let whole = part
    part = []
    try state?.machine?.restore(whole)
  }

  private mutating func end(
    _ item: inout Span<UInt8>,
    _ before: borrowing Span<UInt8>
  ) throws(WireError) {
    expectedHash = try item.read()
    checksum.update(with: before)
    guard try item.read(UInt32.self) == checksum.value else { throw .checksum }
  }

  private mutating func begin(_ item: inout Span<UInt8>) throws(WireError) {
    guard state == nil, try item.read(UInt64.self) == StateEncoder.magic else {
      throw .invalid("snapshot magic")
    }
    let version = try item.read(UInt32.self)
    guard version == StateEncoder.version || version == StateEncoder.incrementalVersion else {
      throw .invalid("snapshot version")
    }
    let header = try SnapshotHeader(decoding: &item)
    var state = ReplicatedState(restoring: header)
    state.machine = machine
    self.state = state
    self.header = header
    versions = RestoredVersions(from: header.firstChange)
  }
}

extension ReplicatedState {
  init(restoring header: SnapshotHeader) {
    self.init(limits: header.limits, epoch: header.epoch)
    time = ClusterTime(header.time)
    appliedIndex = LogIndex(header.appliedIndex)
    transcript = header.transcript
    locks.lastToken = header.lastToken
    applyLevelChange(header.level)
    keyspace = MVCCStore(
      revision: header.revision,
      oldest: header.oldest,
      compacted: header.compacted,
      firstChange: header.firstChange
    )
  }

  /// Builds what a snapshot leaves out because it follows from the rest, and checks what must agree.
  mutating func rebuildIndexes() throws(WireError) {
    try leases.rebuildNameIndex()
    for slot in 0..<UInt32(locks.locks.slotCount) {
      guard let lock = locks.locks[slot] else { continue }
      locks.names.setSlot(slot, under: lock.name)
      try checkList(lock.holders, of: slot)
      try checkList(lock.waiters, of: slot)
    }
    for slot in 0..<UInt32(locks.lockRequests.slotCount) {
      guard let claim = locks.lockRequests[slot] else { continue }
      guard sessions.slot(of: claim.session) == claim.sessionSlot,
        isLink(claim.nextInSession, in: locks.lockRequests),
        isLink(claim.previousInSession, in: locks.lockRequests),
        isLink(claim.firstEntry, in: locks.entries)
      else { throw .invalid("claim") }
      try checkParts(of: claim, in: slot)
      locks.indexRestored(claim, in: slot)
      _ = sessions.update(claim.sessionSlot) { $0.lockRequestCount += 1 }
    }
    for slot in 0..<UInt32(sessions.slotCount) {
      guard let session = sessions[slot] else { continue }
      guard isLink(session.firstLockRequest, in: locks.lockRequests) else {
        throw .invalid("session")
      }
      storedReplyBytes += session.replies.byteCount
      users.countSession(of: session.user, 1)
    }
  }

  private func isLink<Element>(_ slot: UInt32, in table: SlotTable<Element>) -> Bool {
    slot == LockTable.none || (slot < table.slotCount && table[slot] != nil)
  }

  private func checkParts(of claim: LockRequest, in slot: UInt32) throws(WireError) {
    var part = claim.firstEntry
    var count = 0
    while part != LockTable.none {
      guard isLink(part, in: locks.entries), let current = locks.entries[part],
        current.claim == slot,
        count < claim.entryCount
      else { throw .invalid("claim's parts") }
      count += 1
      part = current.nextInRequest
    }
  }

  private func checkList(_ list: LockEntryList, of lock: UInt32) throws(WireError) {
    var part = list.first
    var count = 0
    while part != LockTable.none {
      guard part < locks.entries.slotCount, let current = locks.entries[part], current.lock == lock,
        current.claim < locks.lockRequests.slotCount, locks.lockRequests[current.claim] != nil,
        isLink(current.nextInRequest, in: locks.entries), count < list.count
      else { throw .invalid("lock's list") }
      count += 1
      part = current.next
    }
    guard count == list.count else { throw .invalid("lock's list") }
  }
}

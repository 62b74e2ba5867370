import RoostBase
import RoostWire

/// A ``SlotTable`` element that can be stored in a snapshot.
protocol SnapshotElement: SlotElement, WireCodable {}

extension KeyRecord {
  /// Appends the record and its metadata in the snapshot format.
  func encodeForSnapshot(into output: inout [UInt8]) {
    let header = metadata
    for field in [
      header.modified.rawValue, header.created.rawValue, header.version, header.lease.rawValue,
      header.position,
    ] {
      output.append(littleEndian: field)
    }
    output.append(littleEndian: UInt16(keyByteCount))
    withKey { output.append(contentsOf: $0) }
    output.append(littleEndian: UInt32(valueByteCount))
    withValue { output.append(contentsOf: $0) }
  }
}

/// A parsed record in the snapshot format.
///
///     size  field
///     40    modified, created, version, lease, change position (8 bytes each)
///     2     key length
///     ...   key
///     4     value length
///     ...   value
struct RecordImage {
  let metadata: KeyRecord.Metadata
  /// The byte range of the key, relative to the start of the record.
  let key: Range<Int>
  /// The byte range of the value.
  let value: Range<Int>

  /// The size of the metadata and key length that precede the key.
  private static let headerByteCount = 42
  private static let lengthByteCount = 4

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    var end = Self.headerByteCount
    guard input.count >= end else { throw .truncated(needed: end, available: input.count) }
    metadata = KeyRecord.Metadata(
      modified: Revision(input.load(at: 0)),
      created: Revision(input.load(at: 8)),
      version: input.load(at: 16),
      lease: LeaseNumber(input.load(at: 24)),
      position: input.load(at: 32)
    )
    key = end..<end + Int(input.load(at: 40, as: UInt16.self))
    end = key.upperBound + Self.lengthByteCount
    guard input.count >= end else { throw .truncated(needed: end, available: input.count) }
    value = end..<end + Int(input.load(at: key.upperBound, as: UInt32.self))
    end = value.upperBound
    guard input.count >= end else { throw .truncated(needed: end, available: input.count) }
    input = input.extracting(droppingFirst: end)
  }
}

extension RecordAllocator {
  /// Decodes and allocates a record written by ``KeyRecord/encodeForSnapshot(into:)``.
  func make(
    decoding input: inout Span<UInt8>,
    omitsValue: Bool = false
  ) throws(WireError) -> KeyRecord {
    let start = input.extracting(...)
    let image = try RecordImage(decoding: &input)
    let key = start.extracting(image.key)
    let value = start.extracting(image.value)
    return omitsValue
      ? make(key, omitting: value, image.metadata) : make(key, value, image.metadata)
  }
}

extension RecordTree {
  /// Decodes a record from a snapshot and inserts it.
  mutating func restore(decoding input: inout Span<UInt8>) throws(WireError) -> KeyRecord {
    let record = try uniqueAllocator().make(decoding: &input)
    record.withKey { key in update(key) { _ in record } }
    return record
  }
}

extension Timer: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    time = try ClusterTime(decoding: &input)
    guard let kind = Kind(rawValue: try input.read()) else { throw .invalid("timer") }
    self.kind = kind
    id = try input.read()
  }

  func encode(into output: inout [UInt8]) {
    time.encode(into: &output)
    output.append(kind.rawValue)
    output.append(littleEndian: id)
  }
}

extension Session: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try SessionID(decoding: &input)
    ttl = try input.read()
    label = try input.readShortBytes("label", limit: CommandLimits.labelByteCount)
    deadline = try ClusterTime(decoding: &input)
    firstIncomplete = try input.read()
    highestSequence = try input.read()
    isTerminating = try input.readFlag("closing flag")
    didExpire = try input.readFlag("expired flag")
    firstLockRequest = try input.read()
    replies = try StoredReplies(decoding: &input, limit: 16 << 20)
    user = try UserID(decoding: &input)
    isNodeOwned = try input.readFlag("node-owned flag")
  }

  func encode(into output: inout [UInt8]) {
    id.encode(into: &output)
    output.append(littleEndian: ttl)
    output.append(short: label)
    deadline.encode(into: &output)
    output.append(littleEndian: firstIncomplete)
    output.append(littleEndian: highestSequence)
    output.append(isTerminating ? 1 : 0)
    output.append(didExpire ? 1 : 0)
    output.append(littleEndian: firstLockRequest)
    replies.encode(into: &output)
    user.encode(into: &output)
    output.append(isNodeOwned ? 1 : 0)
  }
}

extension LeaseRecord: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try LeaseNumber(decoding: &input)
    ttl = try input.read()
    owner = try SessionID(decoding: &input)
    isImplicit = try input.readFlag("implicit lease flag")
    deadline = try ClusterTime(decoding: &input)
    isTerminating = try input.readFlag("closing flag")
    user = try UserID(decoding: &input)
    isImported = try input.readFlag("imported lease flag")
  }

  func encode(into output: inout [UInt8]) {
    id.encode(into: &output)
    output.append(littleEndian: ttl)
    owner.encode(into: &output)
    output.append(isImplicit ? 1 : 0)
    deadline.encode(into: &output)
    output.append(isTerminating ? 1 : 0)
    user.encode(into: &output)
    output.append(isImported ? 1 : 0)
  }
}

extension LockEntryList: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    first = try input.read()
    last = try input.read()
    count = Int(try input.read(UInt32.self))
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: first)
    output.append(littleEndian: last)
    output.append(littleEndian: UInt32(count))
  }
}

extension LockRecord: SnapshotElement {
  private struct Flags: OptionSet {
    let rawValue: UInt8

    static let isExclusive = Flags(rawValue: 1)
    static let hasClaimTimer = Flags(rawValue: 2)
    static let hasDelayUser = Flags(rawValue: 4)
    static let isAdvanceDue = Flags(rawValue: 8)
    static let all: Flags = [.isExclusive, .hasClaimTimer, .hasDelayUser, .isAdvanceDue]
  }

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    name = try input.readLockName()
    totalPermits = try input.read()
    usedPermits = try input.read()
    let flags = Flags(rawValue: try input.read())
    guard flags.isSubset(of: .all) else { throw .invalid("lock flags") }
    isAdvanceDue = flags.contains(.isAdvanceDue)
    isExclusive = flags.contains(.isExclusive)
    holders = try LockEntryList(decoding: &input)
    waiters = try LockEntryList(decoding: &input)
    multiLockWaiters = Int(try input.read(UInt32.self))
    delayDeadline = try ClusterTime(decoding: &input)
    revokedThrough = try LockToken(decoding: &input)
    claimTimer = flags.contains(.hasClaimTimer) ? try ClusterTime(decoding: &input) : .zero
    delayUser = flags.contains(.hasDelayUser) ? try UserID(decoding: &input) : nil
  }

  func encode(into output: inout [UInt8]) {
    output.append(short: name)
    output.append(littleEndian: totalPermits)
    output.append(littleEndian: usedPermits)
    var flags: Flags = []
    if isExclusive { flags.insert(.isExclusive) }
    if claimTimer != .zero { flags.insert(.hasClaimTimer) }
    if delayUser != nil { flags.insert(.hasDelayUser) }
    if isAdvanceDue { flags.insert(.isAdvanceDue) }
    output.append(flags.rawValue)
    holders.encode(into: &output)
    waiters.encode(into: &output)
    output.append(littleEndian: UInt32(multiLockWaiters))
    delayDeadline.encode(into: &output)
    revokedThrough.encode(into: &output)
    if claimTimer != .zero { claimTimer.encode(into: &output) }
    delayUser?.encode(into: &output)
  }
}

extension LockRequest: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    session = try SessionID(decoding: &input)
    sessionSlot = try input.read()
    sequence = try input.read()
    owner = try input.read()
    lockDelay = try input.read()
    token = try LockToken(decoding: &input)
    startTime = try ClusterTime(decoding: &input)
    deadline = try ClusterTime(decoding: &input)
    firstEntry = try input.read()
    entryCount = Int(try input.read(UInt32.self))
    nextInSession = try input.read()
    previousInSession = try input.read()
    parent = try LockToken(decoding: &input)
    hasDedicatedSession = try input.readFlag("dedicated session")
  }

  func encode(into output: inout [UInt8]) {
    session.encode(into: &output)
    output.append(littleEndian: sessionSlot)
    for field in [sequence, owner, lockDelay] { output.append(littleEndian: field) }
    token.encode(into: &output)
    startTime.encode(into: &output)
    deadline.encode(into: &output)
    for field in [firstEntry, UInt32(entryCount), nextInSession, previousInSession] {
      output.append(littleEndian: field)
    }
    parent.encode(into: &output)
    output.append(hasDedicatedSession ? 1 : 0)
  }
}

extension LockQueueEntry: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    requestSlot = try input.read()
    lock = try input.read()
    let kind = try input.read(UInt8.self)
    let permits = try input.read(UInt32.self)
    let total = try input.read(UInt32.self)
    guard let mode = Acquire.Mode(kind: kind, taken: permits, total: total) else {
      throw .invalid("lock mode")
    }
    self.mode = mode
    next = try input.read()
    previous = try input.read()
    nextInRequest = try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: requestSlot)
    output.append(littleEndian: lock)
    let (kind, permits, total) = mode.fields
    output.append(kind)
    for field in [permits, total, next, previous, nextInRequest] {
      output.append(littleEndian: field)
    }
  }
}

import RoostBase
import RoostWire

/// What a snapshot carries out of a ``SlotTable``.
protocol SnapshotElement: SlotElement, WireCodable {}

extension KeyRecord {
  /// Appends the record with all its numbers, as snapshots carry it.
  func encodeForSnapshot(into output: inout [UInt8]) {
    encodeHeader(into: &output)
    output.append(littleEndian: UInt32(valueByteCount))
    withValue { output.append(contentsOf: $0) }
  }

  /// Appends the record with all its numbers; for a value in the file of one of these snapshots only the place.
  func encodeForSnapshot(
    into output: inout [UInt8],
    from values: borrowing EvictedValues,
    leaningOn snapshots: Set<UInt64>
  ) {
    encodeHeader(into: &output)
    if isEvicted, case let place = valueLocation, snapshots.contains(place.snapshot) {
      output.append(littleEndian: UInt32(valueByteCount) | RecordImage.referenceMark)
      output.append(littleEndian: checksum)
      output.append(littleEndian: place.snapshot)
      output.append(littleEndian: place.offset)
    } else {
      output.append(littleEndian: UInt32(valueByteCount))
      withValue(from: values) { output.append(contentsOf: $0) }
    }
  }

  private func encodeHeader(into output: inout [UInt8]) {
    let numbers = metadata
    for number in [
      numbers.modified, numbers.created, numbers.version, numbers.lease, numbers.position,
    ] {
      output.append(littleEndian: number)
    }
    output.append(littleEndian: UInt16(keyByteCount))
    withKey { output.append(contentsOf: $0) }
  }
}

/// A version as a snapshot carries it.
///
///     size  field
///     8     modified, created, version, lease, position of its change: each 8 bytes
///     2     key bytes
///     ...   key
///     4     value bytes; in the highest bit whether the value lies in the file of an earlier snapshot
///     ...   value; or the checksum of key and value (4), that snapshot's last entry (8), and where the value begins among the
///           bytes of the state there (8)
struct RecordImage {
  static let referenceMark: UInt32 = 1 << 31

  let numbers: KeyRecord.Metadata
  /// Where the key stands, from where the version begins.
  let key: Range<Int>
  let valueByteCount: Int
  /// Where the value stands, if it is here.
  let value: Range<Int>
  /// Where it lies if it is not, and the checksum of key and value.
  let reference: (checksum: UInt32, place: ValueLocation)?

  /// The bytes before the key, and the length of the value.
  private static let headerByteCount = 42
  private static let lengthByteCount = 4
  private static let referenceByteCount = 20

  init(decoding input: inout Span<UInt8>) throws(WireError) {
    var end = Self.headerByteCount
    guard input.count >= end else { throw .truncated(needed: end, available: input.count) }
    numbers = KeyRecord.Metadata(
      modified: input.load(at: 0),
      created: input.load(at: 8),
      version: input.load(at: 16),
      lease: input.load(at: 24),
      position: input.load(at: 32)
    )
    key = end..<end + Int(input.load(at: 40, as: UInt16.self))
    end = key.upperBound + Self.lengthByteCount
    guard input.count >= end else { throw .truncated(needed: end, available: input.count) }
    let length = input.load(at: key.upperBound, as: UInt32.self)
    valueByteCount = Int(length & ~Self.referenceMark)
    let isReference = length & Self.referenceMark != 0
    value = end..<end + (isReference ? 0 : valueByteCount)
    end = isReference ? end + Self.referenceByteCount : value.upperBound
    guard input.count >= end else { throw .truncated(needed: end, available: input.count) }
    if isReference {
      let start = value.upperBound
      let place = ValueLocation(
        snapshot: input.load(at: start + 4),
        offset: input.load(at: start + 12)
      )
      reference = (input.load(at: start), place)
    } else {
      reference = nil
    }
    input = input.extracting(droppingFirst: end)
  }
}

extension RecordAllocator {
  /// Makes the record that ``KeyRecord/encodeForSnapshot(into:)`` wrote.
  func make(decodingWhole input: inout Span<UInt8>) throws(WireError) -> KeyRecord {
    let start = input.extracting(...)
    let image = try RecordImage(decoding: &input)
    guard image.reference == nil else { throw .invalid("value in another snapshot") }
    return make(start.extracting(image.key), start.extracting(image.value), image.numbers)
  }
}

extension RecordTree {
  /// Adds a record, as a snapshot carries it.
  mutating func restore(decoding input: inout Span<UInt8>) throws(WireError) -> KeyRecord {
    let record = try uniqueAllocator().make(decodingWhole: &input)
    record.withKey { key in update(key) { _ in record } }
    return record
  }
}

extension Timer: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    time = try input.read()
    guard let kind = Kind(rawValue: try input.read()) else { throw .invalid("timer") }
    self.kind = kind
    id = try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: time)
    output.append(kind.rawValue)
    output.append(littleEndian: id)
  }
}

extension Session: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try input.read()
    ttl = try input.read()
    label = try input.readShortBytes("label", limit: CommandLimits.labelByteCount)
    deadline = try input.read()
    firstIncomplete = try input.read()
    highest = try input.read()
    isEnding = try input.readFlag("ending")
    endsUncleanly = try input.readFlag("unclean end")
    firstLockRequest = try input.read()
    replies = try StoredReplies(decoding: &input, limit: 16 << 20)
    user = input.isEmpty ? 0 : try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: id)
    output.append(littleEndian: ttl)
    output.append(short: label)
    output.append(littleEndian: deadline)
    output.append(littleEndian: firstIncomplete)
    output.append(littleEndian: highest)
    output.append(isEnding ? 1 : 0)
    output.append(endsUncleanly ? 1 : 0)
    output.append(littleEndian: firstLockRequest)
    replies.encode(into: &output)
    if user != 0 { output.append(littleEndian: user) }
  }
}

extension LeaseRecord: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try input.read()
    ttl = try input.read()
    owner = try input.read()
    isImplicit = try input.readFlag("lease of one key")
    deadline = try input.read()
    isEnding = try input.readFlag("ending")
    user = input.isEmpty ? 0 : try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: id)
    output.append(littleEndian: ttl)
    output.append(littleEndian: owner)
    output.append(isImplicit ? 1 : 0)
    output.append(littleEndian: deadline)
    output.append(isEnding ? 1 : 0)
    if user != 0 { output.append(littleEndian: user) }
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
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    name = try input.readLockName()
    total = try input.read()
    taken = try input.read()
    isExclusive = try input.readFlag("exclusive")
    holders = try LockEntryList(decoding: &input)
    waiters = try LockEntryList(decoding: &input)
    multiLockWaiters = Int(try input.read(UInt32.self))
    lockDelayDeadline = try input.read()
    revokedThrough = try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(short: name)
    output.append(littleEndian: total)
    output.append(littleEndian: taken)
    output.append(isExclusive ? 1 : 0)
    holders.encode(into: &output)
    waiters.encode(into: &output)
    output.append(littleEndian: UInt32(multiLockWaiters))
    output.append(littleEndian: lockDelayDeadline)
    output.append(littleEndian: revokedThrough)
  }
}

extension LockRequest: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    session = try input.read()
    sessionSlot = try input.read()
    sequence = try input.read()
    owner = try input.read()
    delay = try input.read()
    token = try input.read()
    since = try input.read()
    deadline = try input.read()
    firstEntry = try input.read()
    entryCount = Int(try input.read(UInt32.self))
    nextInSession = try input.read()
    previousInSession = try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: session)
    output.append(littleEndian: sessionSlot)
    for number in [sequence, owner, delay, token, since, deadline] {
      output.append(littleEndian: number)
    }
    for number in [firstEntry, UInt32(entryCount), nextInSession, previousInSession] {
      output.append(littleEndian: number)
    }
  }
}

extension LockQueueEntry: SnapshotElement {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    claim = try input.read()
    lock = try input.read()
    let (kind, taken, total) = (
      try input.read(UInt8.self), try input.read(UInt32.self), try input.read(UInt32.self)
    )
    guard let mode = Acquire.Mode(kind: kind, taken: taken, total: total) else {
      throw .invalid("lock mode")
    }
    self.mode = mode
    depth = try input.read()
    next = try input.read()
    previous = try input.read()
    nextInRequest = try input.read()
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: claim)
    output.append(littleEndian: lock)
    let (kind, taken, total) = mode.fields
    output.append(kind)
    for number in [taken, total, depth, next, previous, nextInRequest] {
      output.append(littleEndian: number)
    }
  }
}

import RoostBase

/// Filling a keyspace from a snapshot.
extension MVCCStore {
  /// Adds the newest versions of keys, for as long as whole items with them follow each other; answers how many bytes these have.
  ///
  /// The input begins at `start` among the bytes of the state.
  mutating func restoreRecords(
    from input: borrowing Span<UInt8>,
    startingAt start: UInt64,
    values: SnapshotValues?,
    noting versions: inout RestoredVersions
  ) throws(WireError) -> Int {
    let memory = map.uniqueAllocator()
    var records: [KeyRecord] = []
    records.reserveCapacity(1024)
    var done = 0
    while let body = SnapshotSection.records.item(at: done, in: input) {
      var item = input.extracting(body)
      let end = start + UInt64(body.upperBound)
      let record = try make(decoding: &item, endingAt: end, from: values, in: memory)
      try item.expectEnd()
      guard record.modified <= revision else { throw .invalid("revision of a key") }
      account(forRestored: record)
      versions.add(record)
      records.append(record)
      done = body.upperBound
    }
    map.append(records)
    return done
  }

  /// Adds a copy of the version that another keyspace has.
  mutating func restore(copyOf record: KeyRecord, from values: EvictedValues) {
    let memory = map.uniqueAllocator()
    let copy = record.withKey { key in
      record.withValue(from: values) { value in memory.make(key, value, record.metadata) }
    }
    account(forRestored: copy)
    map.append([copy])
  }

  /// Adds the next change, as a snapshot carries it.
  ///
  /// The input ends at `end` among the bytes of the state.
  mutating func restoreChange(
    decoding input: inout Span<UInt8>,
    endingAt end: UInt64,
    from values: SnapshotValues?,
    _ versions: RestoredVersions
  ) throws(WireError) {
    let time = try input.read(UInt64.self)
    let flags = try input.read(UInt8.self)
    guard flags < 8, flags & 6 != 4 else { throw .invalid("change flags") }
    let record: KeyRecord
    if flags & 1 == 0 {
      record = try make(decoding: &input, endingAt: end, from: values, in: map.uniqueAllocator())
    } else {
      record = try readNewest(from: &input, versions)
    }
    guard record.position == changes.next, record.modified <= revision else {
      throw .invalid("change position")
    }
    var previous: KeyRecord?
    if flags & 4 != 0 {
      let older = try make(decoding: &input, endingAt: end, from: values, in: map.uniqueAllocator())
      guard older.position < changes.first else { throw .invalid("change position") }
      previous = older
    } else if flags & 2 != 0 {
      let position = try input.read(UInt64.self)
      guard position >= changes.first, position < changes.next else {
        throw .invalid("change position")
      }
      let older = changes[position].record
      guard record.withKey({ older.compare(to: $0) }) == 0 else {
        throw .invalid("changed key")
      }
      guard changes.takeOwnership(ofRecordAt: position) else { throw .invalid("version before") }
      previous = older
    }
    didRestore(KeyChange(time: time, record: record, previous: previous), isOfMap: flags & 1 != 0)
  }

  /// The version that is the newest of its key, of which a change has the key alone.
  private func readNewest(
    from input: inout Span<UInt8>,
    _ versions: RestoredVersions
  ) throws(WireError) -> KeyRecord {
    let byteCount = Int(try input.read(UInt16.self))
    guard byteCount <= input.count else {
      throw .truncated(needed: byteCount, available: input.count)
    }
    let key = input.extracting(first: byteCount)
    input = input.extracting(droppingFirst: byteCount)
    versions[changes.next + 8]?.prefetch()
    guard let record = versions[changes.next] ?? map.find(key), record.compare(to: key) == 0 else {
      throw .invalid("changed key")
    }
    return record
  }
}

/// The newest versions of keys by the positions of their changes, which follow in the snapshot: so nobody looks for them in the tree.
struct RestoredVersions: Sendable {
  /// More than that are looked for.
  private static let limit: UInt64 = 1 << 22

  private let first: UInt64
  private var records: [KeyRecord?] = []

  /// - Parameter first: The position of the oldest change in the snapshot.
  init(from first: UInt64) { self.first = first }

  @inline(__always)
  mutating func add(_ record: KeyRecord) {
    let position = record.position
    guard position >= first, position - first < Self.limit else { return }
    let place = Int(position - first)
    if place >= records.count {
      let count = max(place + 1, 2 * records.count)
      records.append(contentsOf: repeatElement(nil, count: count - records.count))
    }
    records[place] = record
  }

  subscript(position: UInt64) -> KeyRecord? {
    guard position >= first, position - first < UInt64(records.count) else { return nil }
    return records[Int(position - first)]
  }
}

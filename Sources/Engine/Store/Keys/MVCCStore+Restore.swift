import RoostBase
import RoostWire

/// Restoring the store from a snapshot.
extension MVCCStore {
  /// Restores the complete record items at the start of `input` and returns the number of bytes
  /// consumed.
  mutating func restoreRecords(
    from input: borrowing Span<UInt8>,
    omitsValues: Bool,
    indexingInto recordIndex: inout RestoredRecordIndex
  ) throws(WireError) -> Int {
    let allocator = tree.uniqueAllocator()
    var records: [KeyRecord] = []
    records.reserveCapacity(128)
    var offset = 0
    while let body = SnapshotSection.records.itemBodyRange(at: offset, in: input) {
      var item = input.extracting(body)
      let record = try allocator.make(decoding: &item, omitsValue: omitsValues)
      try item.expectEnd()
      guard record.modified <= revision else { throw .invalid("key revision") }
      updateTotals(forRestored: record)
      recordIndex.add(record)
      records.append(record)
      offset = body.upperBound
    }
    tree.append(records)
    return offset
  }

  /// Decodes a change from a snapshot and appends it to the change log.
  mutating func restoreChange(
    decoding input: inout Span<UInt8>,
    omitsValues: Bool,
    _ recordIndex: RestoredRecordIndex
  ) throws(WireError) {
    let time = try ClusterTime(decoding: &input)
    let flags = try input.read(UInt8.self)
    guard flags < 8, flags & 6 != 4 else { throw .invalid("change flags") }
    let record: KeyRecord
    if flags & 1 == 0 {
      record = try tree.uniqueAllocator().make(decoding: &input, omitsValue: omitsValues)
    } else {
      record = try decodeNewestRecord(from: &input, recordIndex)
    }
    guard record.position == changes.nextPosition, record.modified <= revision else {
      throw .invalid("change position")
    }
    var previous: KeyRecord?
    if flags & 4 != 0 {
      let olderRecord = try tree.uniqueAllocator().make(decoding: &input, omitsValue: omitsValues)
      guard olderRecord.position < changes.firstPosition else { throw .invalid("change position") }
      previous = olderRecord
    } else if flags & 2 != 0 {
      let position = try input.read(UInt64.self)
      guard position >= changes.firstPosition, position < changes.nextPosition else {
        throw .invalid("change position")
      }
      let olderRecord = changes[position].record
      guard record.withKey({ olderRecord.compare(to: $0) }) == 0 else {
        throw .invalid("key in change log")
      }
      guard changes.takeOwnership(ofRecordAt: position) else { throw .invalid("previous version") }
      previous = olderRecord
    }
    didRestore(KeyChange(time: time, record: record, previous: previous), isInTree: flags & 1 != 0)
  }

  /// Decodes a key and returns its newest record, which must already have been restored.
  private func decodeNewestRecord(
    from input: inout Span<UInt8>,
    _ recordIndex: RestoredRecordIndex
  ) throws(WireError) -> KeyRecord {
    let byteCount = Int(try input.read(UInt16.self))
    guard byteCount <= input.count else {
      throw .truncated(needed: byteCount, available: input.count)
    }
    let key = input.extracting(first: byteCount)
    input = input.extracting(droppingFirst: byteCount)
    recordIndex[changes.nextPosition + 8]?.prefetch()
    guard let record = recordIndex[changes.nextPosition] ?? tree.find(key),
      record.compare(to: key) == 0
    else {
      throw .invalid("key in change log")
    }
    return record
  }
}

/// An index of restored records by change log position, which avoids a tree lookup per restored
/// change.
struct RestoredRecordIndex: Sendable {
  /// The maximum number of positions indexed; later positions fall back to a tree lookup.
  private static let limit: UInt64 = 1 << 22

  private let firstPosition: UInt64
  private var records: [KeyRecord?] = []

  /// Creates an empty index that starts at the position of the snapshot's oldest change.
  init(from firstPosition: UInt64) { self.firstPosition = firstPosition }

  @inline(__always)
  mutating func add(_ record: KeyRecord) {
    let position = record.position
    guard position >= firstPosition, position - firstPosition < Self.limit else { return }
    let index = Int(position - firstPosition)
    if index >= records.count {
      let count = max(index + 1, 2 * records.count)
      records.append(contentsOf: repeatElement(nil, count: count - records.count))
    }
    records[index] = record
  }

  subscript(position: UInt64) -> KeyRecord? {
    guard position >= firstPosition, position - firstPosition < UInt64(records.count) else {
      return nil
    }
    return records[Int(position - firstPosition)]
  }
}

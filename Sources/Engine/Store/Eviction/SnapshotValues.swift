package import RoostBase

/// The files that have the values of a snapshot: its own, and those of earlier ones that it leans on.
package struct SnapshotValues: Sendable {
  /// The snapshot itself, by its last entry, if it is its file that is read.
  let own: UInt64?
  private let files: [UInt64: ValueFile]
  /// Values so long stay where they are; nil: all come into memory.
  let shortestStored: Int?

  package init(of own: LogIndex?, in files: [LogIndex: ValueFile], shortestStored: Int?) {
    self.own = own?.rawValue
    self.files = Dictionary(
      uniqueKeysWithValues: files.map { ($0.key.rawValue, $0.value) }
    )
    self.shortestStored = shortestStored
  }

  func file(of snapshot: UInt64) throws(WireError) -> ValueFile {
    guard let file = files[snapshot] else { throw .invalid("value in another snapshot") }
    return file
  }
}

extension MVCCStore {
  /// Makes a version as a snapshot carries it, and leaves its value where it is if that is wanted.
  ///
  /// The input ends at `end` among the bytes of the state. Without `values` the snapshot leans on no other, and all goes into memory.
  mutating func make(
    decoding input: inout Span<UInt8>,
    endingAt end: UInt64,
    from values: SnapshotValues?,
    in memory: RecordAllocator
  ) throws(WireError) -> KeyRecord {
    guard let values else { return try memory.make(decodingWhole: &input) }
    let start = input.extracting(...)
    let image = try RecordImage(decoding: &input)
    let key = start.extracting(image.key)
    let isLeft = values.shortestStored.map { image.valueByteCount >= $0 } ?? false
    if let (checksum, place) = image.reference {
      if isLeft { return try make(key, image, checksum, place, from: values, in: memory) }
      let file = try values.file(of: place.snapshot)
      let value = file.read(place.offset, image.valueByteCount, true) ?? []
      let record = memory.make(key, value.span, image.numbers)
      guard record.valueByteCount == image.valueByteCount, record.checksum == checksum else {
        throw .checksum
      }
      return record
    }
    let value = start.extracting(image.value)
    guard isLeft, let own = values.own else {
      return memory.make(key, value, image.numbers)
    }
    var checksum = CRC32C(of: key)
    checksum.update(with: value)
    let offset = end - UInt64(input.count) - UInt64(image.valueByteCount)
    let place = ValueLocation(snapshot: own, offset: offset)
    return try make(key, image, checksum.value, place, from: values, in: memory)
  }

  private mutating func make(
    _ key: borrowing Span<UInt8>,
    _ image: RecordImage,
    _ checksum: UInt32,
    _ place: ValueLocation,
    from values: SnapshotValues,
    in memory: RecordAllocator
  ) throws(WireError) -> KeyRecord {
    let record = memory.make(
      key,
      image.numbers,
      checksum: checksum,
      valueByteCount: image.valueByteCount,
      storedAt: place
    )
    if !self.values.add(record) {
      self.values.add(record, in: try values.file(of: place.snapshot))
    }
    return record
  }
}

/// Finds the values in a snapshot's file, piece by piece, so that memory can leave them to it.
package struct ValueFinder: Sendable {
  private var reader: StateDecoder

  /// Looks for values of so many bytes or more, and brings them along if that is wanted.
  package init(shortest: Int, withValues: Bool = false) {
    reader = StateDecoder(seekingValuesFrom: shortest, withValues: withValues)
  }

  /// Whether no value follows.
  package var isOver: Bool { reader.isPastRecords }

  /// Takes the next piece; answers the values that were found in it.
  package mutating func add(_ piece: [UInt8]) throws(WireError) -> FoundValues {
    try reader.add(piece)
    return reader.takeFound()
  }
}

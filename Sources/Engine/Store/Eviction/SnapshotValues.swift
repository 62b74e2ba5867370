package import RoostBase

/// The files that hold a snapshot's values: its own file and those of its base snapshots.
package struct SnapshotValues: Sendable {
  /// The last log index of the snapshot, or `nil` if the input isn't the snapshot's own file.
  let sourceSnapshot: UInt64?
  private let files: [UInt64: ValueFile]
  /// The minimum size of the values to leave on disk, or `nil` to load all values into memory.
  let minEvictedSize: Int?
  /// Whether a corrupt value in a base snapshot stays evicted instead of failing the load.
  let toleratesCorruption: Bool

  package init(
    of sourceSnapshot: LogIndex?,
    in files: [LogIndex: ValueFile],
    minEvictedSize: Int?,
    toleratesCorruption: Bool = false
  ) {
    self.toleratesCorruption = toleratesCorruption
    self.sourceSnapshot = sourceSnapshot?.rawValue
    self.files = Dictionary(
      uniqueKeysWithValues: files.map { ($0.key.rawValue, $0.value) }
    )
    self.minEvictedSize = minEvictedSize
  }

  func file(of snapshot: UInt64) throws(WireError) -> ValueFile {
    if let file = files[snapshot] { return file }
    guard toleratesCorruption else { throw .invalid("base snapshot reference") }
    // The file is missing, so every value in it is unreadable.
    return ValueFile(byteCount: 0) { _, _, _ in nil }
  }
}

extension MVCCStore {
  /// Decodes and allocates a snapshot record, leaving its value on disk if it meets the eviction
  /// threshold.
  ///
  /// `end` is the offset in the snapshot stream at which `input` ends. If `values` is `nil`, the
  /// snapshot must be self-contained, and the value is always loaded.
  mutating func makeRecord(
    decoding input: inout Span<UInt8>,
    endingAt end: UInt64,
    from values: SnapshotValues?,
    in allocator: RecordAllocator
  ) throws(WireError) -> KeyRecord {
    guard let values else { return try allocator.make(decodingInline: &input) }
    let start = input.extracting(...)
    let image = try RecordImage(decoding: &input)
    let key = start.extracting(image.key)
    let shouldEvict = values.minEvictedSize.map { image.valueByteCount >= $0 } ?? false
    if let (checksum, location) = image.reference {
      if shouldEvict {
        return try makeEvictedRecord(key, image, checksum, location, from: values, in: allocator)
      }
      let file = try values.file(of: location.snapshot)
      let value = file.read(location.offset, image.valueByteCount, true) ?? []
      let record = allocator.make(key, value.span, image.metadata)
      if record.valueByteCount == image.valueByteCount, record.checksum == checksum {
        return record
      }
      guard values.toleratesCorruption else { throw .checksum }
      allocator.deallocate(record)
      return try makeEvictedRecord(key, image, checksum, location, from: values, in: allocator)
    }
    let value = start.extracting(image.value)
    guard shouldEvict, let sourceSnapshot = values.sourceSnapshot else {
      return allocator.make(key, value, image.metadata)
    }
    var checksum = CRC32C(of: key)
    checksum.update(with: value)
    let offset = end - UInt64(input.count) - UInt64(image.valueByteCount)
    let location = ValueLocation(snapshot: sourceSnapshot, offset: offset)
    return try makeEvictedRecord(key, image, checksum.value, location, from: values, in: allocator)
  }

  private mutating func makeEvictedRecord(
    _ key: borrowing Span<UInt8>,
    _ image: RecordImage,
    _ checksum: UInt32,
    _ location: ValueLocation,
    from values: SnapshotValues,
    in allocator: RecordAllocator
  ) throws(WireError) -> KeyRecord {
    let record = allocator.make(
      key,
      image.metadata,
      checksum: checksum,
      valueByteCount: image.valueByteCount,
      storedAt: location
    )
    if !self.evictedValues.add(record) {
      self.evictedValues.add(record, in: try values.file(of: location.snapshot))
    }
    return record
  }
}

/// A streaming scanner that locates the values in a snapshot file for eviction or reloading.
package struct ValueScanner: Sendable {
  private var decoder: StateDecoder

  /// Creates a scanner for values of at least `minSize` bytes, optionally copying their contents.
  ///
  /// If `includesHistory` is `true`, the scanner also finds the values of superseded versions.
  package init(minSize: Int, withValues: Bool = false, includesHistory: Bool = false) {
    decoder = StateDecoder(minScannedValueSize: minSize, withValues: withValues)
    if includesHistory { decoder.lastScannedSection = .changes }
  }

  /// Whether all records have been scanned.
  package var isFinished: Bool { decoder.isScanFinished }

  /// Scans the next chunk and returns the values that it contains.
  package mutating func add(_ chunk: [UInt8]) throws(WireError) -> ScannedValues {
    try decoder.add(chunk)
    return decoder.takeScannedValues()
  }
}

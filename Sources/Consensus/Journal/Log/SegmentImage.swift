import RoostBase

/// A read-only, in-memory copy of all or part of a segment file.
struct SegmentImage {
  let number: UInt64
  let file: String
  private(set) var bytes: [UInt8]
  let salt: SegmentSalt
  /// The file offset of the first byte.
  var start = 0
  /// The last group, if the segment is packed.
  var lastGroup: UInt64?
  /// The group number below which sectors are stale, or `nil` if the file wasn't recycled.
  private let firstGroup: UInt64?

  init(
    number: UInt64,
    file: String,
    bytes: [UInt8],
    identity: JournalIdentity,
    header: SegmentHeader?
  ) {
    self.number = number
    self.file = file
    self.bytes = bytes
    salt = SegmentSalt(identity, segment: header?.originalNumber ?? number)
    lastGroup = header?.packed?.lastGroup
    firstGroup = header.flatMap { $0.reuse == nil ? nil : $0.firstGroup }
  }

  /// Creates an image of a different range of the same file.
  init(_ other: SegmentImage, bytes: [UInt8], from start: Int) {
    self = other
    self.bytes = bytes
    self.start = start
  }

  /// The file offset just past the last byte.
  var end: Int { start + bytes.count }

  /// The result of reading a group.
  enum GroupScan {
    case complete(GroupHeader, records: [UInt8], end: Int)
    /// The group is absent or torn, and `offset` is its first unwritten sector.
    case incomplete(offset: Int)
    case corrupt(Corruption)
  }

  /// Returns the state of the sector at `offset`, treating stale and out-of-range sectors as zero.
  func state(at offset: Int) -> Sector.State {
    guard offset >= start, offset + Sector.byteCount <= end else { return .zero }
    let sector = bytes.span.extracting(offset - start..<offset - start + Sector.byteCount)
    let state = Sector.state(of: sector, at: offset / Sector.byteCount, in: salt)
    guard let firstGroup, case .valid(_, let tag) = state,
      Sector.isTag(tag, before: firstGroup)
    else { return state }
    return .zero
  }

  /// Decodes the group header from a header or trailer sector.
  func header(at offset: Int) -> GroupHeader? {
    let content = offset - start + Sector.contentOffset
    guard content >= 0, content + GroupHeader.byteCount <= bytes.count else { return nil }
    var input = bytes.span.extracting(content..<content + GroupHeader.byteCount)
    return try? GroupHeader(decoding: &input)
  }

  /// Reads group `number` at `offset`.
  ///
  /// In a packed segment, this reads the merged group that starts with group `number`.
  func group(_ number: UInt64, at offset: Int) -> GroupScan {
    if let lastGroup, number <= lastGroup { return packedGroup(number, at: offset) }
    switch state(at: offset) {
    case .zero, .strayBits: return .incomplete(offset: offset)
    case .valid(.header, Sector.tag(of: number)): break
    case .valid: return .corrupt(corruption(offset, "expected the header of group \(number)"))
    case .corrupt: return .corrupt(corruption(offset, "checksum mismatch"))
    }
    guard let header = header(at: offset), header.number == number,
      header.recordByteCount <= bytes.count, header.byteCount <= end - offset
    else { return .corrupt(corruption(offset, "invalid header for group \(number)")) }
    return body(of: header, at: offset)
  }

  /// Reads a packed group.
  ///
  /// A packed segment is complete before it is renamed into place, so a missing sector indicates
  /// corruption rather than a torn write.
  private func packedGroup(_ number: UInt64, at offset: Int) -> GroupScan {
    guard case .valid(.header, let tag) = state(at: offset), let header = header(at: offset),
      header.durableThrough == number - 1, header.number <= lastGroup ?? 0,
      tag == Sector.tag(of: header.number), header.recordByteCount <= bytes.count,
      header.byteCount <= end - offset
    else { return .corrupt(corruption(offset, "expected a packed group starting at \(number)")) }
    let scan = body(of: header, at: offset)
    guard case .incomplete(let missingOffset) = scan else { return scan }
    return .corrupt(corruption(missingOffset, "packed group is missing a sector"))
  }

  private func body(of header: GroupHeader, at offset: Int) -> GroupScan {
    var records: [UInt8] = []
    records.reserveCapacity(header.sectorCount * Sector.contentByteCount)
    var missingOffset: Int?
    let tag = Sector.tag(of: header.number)
    for sector in 0..<header.sectorCount {
      let position = offset + sector * Sector.byteCount
      let kind: Sector.Kind =
        sector == 0 ? .header : sector == header.sectorCount - 1 ? .trailer : .body
      switch state(at: position) {
      case .valid(kind, tag): break
      case .zero, .strayBits: missingOffset = missingOffset ?? position
      case .valid: return .corrupt(corruption(position, "sector belongs to a different group"))
      case .corrupt: return .corrupt(corruption(position, "checksum mismatch"))
      }
      guard missingOffset == nil, kind != .trailer else { continue }
      let recordOffset = Sector.contentOffset + (sector == 0 ? GroupHeader.byteCount : 0)
      records.append(
        contentsOf: bytes.span.extracting(
          position - start + recordOffset..<position - start + Sector.byteCount
        )
      )
    }
    if let missingOffset { return .incomplete(offset: missingOffset) }
    guard self.header(at: offset + (header.sectorCount - 1) * Sector.byteCount) == header else {
      return .corrupt(corruption(offset, "group header and trailer do not match"))
    }
    records.removeLast(records.count - header.recordByteCount)
    return .complete(header, records: records, end: offset + header.byteCount)
  }

  /// Returns the offsets of all written sectors at or after `start`, in ascending order.
  func writtenSectors(from start: Int) -> [Int] {
    var offsets: [Int] = []
    var offset = start
    while offset + Sector.byteCount <= bytes.count {
      let stride = min(65536, bytes.count - offset) / Sector.byteCount * Sector.byteCount
      if !bytes.span.extracting(offset..<offset + stride).isZero {
        for sectorOffset in Swift.stride(from: offset, to: offset + stride, by: Sector.byteCount)
        where !bytes.span.extracting(sectorOffset..<sectorOffset + Sector.byteCount).isZero
          && (firstGroup == nil || state(at: sectorOffset) != .zero)
        {
          offsets.append(sectorOffset)
        }
      }
      offset += stride
    }
    return offsets
  }

  /// Corrects each sector that has a single flipped bit, and returns how many there were.
  mutating func correctFlippedBits() -> Int {
    var count = 0
    for offset in writtenSectors(from: SegmentHeader.areaByteCount)
    where state(at: offset) == .corrupt {
      let length = Sector.byteCount - 4
      let actual = CRC32C(of: bytes.span.extracting(offset + 4..<offset + Sector.byteCount)).value
      let stored = bytes.uint32(at: offset) ^ salt.mask(of: offset / Sector.byteCount)
      guard let bit = CRC32C.flippedBit(causing: actual ^ stored, inByteCount: length) else {
        continue
      }
      // `flippedBit` numbers the checksum's 32 bits after the bits that it covers, but a sector
      // stores the checksum first, so rotate the position by 32.
      bytes.flipBit(8 * offset + (bit + 32) % (8 * Sector.byteCount))
      count += 1
    }
    return count
  }

  func corruption(_ offset: Int, _ reason: String) -> Corruption {
    Corruption(file: file, offset: offset, reason: reason)
  }
}

extension GroupHeader {
  /// Decodes the records of a complete group.
  func decode(_ bytes: [UInt8]) throws(WireError) -> [LogRecord] {
    var input = bytes.span
    var records: [LogRecord] = []
    records.reserveCapacity(min(recordCount, bytes.count / LogRecord.overhead))
    for _ in 0..<recordCount { records.append(try LogRecord(decoding: &input)) }
    try input.expectEnd()
    return records
  }
}

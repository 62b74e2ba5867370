import RoostBase

/// A segment file in memory, for reading.
struct SegmentImage {
  let number: UInt64
  let file: String
  private(set) var bytes: [UInt8]
  let place: SegmentSalt
  /// Where in the file the bytes begin.
  var start = 0
  /// The last group, if the segment is packed.
  var lastGroup: UInt64?
  /// If the file was an earlier segment, a number that no group of that one reaches, and none of this one is below.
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
    place = SegmentSalt(identity, segment: header?.madeAs ?? number)
    lastGroup = header?.packed?.lastGroup
    firstGroup = header.flatMap { $0.reuse == nil ? nil : $0.firstGroup }
  }

  /// Other bytes of the same file.
  init(_ other: SegmentImage, bytes: [UInt8], from start: Int) {
    self = other
    self.bytes = bytes
    self.start = start
  }

  /// Where in the file the bytes end.
  var end: Int { start + bytes.count }

  /// What stands where a group is expected.
  enum GroupScan {
    case complete(GroupHeader, records: [UInt8], end: Int)
    /// Nothing, or a part of what a power cut leaves of a write: the rest was never written.
    case incomplete(offset: Int)
    case damaged(Corruption)
  }

  /// The state of the cell at a byte offset; beyond the end of the file nothing was ever written.
  func state(at offset: Int) -> Sector.State {
    guard offset >= start, offset + Sector.byteCount <= end else { return .zero }
    let cell = bytes.span.extracting(offset - start..<offset - start + Sector.byteCount)
    let state = Sector.state(of: cell, at: offset / Sector.byteCount, in: place)
    guard let firstGroup, case .valid(_, let label) = state,
      Sector.isLabel(label, before: firstGroup)
    else { return state }
    return .zero
  }

  /// The group header in the content of a header or trailer cell.
  func header(at offset: Int) -> GroupHeader? {
    let content = offset - start + Sector.contentOffset
    guard content >= 0, content + GroupHeader.byteCount <= bytes.count else { return nil }
    var input = bytes.span.extracting(content..<content + GroupHeader.byteCount)
    return try? GroupHeader(decoding: &input)
  }

  /// Reads the group of a number that may start at `offset`; if the segment is packed, the group that took
  /// the place of it and of those after it.
  func group(_ number: UInt64, at offset: Int) -> GroupScan {
    if let lastGroup, number <= lastGroup { return packedGroup(number, at: offset) }
    switch state(at: offset) {
    case .zero, .rotten: return .incomplete(offset: offset)
    case .valid(.header, Sector.label(of: number)): break
    case .valid: return .damaged(damage(offset, "a part of another group than \(number)"))
    case .damaged: return .damaged(damage(offset, "the checksum does not match"))
    }
    guard let header = header(at: offset), header.number == number,
      header.recordByteCount <= bytes.count, header.byteCount <= end - offset
    else { return .damaged(damage(offset, "no header of group \(number)")) }
    return body(of: header, at: offset)
  }

  /// All of a packed segment was there before the segment had its name, so nothing may be missing.
  private func packedGroup(_ number: UInt64, at offset: Int) -> GroupScan {
    guard case .valid(.header, let label) = state(at: offset), let header = header(at: offset),
      header.durableThrough == number - 1, header.number <= lastGroup ?? 0,
      label == Sector.label(of: header.number), header.recordByteCount <= bytes.count,
      header.byteCount <= end - offset
    else { return .damaged(damage(offset, "no packed group from \(number) on")) }
    let scan = body(of: header, at: offset)
    guard case .incomplete(let missing) = scan else { return scan }
    return .damaged(damage(missing, "a part of a packed group is missing"))
  }

  private func body(of header: GroupHeader, at offset: Int) -> GroupScan {
    var records: [UInt8] = []
    records.reserveCapacity(header.sectorCount * Sector.contentByteCount)
    var missing: Int?
    let label = Sector.label(of: header.number)
    for cell in 0..<header.sectorCount {
      let position = offset + cell * Sector.byteCount
      let kind: Sector.Kind =
        cell == 0 ? .header : cell == header.sectorCount - 1 ? .trailer : .body
      switch state(at: position) {
      case .valid(kind, label): break
      case .zero, .rotten: missing = missing ?? position
      case .valid: return .damaged(damage(position, "a part of another group"))
      case .damaged: return .damaged(damage(position, "the checksum does not match"))
      }
      guard missing == nil, kind != .trailer else { continue }
      let skipped = Sector.contentOffset + (cell == 0 ? GroupHeader.byteCount : 0)
      records.append(
        contentsOf: bytes.span.extracting(
          position - start + skipped..<position - start + Sector.byteCount
        )
      )
    }
    if let missing { return .incomplete(offset: missing) }
    guard self.header(at: offset + (header.sectorCount - 1) * Sector.byteCount) == header else {
      return .damaged(damage(offset, "first and last cell of the group differ"))
    }
    records.removeLast(records.count - header.recordByteCount)
    return .complete(header, records: records, end: offset + header.byteCount)
  }

  /// The positions from `start` on of cells to which something was written, in order.
  func writtenSectors(from start: Int) -> [Int] {
    var written: [Int] = []
    var offset = start
    while offset + Sector.byteCount <= bytes.count {
      let stride = min(65536, bytes.count - offset) / Sector.byteCount * Sector.byteCount
      if !bytes.span.extracting(offset..<offset + stride).isZero {
        for cell in Swift.stride(from: offset, to: offset + stride, by: Sector.byteCount)
        where !bytes.span.extracting(cell..<cell + Sector.byteCount).isZero
          && (firstGroup == nil || state(at: cell) != .zero)
        {
          written.append(cell)
        }
      }
      offset += stride
    }
    return written
  }

  func damage(_ offset: Int, _ reason: String) -> Corruption {
    Corruption(file: file, offset: offset, reason: reason)
  }
}

extension GroupHeader {
  /// Decodes the records of a group that was read whole.
  func decode(_ bytes: [UInt8]) throws(WireError) -> [LogRecord] {
    var input = bytes.span
    var records: [LogRecord] = []
    records.reserveCapacity(min(recordCount, bytes.count / LogRecord.overhead))
    for _ in 0..<recordCount { records.append(try LogRecord(decoding: &input)) }
    try input.expectEnd()
    return records
  }
}

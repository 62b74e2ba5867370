import RoostBase

/// An encoder that splits a group into checksummed sectors in a buffer.
struct GroupWriter {
  private let buffer: DiskBuffer
  private let salt: SegmentSalt
  /// The offset of the group in the buffer.
  private let start: Int
  private let segmentOffset: Int

  private var position: Int
  private var remainingInSector: Int

  /// Creates a writer for a group at `start` in the buffer and at `segmentOffset` in its segment.
  init(buffer: DiskBuffer, start: Int, segmentOffset: Int, salt: SegmentSalt) {
    self.buffer = buffer
    self.start = start
    self.segmentOffset = segmentOffset
    self.salt = salt
    position = start + Sector.contentOffset + GroupHeader.byteCount
    remainingInSector = GroupHeader.headerSectorCapacity
  }

  /// Writes the group and zeroes the remainder of the buffer.
  mutating func write(_ header: GroupHeader, records: borrowing Span<UInt8>) {
    put(records)
    seal(header)
  }

  private func seal(_ header: GroupHeader) {
    buffer.clear(from: position)
    let encodedHeader = header.encoded()
    buffer.put(encodedHeader.span, at: start + Sector.contentOffset)
    let lastSector = header.sectorCount - 1
    buffer.put(encodedHeader.span, at: start + lastSector * Sector.byteCount + Sector.contentOffset)
    for sector in 0...lastSector {
      Sector.mark(
        sector == 0 ? .header : sector == lastSector ? .trailer : .body,
        of: header.number,
        in: buffer,
        at: start + sector * Sector.byteCount
      )
    }
    let firstSector = segmentOffset / Sector.byteCount
    Sector.seal(firstSector, count: header.sectorCount, in: buffer, at: start, salt: salt)
  }

  private mutating func put(_ bytes: borrowing Span<UInt8>) {
    var bytesWritten = 0
    while bytesWritten < bytes.count {
      if remainingInSector == 0 {
        position += Sector.contentOffset
        remainingInSector = Sector.contentByteCount
      }
      let count = min(remainingInSector, bytes.count - bytesWritten)
      buffer.put(bytes.extracting(bytesWritten..<bytesWritten + count), at: position)
      position += count
      remainingInSector -= count
      bytesWritten += count
    }
  }
}

import RoostBase

/// Lays a group out in the cells of a buffer.
struct GroupWriter {
  private let buffer: DiskBuffer
  private let place: SegmentSalt
  /// Where the group starts in the buffer, and in the segment.
  private let start: Int
  private let segmentOffset: Int

  private var position: Int
  private var remainingInSector: Int

  /// A writer of a group at `start` in a buffer, and at `segmentOffset` in its segment.
  init(buffer: DiskBuffer, start: Int, segmentOffset: Int, place: SegmentSalt) {
    self.buffer = buffer
    self.start = start
    self.segmentOffset = segmentOffset
    self.place = place
    position = start + Sector.contentOffset + GroupHeader.byteCount
    remainingInSector = GroupHeader.firstByteCount
  }

  /// Fills in the whole group, up to the end of the buffer.
  mutating func write(_ header: GroupHeader, records: borrowing Span<UInt8>) {
    put(records)
    seal(header)
  }

  private func seal(_ header: GroupHeader) {
    buffer.clear(from: position)
    let copy = header.encoded()
    buffer.put(copy.span, at: start + Sector.contentOffset)
    let last = header.sectorCount - 1
    buffer.put(copy.span, at: start + last * Sector.byteCount + Sector.contentOffset)
    for cell in 0...last {
      Sector.mark(
        cell == 0 ? .header : cell == last ? .trailer : .body,
        of: header.number,
        in: buffer,
        at: start + cell * Sector.byteCount
      )
    }
    let firstCell = segmentOffset / Sector.byteCount
    Sector.seal(firstCell, count: header.sectorCount, in: buffer, at: start, place: place)
  }

  private mutating func put(_ bytes: borrowing Span<UInt8>) {
    var done = 0
    while done < bytes.count {
      if remainingInSector == 0 {
        position += Sector.contentOffset
        remainingInSector = Sector.contentByteCount
      }
      let count = min(remainingInSector, bytes.count - done)
      buffer.put(bytes.extracting(done..<done + count), at: position)
      position += count
      remainingInSector -= count
      done += count
    }
  }
}

/// Reads the groups of one segment's file in order, a portion of it at a time, while the node runs.
struct SegmentIterator: Sendable {
  /// How much is read at a time, at least.
  private static let readSize = 1 << 20

  let number: UInt64
  let header: SegmentHeader
  /// The number of the group that comes next.
  private(set) var nextGroup: UInt64
  /// What was read and is not used yet.
  private var window: SegmentImage
  private var offset = SegmentHeader.areaByteCount

  /// Begins with the first group; nil if the file is not that segment.
  init?(_ number: UInt64, of identity: JournalIdentity, reading files: any ReadableFiles) {
    let name = FileName.segment(number)
    guard
      let bytes = try? files.read(name, at: 0, byteCount: SegmentHeader.byteCount),
      let header = try? SegmentHeader(decoding: bytes.span), header.number == number,
      header.identity == identity
    else { return nil }
    self.number = number
    self.header = header
    nextGroup = header.firstGroup
    window = SegmentImage(
      number: number,
      file: name,
      bytes: [],
      identity: identity,
      header: header
    )
  }

  /// The next group and its records; nil if it is not there as it was written.
  mutating func next(
    reading files: any ReadableFiles
  ) -> (header: GroupHeader, records: [UInt8])? {
    offset = (offset + header.unit - 1) / header.unit * header.unit
    if offset + Sector.byteCount > window.end, !read(Sector.byteCount, from: files) { return nil }
    if let group = peek(), offset + group.byteCount > window.end,
      !read(group.byteCount, from: files)
    {
      return nil
    }
    guard case .complete(let group, let records, let end) = window.group(nextGroup, at: offset)
    else { return nil }
    offset = end
    nextGroup = group.number + 1
    return (group, records)
  }

  /// The header of the group that starts at the offset, if that much was read.
  private func peek() -> GroupHeader? {
    guard offset + Sector.byteCount <= window.end,
      case .valid(.header, _) = window.state(at: offset)
    else { return nil }
    return window.header(at: offset)
  }

  private mutating func read(_ byteCount: Int, from files: any ReadableFiles) -> Bool {
    guard byteCount <= header.segmentByteCount - offset,
      let bytes = try? files.read(
        window.file,
        at: offset,
        byteCount: max(Self.readSize, byteCount)
      ), bytes.count >= byteCount
    else { return false }
    window = SegmentImage(window, bytes: bytes, from: offset)
    return true
  }
}

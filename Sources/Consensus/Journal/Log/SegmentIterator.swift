/// An iterator that reads a segment's groups incrementally while the node is running.
struct SegmentIterator: Sendable {
  /// The minimum number of bytes to request per read.
  private static let readSize = 1 << 20

  let number: UInt64
  let header: SegmentHeader
  /// The number of the next group.
  private(set) var nextGroup: UInt64
  /// The buffered portion of the file.
  private var window: SegmentImage
  /// The file offset at which the next group is expected, before alignment.
  private(set) var offset = SegmentHeader.areaByteCount

  /// Creates an iterator at the first group, or returns `nil` if the header is invalid or belongs
  /// to a different segment.
  init?(_ number: UInt64, of identity: JournalIdentity, reading files: any ReadableFiles) {
    let name = FileName.segment(number)
    guard
      let bytes = try? files.read(name, at: 0, byteCount: SegmentHeader.byteCount),
      let header = try? SegmentHeader(decoding: bytes.span), header.number == number,
      header.identity == identity
    else { return nil }
    self.init(header)
  }

  /// Creates an iterator at the first group of the segment with the given header.
  init(_ header: SegmentHeader) {
    number = header.number
    self.header = header
    nextGroup = header.firstGroup
    window = SegmentImage(
      number: header.number,
      file: FileName.segment(header.number),
      bytes: [],
      identity: header.identity,
      header: header
    )
  }

  /// Returns the next group and its records, or `nil` if it is missing or corrupt.
  mutating func next(
    reading files: any ReadableFiles
  ) -> (header: GroupHeader, records: [UInt8])? {
    offset = (offset + header.blockSize - 1) / header.blockSize * header.blockSize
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

  /// Returns the group header at the current offset if it is buffered and valid.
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
